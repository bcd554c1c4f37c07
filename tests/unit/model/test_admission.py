from itertools import islice, permutations
from weakref import ref

import numpy as np
import pytest

from heimdall.geo.wgs84 import enu_to_wgs84
from heimdall.job_errors import MalformedMetadata, ReceiverMismatch, SampleRateMismatch, TooFewSamples
from heimdall.jobs.recording import JobDataset
from heimdall.model.admission import Admission
from heimdall.model.contract.document import ModelContract
from heimdall.wire.geo import Point, Receiver
from tests.support.graphs import contract

SLOTS = {
    "slots": [
        {"id": "Torino", "geolocation": {"type": "Point", "coordinates": [7.672, 45.044]}},
        {"id": "Genova", "geolocation": {"type": "Point", "coordinates": [8.956, 44.395]}},
        {"id": "Milano", "geolocation": {"type": "Point", "coordinates": [9.123, 45.478]}},
    ]
}
CENTROID = {"output": "position", "frame": "delta_deg", "origin": "centroid", "axes": ["latitude", "longitude"]}


def receiver(name, longitude=7.6, latitude=45.0, **fields):
    """Build a receiver at a position."""
    return Receiver(id=name, geolocation=Point(coordinates=(longitude, latitude)), **fields)


def recording(receivers=(), *, channels=None, count=512, rate=48_000.0, ranges=None):
    """Build a recording for admission, without samples."""
    return JobDataset(
        datatype=None,
        body=b"",
        channels=channels if channels is not None else max(1, len(receivers)),
        ranges=ranges or ((0, count),),
        batch=ranges is not None,
        sample_rate=rate,
        center_frequency_hz=None,
        capture_time=None,
        receivers=tuple(receivers),
    )


def admission(**changes):
    """Build the admission of the plain contract with changes."""
    return Admission(ModelContract.model_validate(contract(**changes)))


@pytest.mark.parametrize(
    ("rate", "taken"), [(48_000.0, True), (48_048.0, True), (47_952.0, True), (48_049.0, False), (47_951.0, False)]
)
def test_the_rate_may_be_a_thousandth_off(rate, taken):
    """A deviation of 0.1 % is accepted; beyond, the error names the right rate."""
    check = admission().check
    if taken:
        check(recording(rate=rate))
    else:
        with pytest.raises(SampleRateMismatch, match="48000 Hz") as caught:
            check(recording(rate=rate))
        assert caught.value.errors[0].expected == 48_000.0


def test_a_rate_is_needed_where_neither_side_has_one():
    """A job needs no rate if the model has one, and any rate is accepted if the model has none."""
    admission().check(recording(rate=None))
    admission(sample_rate=None).check(recording(rate=123.0))
    with pytest.raises(MalformedMetadata, match="sample_rate is missing"):
        admission(sample_rate=None).check(recording(rate=None))


def test_each_sample_has_the_least_length():
    """A short sample is named by its index, with the required length."""
    admission().check(recording(count=160))
    with pytest.raises(TooFewSamples, match="sample 1 has 159 samples per receiver") as caught:
        admission().check(recording(ranges=((0, 160), (160, 159))))
    assert caught.value.errors[0].expected == 160


def test_too_few_receivers_are_refused():
    """min_present counts channels."""
    strict = admission(receivers={"set": {"max": 3}, "min_present": 2})
    strict.check(recording(channels=2))
    with pytest.raises(ReceiverMismatch, match="at least 2 receivers, the job has 1"):
        strict.check(recording(channels=1))


def test_receivers_are_named_where_the_model_looks_at_them():
    """Jobs without receivers are accepted only by models that do not use positions."""
    admission().check(recording())
    for changes in ({"receivers": SLOTS}, {"position": CENTROID}):
        with pytest.raises(ReceiverMismatch, match="heimdall:receivers"):
            admission(**changes).check(recording())
    with pytest.raises(ReceiverMismatch, match="dBm"):
        admission(level="dbm").check(recording())


def test_a_model_in_dbm_needs_the_level_of_each_receiver():
    """full_scale_dbm converts full scale to a power; the error names the receivers without it."""
    strict = admission(level="dbm")
    strict.check(recording([receiver("a", full_scale_dbm=-20)]))
    with pytest.raises(ReceiverMismatch, match=r"receivers\[1\] \(b\) states no full_scale_dbm"):
        strict.check(recording([receiver("a", full_scale_dbm=-20), receiver("b")]))


def test_swapped_coordinates_are_distinguished():
    """For a receiver far from the model's area, the error suggests that latitude and longitude are swapped."""
    admission().check(recording([receiver("a", 7.6, 45.0)]))
    with pytest.raises(ReceiverMismatch, match="longitude comes first"):
        admission().check(recording([receiver("a", 45.0, 7.6)]))


@pytest.mark.parametrize(("km", "taken"), [(480, True), (520, False)])
def test_receivers_may_stand_500_km_outside_the_area(km, taken):
    """The distance is measured from the edge of the area."""
    latitude, longitude = enu_to_wgs84(47.0, 7.6, 0.0, km * 1000.0)
    far = recording([receiver("a", float(longitude), float(latitude))])
    if taken:
        admission().check(far)
    else:
        with pytest.raises(ReceiverMismatch, match=f"{km} km"):
            admission().check(far)


def test_an_area_at_the_antimeridian_has_no_far_side():
    """Distances are right across ±180°, and 180° east equals 180° west."""
    at_seam = admission(area=[170.0, -20.0, 180.0, -10.0])
    at_seam.check(recording([receiver("a", -179.9, -15.0)]))
    places = np.array([-180.0, 179.9, -179.9, 180.0])
    assert at_seam.outside_area(np.full(4, -15.0), places).tolist() == [False, False, True, False]
    with pytest.raises(ReceiverMismatch, match=r"53\d km"):
        at_seam.check(recording([receiver("a", -175.0, -15.0)]))


def test_without_an_area_receivers_stand_anywhere():
    """Without an area, no receiver is too far away."""
    anywhere = admission(area=None)
    anywhere.check(recording([receiver("a", -170.0, -80.0)]))
    assert not anywhere.outside_area(np.array([0.0, 80.0]), np.array([0.0, 179.0])).any()


def test_a_position_outside_the_area_is_flagged():
    """The area is a box or a polygon; its edge is inside."""
    ring = [[5.0, 43.0], [10.0, 43.0], [10.0, 47.0], [5.0, 47.0], [5.0, 43.0]]
    for area in ([5.0, 43.0, 10.0, 47.0], {"type": "Polygon", "coordinates": [ring]}):
        outside = admission(area=area).outside_area(np.array([45.0, 48.0, 47.0]), np.array([7.6, 7.6, 5.0]))
        assert outside.tolist() == [False, True, False]


def test_few_combinations_of_receivers_are_kept():
    """Which receivers hear a transmission changes from job to job; most of their objects must not outlive the job."""
    check, first = admission().check, []
    for names in islice(permutations("abcdefgh"), 2_000):
        heard = [receiver(name) for name in names]
        check(recording(heard))
        first.append(ref(heard[0]))
    del heard
    assert sum(one() is not None for one in first) < 300


def test_an_unknown_receiver_is_refused_by_name():
    """The error lists the known receivers."""
    with pytest.raises(ReceiverMismatch, match=r"receivers\[0\] \(Roma\) is not known.*Torino, Genova, Milano"):
        admission(receivers=SLOTS).check(recording([receiver("Roma")]))


@pytest.mark.parametrize(("off_m", "taken"), [(190.0, True), (210.0, False)])
def test_a_receiver_stands_where_the_model_was_trained_with_it(off_m, taken):
    """200 m are tolerated; a larger distance would shift the position of the transmitter."""
    latitude, longitude = enu_to_wgs84(45.044, 7.672, off_m, 0.0)
    moved = recording([receiver("Torino", float(longitude), float(latitude))])
    if taken:
        admission(receivers=SLOTS).check(moved)
    else:
        with pytest.raises(ReceiverMismatch, match="is 210 m from where"):
            admission(receivers=SLOTS).check(moved)


def test_an_id_outside_the_table_is_refused_unless_the_contract_has_a_number_for_it():
    """Integer ids come only from the contract's table."""
    ids = {"feature": "receiver_ids", "dtype": "int64", "axes": ["batch", "receiver"]}
    table = {f"r{i}": i for i in range(10)}
    with pytest.raises(ReceiverMismatch, match=r"known are r0, .*… \(10\)"):
        admission(inputs={"ids": ids | {"table": table}}).check(recording([receiver("x")]))
    admission(inputs={"ids": ids | {"table": table, "unknown": 99}}).check(recording([receiver("x")]))

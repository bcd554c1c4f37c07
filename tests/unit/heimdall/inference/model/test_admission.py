from itertools import islice, permutations
from weakref import ref

import numpy as np
import pytest

from heimdall.errors.jobs import MalformedMetadata, ReceiverMismatch, SampleRateMismatch, TooFewSamples
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.admission import Admission
from heimdall.inference.parsing.recording import JobDataset
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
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
    """Build a job dataset that has metadata but no samples."""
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
    """Build an `Admission` (the job validator) for the default test contract with the given overrides."""
    return Admission(ModelContract.model_validate(contract(**changes)))


@pytest.mark.parametrize(
    ("rate", "taken"), [(48_000.0, True), (48_048.0, True), (47_952.0, True), (48_049.0, False), (47_951.0, False)]
)
def test_sample_rate_may_deviate_by_0_1_percent(rate, taken):
    """A rate within 0.1 % of the model's is accepted. Otherwise the error gives the expected rate."""
    check = admission().check
    if taken:
        check(recording(rate=rate))
    else:
        with pytest.raises(SampleRateMismatch, match="48000 Hz") as caught:
            check(recording(rate=rate))
        assert caught.value.errors[0].expected == 48_000.0


def test_sample_rate_must_be_given_by_the_job_or_the_model():
    """A job needs no rate if the model has one, and any rate is accepted if the model has none."""
    admission().check(recording(rate=None))
    admission(sample_rate=None).check(recording(rate=123.0))
    with pytest.raises(MalformedMetadata, match="sample_rate is missing"):
        admission(sample_rate=None).check(recording(rate=None))


def test_batch_item_shorter_than_the_minimum_length_is_rejected():
    """The error for a batch item that is too short gives the item's index and the required length."""
    admission().check(recording(count=160))
    with pytest.raises(TooFewSamples, match="window 1 has 159 samples per receiver") as caught:
        admission().check(recording(ranges=((0, 160), (160, 159))))
    assert caught.value.errors[0].expected == 160


def test_job_with_too_few_receivers_is_rejected():
    """A job needs at least `min_present` channels."""
    strict = admission(receivers={"set": {"max": 3}, "min_present": 2})
    strict.check(recording(channels=2))
    with pytest.raises(ReceiverMismatch, match="at least 2 receivers, but the job has 1"):
        strict.check(recording(channels=1))


def test_receiver_metadata_is_required_only_if_the_model_uses_it():
    """Jobs without receivers are accepted only by models that do not use positions."""
    admission().check(recording())
    for changes in ({"receivers": SLOTS}, {"position": CENTROID}):
        with pytest.raises(ReceiverMismatch, match="heimdall:receivers"):
            admission(**changes).check(recording())
    with pytest.raises(ReceiverMismatch, match="full_scale_dbm"):
        admission(level="dbm").check(recording())


def test_model_that_uses_absolute_power_requires_full_scale_dbm_for_every_receiver():
    """The error identifies any receiver without `full_scale_dbm`, which is needed to convert samples to power."""
    strict = admission(level="dbm")
    strict.check(recording([receiver("a", full_scale_dbm=-20)]))
    with pytest.raises(ReceiverMismatch, match=r"receivers\[1\] \(b\) states no full_scale_dbm"):
        strict.check(recording([receiver("a", full_scale_dbm=-20), receiver("b")]))


def test_swapped_receiver_coordinates_are_rejected_with_a_hint():
    """For a receiver far from the model's area, the error suggests that latitude and longitude are swapped."""
    admission().check(recording([receiver("a", 7.6, 45.0)]))
    with pytest.raises(ReceiverMismatch, match="longitude comes first"):
        admission().check(recording([receiver("a", 45.0, 7.6)]))


@pytest.mark.parametrize(("km", "taken"), [(480, True), (520, False)])
def test_receivers_may_be_up_to_500_km_outside_the_model_area(km, taken):
    """The 500 km limit is measured from the edge of the model's area."""
    latitude, longitude = enu_to_wgs84(47.0, 7.6, 0.0, km * 1000.0)
    far = recording([receiver("a", float(longitude), float(latitude))])
    if taken:
        admission().check(far)
    else:
        with pytest.raises(ReceiverMismatch, match=f"{km} km"):
            admission().check(far)


def test_distance_to_the_model_area_wraps_across_the_antimeridian():
    """Distances are right across ±180°, and 180° east equals 180° west."""
    at_seam = admission(area=[170.0, -20.0, 180.0, -10.0])
    at_seam.check(recording([receiver("a", -179.9, -15.0)]))
    places = np.array([-180.0, 179.9, -179.9, 180.0])
    assert at_seam.outside_area(np.full(4, -15.0), places).tolist() == [False, False, True, False]
    with pytest.raises(ReceiverMismatch, match=r"53\d km"):
        at_seam.check(recording([receiver("a", -175.0, -15.0)]))


def test_model_without_an_area_accepts_receivers_anywhere():
    """Without an area, no receiver is too far away."""
    anywhere = admission(area=None)
    anywhere.check(recording([receiver("a", -170.0, -80.0)]))
    assert not anywhere.outside_area(np.array([0.0, 80.0]), np.array([0.0, 179.0])).any()


def test_a_position_outside_the_area_is_flagged():
    """A position outside the model's geographic area is flagged.

    The area may be a box or a polygon, and its boundary counts as inside.
    """
    ring = [[5.0, 43.0], [10.0, 43.0], [10.0, 47.0], [5.0, 47.0], [5.0, 43.0]]
    for area in ([5.0, 43.0, 10.0, 47.0], {"type": "Polygon", "coordinates": [ring]}):
        outside = admission(area=area).outside_area(np.array([45.0, 48.0, 47.0]), np.array([7.6, 7.6, 5.0]))
        assert outside.tolist() == [False, True, False]


def test_cache_of_validated_receiver_sets_is_bounded():
    """The set of receivers varies from job to job, so the validator must not keep every set alive."""
    check, first = admission().check, []
    for names in islice(permutations("abcdefgh"), 2_000):
        heard = [receiver(name) for name in names]
        check(recording(heard))
        first.append(ref(heard[0]))
    del heard
    assert sum(reference() is not None for reference in first) < 300


def test_unknown_receiver_is_rejected():
    """The error gives the unknown receiver's id and lists the receivers that the model knows."""
    with pytest.raises(ReceiverMismatch, match=r"receivers\[0\] \(Roma\) is not known.*Torino, Genova, Milano"):
        admission(receivers=SLOTS).check(recording([receiver("Roma")]))


@pytest.mark.parametrize(("off_m", "taken"), [(190.0, True), (210.0, False)])
def test_receiver_must_be_within_200_m_of_its_training_position(off_m, taken):
    """A receiver that has moved more than 200 m is rejected, because it would bias the fix."""
    latitude, longitude = enu_to_wgs84(45.044, 7.672, off_m, 0.0)
    moved = recording([receiver("Torino", float(longitude), float(latitude))])
    if taken:
        admission(receivers=SLOTS).check(moved)
    else:
        with pytest.raises(ReceiverMismatch, match="is 210 m from its position"):
            admission(receivers=SLOTS).check(moved)


def test_unlisted_receiver_id_is_rejected_unless_the_contract_has_a_fallback():
    """A receiver missing from the contract's id table is rejected, unless `unknown` sets a fallback number."""
    ids = {"feature": "receiver_ids", "dtype": "int64", "axes": ["batch", "receiver"]}
    table = {f"r{i}": i for i in range(10)}
    with pytest.raises(ReceiverMismatch, match=r"which knows r0, .*… \(10\)"):
        admission(inputs={"ids": ids | {"table": table}}).check(recording([receiver("x")]))
    admission(inputs={"ids": ids | {"table": table, "unknown": 99}}).check(recording([receiver("x")]))

import numpy as np
import pytest

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.receiver_rows import RowAssigner
from heimdall.wire.geo import Point, Receiver
from tests.support.graphs import contract

SLOTS = {
    "slots": [
        {"id": name, "geolocation": {"type": "Point", "coordinates": [7.6, 45.0]}}
        for name in ("Torino", "Genova", "Milano")
    ]
}
CENTROID = {"output": "position", "frame": "delta_deg", "origin": "centroid", "axes": ["latitude", "longitude"]}


def receiver(name, longitude=7.6, latitude=45.0):
    """Build a receiver at a position."""
    return Receiver(id=name, geolocation=Point(coordinates=(longitude, latitude)))


def assigner(**changes):
    """Build a `RowAssigner` for the default test contract with the given overrides."""
    return RowAssigner(ModelContract.model_validate(contract(**changes)))


def no_powers():
    """Fail the test if the assigner asks for channel powers."""
    raise AssertionError("powers were asked for although every channel has a row")


def test_channels_are_assigned_to_slots_by_receiver_id():
    """Channels in any order go to the slots of their receivers, and unused slots stay empty."""
    assigned = assigner(receivers=SLOTS).assign((receiver("Milano"), receiver("Torino")), 2, no_powers)
    assert assigned.channels == (1, -1, 0)
    assert [rows.tolist() for rows in assigned.occupied] == [[0, 2], [1, 0]]
    assert assigned.ignored == ()
    assert assigned.origin is None


def test_strongest_receivers_are_kept_in_channel_order():
    """If there are more channels than rows, the weakest are ignored, and reported with the reason."""
    names = tuple(receiver(name) for name in "abcde")
    assigned = assigner().assign(names, 5, lambda: np.array([1.0, 5.0, 2.0, 4.0, 3.0]))
    assert assigned.channels == (1, 3, 4)
    assert assigned.ignored == (
        ("a", "the model takes 3 receivers: the strongest were kept"),
        ("c", "the model takes 3 receivers: the strongest were kept"),
    )


def test_ties_in_power_keep_the_first_channels():
    """Channels of equal power are selected deterministically, in channel order."""
    assert assigner().assign((), 5, lambda: np.ones(5)).channels == (0, 1, 2)


def test_unnamed_channels_are_reported_by_index():
    """Ignored channels are reported even if the job names no receivers."""
    assert [name for name, _ in assigner().assign((), 4, lambda: np.arange(4.0)).ignored] == ["channel 0"]


def test_powers_are_computed_only_if_channels_must_be_dropped():
    """Powers are not computed if there is a row for every channel."""
    assigned = assigner().assign((), 2, no_powers)
    assert assigned.channels == (0, 1, -1)


def test_centroid_includes_only_the_receivers_in_use():
    """A centroid origin excludes ignored receivers, and a fixed origin does not depend on the receivers."""
    names = (receiver("a", 7.0, 44.0), receiver("b", 8.0, 45.0), receiver("c", 9.0, 46.0), receiver("d", 0.0, 0.0))
    assigned = assigner(position=CENTROID).assign(names, 4, lambda: np.array([2.0, 2.0, 2.0, 1.0]))
    assert assigned.origin == (45.0, 8.0)
    fixed = CENTROID | {"origin": {"latitude": 1.0, "longitude": 2.0}}
    assert assigner(position=fixed).assign(names, 4, lambda: np.ones(4)).origin == (1.0, 2.0)
    assert assigner().assign(names, 4, lambda: np.ones(4)).origin is None


@pytest.mark.parametrize(
    ("capacity", "present", "few"), [(3, 2, True), (3, 3, False), (7, 2, True), (2, 2, False), (1, 1, False)]
)
def test_fewer_than_three_receivers_are_flagged_only_if_the_model_accepts_more(capacity, present, few):
    """Fewer than three receivers are flagged, unless the model is designed for only one or two."""
    assigned = assigner(receivers={"set": {"max": capacity}}).assign((), present, no_powers)
    assert assigned.few is few

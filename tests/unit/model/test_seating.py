import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.model.contract.document import ModelContract
from heimdall.model.seating import Seating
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


def seating(**changes):
    """Build the seating of the plain contract with changes."""
    return Seating(ModelContract.model_validate(contract(**changes)))


def no_powers():
    """Powers that must not be computed."""
    raise AssertionError("powers were asked for although every channel has a row")


def test_slots_are_found_by_id():
    """Channels are assigned to the slots of their receivers in any order; absent slots stay empty."""
    seats = seating(receivers=SLOTS).seat((receiver("Milano"), receiver("Torino")), 2, no_powers)
    assert seats.channels == (1, -1, 0)
    assert [rows.tolist() for rows in seats.occupied] == [[0, 2], [1, 0]]
    assert seats.ignored == ()
    assert seats.origin is None


def test_the_strongest_of_a_set_are_kept_in_channel_order():
    """If there are more channels than rows, the weakest are ignored, and reported with the reason."""
    names = tuple(receiver(name) for name in "abcde")
    seats = seating().seat(names, 5, lambda: np.array([1.0, 5.0, 2.0, 4.0, 3.0]))
    assert seats.channels == (1, 3, 4)
    assert seats.ignored == (
        ("a", "the model takes 3 receivers: the strongest were kept"),
        ("c", "the model takes 3 receivers: the strongest were kept"),
    )


def test_equal_powers_keep_the_first():
    """The choice is deterministic."""
    assert seating().seat((), 5, lambda: np.ones(5)).channels == (0, 1, 2)


def test_channels_without_names_are_named_by_number():
    """Ignored channels are reported even if the job names no receivers."""
    assert [name for name, _ in seating().seat((), 4, lambda: np.arange(4.0)).ignored] == ["channel 0"]


def test_powers_are_asked_only_when_they_decide():
    """Powers are not computed if there is a row for every channel."""
    seats = seating().seat((), 2, no_powers)
    assert seats.channels == (0, 1, -1)


@given(st.lists(st.floats(0, 1e6), min_size=1, max_size=8))
def test_reseating_gives_the_seats_again(powers):
    """Seats can be restored from the channels, without computing the powers again."""
    names = tuple(receiver(f"r{i}", 7.0 + i / 10, 45.0) for i in range(len(powers)))
    by_power = seating(position=CENTROID)
    seats = by_power.seat(names, len(powers), lambda: np.asarray(powers))
    assert by_power.reseat(names, len(powers), seats.channels) == seats


def test_the_centroid_is_of_the_receivers_that_are_seated():
    """Relative positions refer to the mean of the seated receivers; fixed origins do not move."""
    names = (receiver("a", 7.0, 44.0), receiver("b", 8.0, 45.0), receiver("c", 9.0, 46.0), receiver("d", 0.0, 0.0))
    seats = seating(position=CENTROID).seat(names, 4, lambda: np.array([2.0, 2.0, 2.0, 1.0]))
    assert seats.origin == (45.0, 8.0)
    fixed = CENTROID | {"origin": {"latitude": 1.0, "longitude": 2.0}}
    assert seating(position=fixed).seat(names, 4, lambda: np.ones(4)).origin == (1.0, 2.0)
    assert seating().seat(names, 4, lambda: np.ones(4)).origin is None


@pytest.mark.parametrize(
    ("capacity", "present", "few"), [(3, 2, True), (3, 3, False), (7, 2, True), (2, 2, False), (1, 1, False)]
)
def test_few_receivers_are_fewer_than_three_of_a_model_that_could_take_them(capacity, present, few):
    """Two receivers are ambiguous; models made for one or two are not flagged."""
    seats = seating(receivers={"set": {"max": capacity}}).seat((), present, no_powers)
    assert seats.few is few

from dataclasses import replace

import numpy as np
import pytest

import heimdall
from heimdall.output.places import nearest_town, surface
from heimdall.output.swapped import swap_hint
from tests.support.answers import EUROPE, FIJI, timed


@pytest.mark.parametrize(
    ("at", "words", "beneath"),
    [
        ((45.07, 7.685), "in Turin, IT", "land"),
        ((50.0155, 9.0108), "9 km E of Rodgau, DE", "land"),
        ((44.1, 8.8), "35 km SE of Savona, IT", "sea"),
        ((44.405, 8.94), "in Genoa, IT", "coast"),
        ((-17.5, -179.5), "km E of Suva, FJ", "sea"),
    ],
)
def test_nearest_town_and_surface_type_are_correct(at, words, beneath):
    """A position is described by its direction from the nearest town, including across the antimeridian."""
    assert nearest_town(at).endswith(words)
    assert surface(at) == beneath


def test_swapped_coordinates_get_a_hint():
    """The user gets a hint if the receivers' latitudes and longitudes appear to be swapped.

    Swapping them moves European receivers into the sea off Somalia. Receivers on small islands cause no hint.
    """
    swapped = [at[::-1] for at in EUROPE]
    assert "swapped" in swap_hint(timed(swapped))
    assert swap_hint(timed(EUROPE)) is None
    assert swap_hint(timed(FIJI)) is None


@pytest.mark.parametrize(("fault", "is_hinted"), [("swap", True), ("clocks", False)])
def test_swap_is_noticed_on_land_by_the_times_of_arrival(fault, is_hinted):
    """Receivers around Torino are in Somalia when swapped. Clock errors make them disagree too, but give no hint."""
    capture = heimdall.load("examples/scene.sigmf-meta").capture
    errors_ns = np.random.default_rng(1).normal(0, 3000, len(capture.receivers))
    receivers = [
        heimdall.receiver(
            receiver.id,
            latitude=receiver.geolocation.longitude if fault == "swap" else receiver.geolocation.latitude,
            longitude=receiver.geolocation.latitude if fault == "swap" else receiver.geolocation.longitude,
            time_sigma_ns=100,
            time_error_ns=0 if fault == "swap" else error_ns,
        )
        for receiver, error_ns in zip(capture.receivers, errors_ns, strict=True)
    ]
    fix = heimdall.locate(replace(capture, receivers=receivers))
    assert "inconsistent" in fix.flags
    assert ("in the other order" in (swap_hint(fix) or "")) == is_hinted

"""Tests for the built-in model's propagation modes: through air, indoors, and by single- or multi-hop sky wave."""

import numpy as np
import pytest

from heimdall.inference.features.propagation import path_prior
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import Transmitter
from tests.support.networks import AIR, NS_PER_M, RADIUS_M, Layout, builtin

SKY = {"propagation": "sky"}


def _prior(layout, frequency_hz=None, job=None, contract=None):
    receivers = tuple(Receiver(**rx) for rx in layout.receivers())
    stated = (Transmitter(**fields) if fields else None for fields in (job, contract))
    return path_prior(receivers, tuple(range(len(receivers))), frequency_hz, *stated)


def _hops_m(layout, height_m, hops):
    top_m, cosine = RADIUS_M + height_m, np.cos(layout.ground_m() / (2 * hops * RADIUS_M))
    return 2 * hops * np.sqrt(RADIUS_M**2 + top_m**2 - 2 * RADIUS_M * top_m * cosine) / AIR


def test_ellipses_keep_their_coverage_with_atmospheric_delay_and_precise_clocks():
    """The model accounts for atmospheric delay, which adds 30 m of apparent path per 100 km.

    With clocks accurate to 20 ns, ignoring this delay would put the transmitter outside the ellipse too often.
    """
    rng, covered = np.random.default_rng(1), []
    for _ in range(100):
        layout = Layout.random(rng, 4, 100e3, distance=(0.3, 0.8))
        stamps_ns = layout.ground_m() * 1.0003 / 0.299792458
        covered.append(layout.covered(builtin().request(layout.arrivals(stamps_ns / NS_PER_M, 20.0, rng))))
    assert np.mean(covered) >= 0.9


@pytest.mark.parametrize("stated", [None, {"propagation": "line_of_sight"}])
@pytest.mark.parametrize(
    ("radius_m", "altitudes_m", "floor_m"),
    [(4, [0.0, 2.8] * 3, 0), (5, [2.8] * 6, 0), (40, [107.0, 108.0] * 3, 100)],
    ids=["two levels", "ceiling", "hall"],
)
def test_a_tag_indoors_is_located_in_line_of_sight(radius_m, altitudes_m, floor_m, stated):
    """An indoor tag is located to centimetres without flags, even if all the anchors are on the ceiling."""
    rng, fixes = np.random.default_rng(2), []
    for height_m in floor_m + rng.uniform(0.5, 1.8, 30):
        layout = Layout.random(rng, 6, radius_m, altitude_m=altitudes_m)
        fix = builtin().request(layout.arrivals(layout.straight_m(height_m), 0.15, rng, transmitter=stated))
        fixes.append((layout.error_m(fix), abs(fix.path.height_m - height_m), layout.covered(fix), not fix.flags))
    error_m, height_error_m, covered, unflagged = np.mean(fixes, axis=0)
    assert (error_m < 0.1, height_error_m < 1) == (True, True)
    assert min(covered, unflagged) >= 0.85


@pytest.mark.parametrize(
    ("radius_m", "altitudes_m", "propagation"),
    [
        (5e3, [300, 2000, 900, 400], "line_of_sight"),
        (50e3, [300, 2000, 900, 400], "ground"),
        (5e3, [0, 2000, 2010, 1990], "ground"),
        (5, [0, 0, 0, 0], "ground"),
    ],
)
def test_line_of_sight_is_the_default_only_if_receiver_heights_differ_greatly(radius_m, altitudes_m, propagation):
    """Line of sight is assumed only if receiver heights differ greatly relative to the network's size.

    An altitude of 0 is treated as unknown.
    """
    layout = Layout.random(np.random.default_rng(3), 4, radius_m, altitude_m=altitudes_m)
    assert _prior(layout).propagation == propagation


@pytest.mark.parametrize(
    "job", [{"transmitter": SKY | {"height_m": 100e3}}, {"transmitter": {"height_m": 100e3}, "center_frequency": 1e6}]
)
def test_height_given_for_a_sky_wave_is_the_reflection_height(job):
    """For a sky wave, the specified height is used as the height of the ionospheric reflection.

    A night-time medium wave reflected by the E layer at 100 km is located from receivers all on one side.
    """
    layout = Layout.of([(340e3, 110e3), (500e3, -490e3), (730e3, -80e3), (660e3, -300e3)], (0, 0))
    fix = builtin().request(layout.arrivals(layout.sky_m(100e3), 1e4, **job))
    assert layout.error_m(fix) < 3e3
    assert (fix.path.propagation, round(fix.path.height_m, -4)) == ("sky", 100e3)
    assert "several_hops" not in {warning.code for warning in fix.warnings}


@pytest.mark.parametrize(
    ("job", "contract", "height_m"),
    [
        (SKY, SKY | {"height_m": 110e3}, 110e3),
        (SKY, {"height_m": 500.0}, 260e3),
        ({"propagation": "line_of_sight"}, SKY | {"height_m": 110e3}, 5e3),
    ],
)
def test_contract_height_applies_only_to_the_matching_propagation_mode(job, contract, height_m):
    """A reflection height is never used as a transmitter height, or vice versa."""
    assert _prior(Layout.random(np.random.default_rng(4), 4, 400e3), 7e6, job, contract).height_m == height_m


@pytest.mark.parametrize("count", [3, 4, 6])
def test_error_ellipse_accounts_for_a_two_hop_sky_wave_path(count):
    """A receiver 2,800 to 3,800 km away, reached in two hops, is either mentioned in a warning or excluded."""
    rng, covered = np.random.default_rng(5), []
    for _ in range(30):
        near = 1e3 * rng.uniform(600, 1300, count) * np.exp(2j * np.pi * (np.arange(count) + rng.random()) / count)
        near[0] *= 1e3 * rng.uniform(2800, 3800) / abs(near[0])
        layout = Layout.of(np.column_stack([near.real, near.imag]), (0, 0), origin=(10.0, 20.0))
        lengths_m = _hops_m(layout, rng.uniform(250e3, 320e3), np.array([2] + [1] * (count - 1)))
        fix = builtin().request(layout.arrivals(lengths_m, 1e4, rng, transmitter=SKY))
        warnings = {warning.code: warning.detail for warning in fix.warnings}
        assert "rx0" in warnings.get("several_hops", "") + warnings.get("receiver_left_out", "")
        covered.append(layout.covered(fix))
    assert np.mean(covered) >= 0.9

"""Tests that the step of rounded coordinates and start times is found from the values, and not in precise ones."""

import math

import numpy as np
import pytest

from heimdall.numerics.geo.rounding import position_steps_m, start_steps_ns
from heimdall.numerics.geo.wgs84 import degree_lengths_m
from heimdall.wire.geo import Point

SITES = [(47.1271482, 9.2351736), (47.1218547, 9.2396213), (47.1213451, 9.2302388)]
NOON_S = 1_772_366_400


def to(parts, decimals):
    """Return a function that rounds degrees to `parts` per degree, and then writes them with `decimals` decimals."""
    return lambda degrees: round(round(degrees * parts) / parts, decimals)


def steps_deg(sites):
    """Return each site's step, as if both coordinates had the same one."""
    places = [Point(coordinates=(longitude, latitude)) for latitude, longitude in sites]
    steps_m = position_steps_m(frozenset(places))
    return [steps_m[place] * math.sqrt(2) / math.hypot(*degree_lengths_m(place.latitude)) for place in places]


@pytest.mark.parametrize(
    ("written", "step_deg"),
    [
        (to(1000, 3), 1e-3),
        (to(600, 6), 1 / 600),
        (to(6000, 7), 1 / 6000),
        (to(3600, 5), 1 / 3600),
        (to(36_000, 15), 1 / 36_000),
        (to(4096, 8), 1 / 4096),
        (lambda degrees: float(np.float32(round(degrees, 4))), 1e-4),
        (lambda degrees: float(f"{degrees:.6g}"), 0.83e-4),  # The longitudes keep five decimals.
    ],
)
def test_step_of_a_table_is_found_in_any_format(written, step_deg):
    """Decimals, minutes, seconds, binary fractions, single precision and significant digits follow one rule."""
    assert steps_deg([tuple(map(written, site)) for site in SITES]) == pytest.approx([step_deg] * 3, rel=0.01)


@pytest.mark.parametrize(("written", "step_deg"), [(to(10_000, 4), 1e-4), (to(3600, 6), 1 / 3600)])
def test_one_rounded_position_among_precise_ones_is_found_alone(written, step_deg):
    """Its two coordinates agree on the step."""
    assert steps_deg([tuple(map(written, SITES[0])), *SITES[1:]]) == pytest.approx([step_deg, 1e-7, 1e-7])


def test_position_with_one_decimal_fewer_than_the_others_has_its_own_step():
    """Its error is ten times theirs."""
    sites = [(45.103, 7.612), (45.0137, 7.5481), (45.0229, 7.7166)]
    assert steps_deg(sites) == pytest.approx([1e-3, 1e-4, 1e-4])


@pytest.mark.parametrize("decimals", [5, 7])
def test_precise_positions_rarely_fit_a_step_by_chance(decimals):
    """Of 800 positions, about 1 % end in two zeros. Hardly any other gets a step of ten metres or more."""
    networks = np.random.default_rng(0).uniform((47, 9), (48, 10), (200, 4, 2)).round(decimals).tolist()
    pairs = [pair for sites in networks for pair in zip(sites, steps_deg(sites), strict=True)]
    assert sum(step > 9e-5 and site != np.round(site, 4).tolist() for site, step in pairs) <= 8


def steps_ns(starts_ns, rate_hz=2.4e6):
    """Return the steps of recorders that have one row of starts each."""
    by_name = {str(index): [NOON_S * 10**9 + round(ns) for ns in row] for index, row in enumerate(starts_ns)}
    found = start_steps_ns(by_name, [rate_hz])
    return [found.get(name, 1) for name in by_name]


STARTS_NS = np.random.default_rng(0).uniform(0.25e9, 0.2502e9, (3, 4))


@pytest.mark.parametrize(
    ("starts_ns", "rate_hz", "expected_ns"),
    [
        (STARTS_NS[:, :1].round(-3), 2.4e6, [1000] * 3),
        (STARTS_NS[:, :1].round(-3), 1e6, [1000] * 3),
        ((NOON_S + STARTS_NS / 1e9 - NOON_S) * 1e9, 2.4e6, [1e9 / 2**22] * 3),
        ([STARTS_NS[0].round(-3), *STARTS_NS[1:]], 2.4e6, [1000, 1, 1]),
        ([STARTS_NS[0, :1].round(-3), *STARTS_NS[1:, :1]], 2.4e6, [1000, 1, 1]),
        ([[250_031_000, 250_047_917], *STARTS_NS[1:]], 2.4e6, [1] * 3),
        ([[250_031_700], [250_012_300], [250_047_900]], 10e6, [1] * 3),
        ([STARTS_NS[0].round(-3), *STARTS_NS[1:].round(-2)], 10e6, [1000, 1, 1]),
        (np.array([[12], [35], [100]]) / 2.4e6 * 1e9, 2.4e6, [1] * 3),
        (np.array([[12], [35], [100]]) / 250e3 * 1e9, 250e3, [1] * 3),
        ((STARTS_NS * 2.048e-3).round() / 2.048e-3, 512e3, [1] * 3),
        ([STARTS_NS[0].round(-4), *(STARTS_NS[1:] * 3.2e-3).round() / 3.2e-3], 800e3, [10_000, 1, 1]),
        (STARTS_NS.round(-2), 2.4e6, [100] * 3),
        ((STARTS_NS / 500).round() * 500, 2.4e6, [500] * 3),
        ((STARTS_NS / 250).round() * 250, 1.92e6, [250] * 3),
    ],
    ids=[
        "microseconds",
        "microseconds at 1 MS/s",
        "doubles",
        "one recorder",
        "its only start",
        "one of its starts",
        "ticks of 100 ns",
        "one recorder among ticks",
        "ticks",
        "round ticks",
        "ticks before decimation",
        "one recorder among those",
        "seven decimals",
        "slower than the sample clock",
        "no multiple of the sample clock",
    ],
)
def test_step_of_start_times_is_found_unless_chance_or_ticks_explain_it(starts_ns, rate_hz, expected_ns):
    """A recorder's other files, the other recorders and the ticks of the sample clock all count as evidence."""
    assert steps_ns(starts_ns, rate_hz) == pytest.approx(expected_ns)

"""Tests for the `within` option, a circle that acts as a soft prior on the transmitter's position."""

import numpy as np
import pytest

from heimdall import CaptureError, Locator, Point, Within, read_arrivals
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from tests.support import room
from tests.support.checkout import ROOT
from tests.support.networks import Layout, builtin

ROOM = [(0, 0), (4, 0), (4, 13), (0, 13)]
RELEASED = ROOT / "tests/promises" / "released" / "9b3cb62" / "builtin.onnx"


def codes(fix):
    """Return the warning codes of a fix."""
    return [warning.code for warning in fix.warnings]


def test_search_area_reduces_large_errors_and_keeps_ellipses_calibrated():
    """A search area reduces large position errors, and the ellipses keep their coverage.

    The simulated range errors are 1.6 m. The search area acts as a prior, which helps even though the transmitters are
    spread uniformly over the room.
    """
    rng = np.random.default_rng(0)
    layouts = [Layout.of(ROOM, rng.uniform((0, 0), (4, 13))) for _ in range(300)]
    jobs = [layout.arrivals(layout.ground_m(), 5.3, rng) for layout in layouts]
    free, held = (list(builtin().locate_many(jobs, within=within)) for within in (None, 7))
    tail_m = [np.quantile(list(map(Layout.error_m, layouts, fixes, strict=True)), 0.9) for fixes in (free, held)]
    assert tail_m[1] < 0.6 * tail_m[0]
    assert np.mean(list(map(Layout.covered, layouts, held, strict=True))) > 0.93
    assert not any("outside_within" in codes(fix) for fix in held)


def test_fix_minimises_the_cost_function_including_the_search_area_prior():
    """The fix matches a grid search of the cost function, for a circle that is not centred on the receivers."""
    layout, centre_m, radius_m = Layout.of(ROOM, (1, 11)), (3, 2), 3
    job = layout.arrivals(layout.ground_m(), 5.3)
    fix = builtin().request(job, within=(*map(float, enu_to_wgs84(48, 9, *centre_m)), radius_m))
    grid = np.mgrid[-2:6:0.01, 5:14:0.01].reshape(2, -1).T
    misses_m = np.linalg.norm(grid[:, None] - ROOM, axis=2) - layout.ground_m()
    cost = 4 * misses_m.var(axis=1) / (5.3 * 0.2997) ** 2
    cost += 6 * np.log1p(np.square(grid - centre_m).sum(axis=1) / (4 * radius_m**2))
    assert layout.offset_m(fix) == pytest.approx(np.subtract((1, 11), grid[cost.argmin()]), abs=0.04)
    assert layout.error_m(fix) > 0.3  # Without the circle, the fix would be exact.


@pytest.mark.parametrize("north_m", [-20e3, 20e3])
@pytest.mark.parametrize("is_iq", [False, True])
def test_search_area_resolves_an_ambiguous_position(north_m, is_iq):
    """The circle selects the correct one of the two mirror solutions that collinear receivers give."""
    layout = Layout.of([(0, 0), (20e3, 0), (40e3, 0), (60e3, 0)], (25e3, north_m))
    job = layout.capture(layout.ground_m()) if is_iq else layout.arrivals(layout.ground_m())
    centre = Point(coordinates=tuple(map(float, enu_to_wgs84(48, 9, 30e3, 0.6 * north_m)))[::-1])
    fix = builtin().request(job, within=Within(radius_m=25e3, centre=centre))
    assert builtin().request(job).second_position
    assert (layout.error_m(fix) < 300, fix.second_position, fix.within.centre) == (True, None, centre)


def test_precise_timestamps_locate_a_transmitter_outside_the_search_area_with_a_warning():
    """A transmitter outside the circle is still located correctly, with an `outside_within` warning."""
    layout = Layout.of([*ROOM, (2, 6)], (12, 9))
    fix = builtin().request(layout.arrivals(layout.ground_m(), 0.1), within="700cm")
    assert (layout.error_m(fix) < 0.1, codes(fix)[-1], "inconsistent" in fix.flags) == (True, "outside_within", True)


def test_search_area_is_centred_on_all_listed_receivers_by_default(tmp_path):
    """The circle's centre does not depend on which receivers detected a particular transmission."""
    (tmp_path / "anchors.csv").write_text(room.ANCHORS)
    (tmp_path / "log.csv").write_text(room.table(row for row in room.blinks({"tag": (3, 1)}, 1) if row.anchor < "d"))
    (found,) = read_arrivals(tmp_path / "log.csv", tmp_path / "anchors.csv", time_sigma_ns=0.1)
    centre = builtin().request(found, within=4).within.centre
    assert found.frame.metres(centre.latitude, centre.longitude) == pytest.approx((2, 3))


def test_older_solver_ignores_the_search_area_with_a_warning():
    """The fix is the same as without it."""
    layout = Layout.of(ROOM, (1, 11))
    job, older = layout.arrivals(layout.ground_m(), 5.3), Locator(RELEASED)
    plain, told = older.request(job), older.request(job, within=1)
    assert (told.position, told.within, codes(told)) == (plain.position, None, ["within_ignored", *codes(plain)])


@pytest.mark.parametrize("within", [0, -3, float("nan"), "7,5m", "wide", (45, 7), (95, 7, 100), "1e9"])
def test_invalid_search_area_is_rejected(within):
    """The error lists the accepted formats of `within`."""
    layout = Layout.of(ROOM, (1, 11))
    with pytest.raises(CaptureError, match=r"within .* must be RADIUS or LAT,LON,RADIUS"):
        builtin().request(layout.arrivals(layout.ground_m()), within=within)

"""Tests for the refit of doubtful fixes, which expects late outliers."""

import csv
import json

import numpy as np
import onnx
import pytest

import heimdall
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.builtin.solver import Noise, build
from heimdall.inference.contract.document import METADATA_KEY
from tests.support.networks import Layout, builtin
from tests.support.real_data import real_data

WAREHOUSE_M = [(0, 0), (15, -1), (31, 0), (32, 12), (30, 25), (14, 24), (-1, 23), (0, 11)]


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    """Return a locator with the built-in model's contract, but without the refit."""
    graph, path = build(32, Noise()), tmp_path_factory.mktemp("plain") / "plain.onnx"
    contract = json.loads(onnx.load(BUILTIN).metadata_props[0].value) | {"golden": []}
    graph.metadata_props.add(key=METADATA_KEY, value=json.dumps(contract))
    onnx.save(graph, path)
    return heimdall.Locator(path)


def located(locator, layouts, jobs):
    """Return the fixes, their errors in metres, and the share of ellipses that contain the transmitter."""
    fixes = list(locator.locate_many(jobs, report=heimdall.InputReport()))
    pairs = list(zip(layouts, fixes, strict=True))
    return fixes, np.array([layout.error_m(fix) for layout, fix in pairs]), np.mean([a.covered(b) for a, b in pairs])


@pytest.mark.parametrize("late_m", [{1: 4.0, 4: 2.5}, {0: 3.0, 5: 6.0}])
def test_two_reflections_among_seven_receivers_are_left_out_and_named(late_m):
    """Excluding outliers one by one would need eight receivers for this."""
    layout = Layout.of(WAREHOUSE_M[:7], (11, 9))
    lengths_m = layout.ground_m() + [late_m.get(index, 0) for index in range(7)]
    fix = builtin().request(layout.arrivals(lengths_m, 0.2, np.random.default_rng(0)))
    assert (layout.error_m(fix) < 0.15, layout.covered(fix), fix.flags) == (True, True, ["inconsistent"])
    assert [receiver.id for receiver in fix.receivers_ignored] == [f"rx{index}" for index in late_m]
    residuals_m = [fix.arrivals[index].residual_ns * 0.2997 for index in late_m]
    assert residuals_m == pytest.approx(list(late_m.values()), abs=0.3)


@pytest.mark.slow
def test_several_long_reflections_are_not_taken_for_an_understated_sigma(plain):
    """Least squares are metres off in most of these fixes. The refit's ellipses must be just as reliable."""
    rng, receivers, reflections = np.random.default_rng(5), 6, 2
    layouts = [Layout.of(WAREHOUSE_M[:receivers], rng.uniform((2, 2), (29, 22))) for _ in range(60)]
    late_m = [rng.uniform(2, 8, receivers) * (rng.permutation(receivers) < reflections) for _ in layouts]
    jobs = [layout.arrivals(layout.ground_m() + late, 0.33, rng) for layout, late in zip(layouts, late_m, strict=True)]
    (_, old_m, before), (_, new_m, after) = (located(locator, layouts, jobs) for locator in (plain, builtin()))
    assert np.median(new_m) < np.median(old_m) / 5
    assert after >= before - 0.03


@pytest.mark.parametrize(("receivers", "blamed"), [((0, 2, 4, 6), []), ((0, 2, 3, 5, 6), ["rx1"])])
def test_one_early_clock_is_not_explained_by_reflections_at_healthy_receivers(receivers, blamed):
    """Leaving out late receivers until three remain would fit as well, but nothing could check it."""
    layout = Layout.of([WAREHOUSE_M[index] for index in receivers], (13, 10))
    lengths_m = layout.ground_m() - 2.0 * (np.arange(len(receivers)) == 1)
    fix = builtin().request(layout.arrivals(lengths_m, 0.2, np.random.default_rng(0)))
    assert ([receiver.id for receiver in fix.receivers_ignored], fix.flags) == (blamed, ["inconsistent"])


@pytest.mark.slow
@pytest.mark.parametrize("receivers", [4, 5])
def test_early_clock_outside_the_network_gets_no_healthy_receiver_blamed(plain, receivers):
    """Among five, a fix that one exclusion has mended stays as it is. Among four, nobody can be named."""
    rng = np.random.default_rng(4)
    layouts = [Layout.random(rng, receivers, 8e3, distance=(1.3, 4)) for _ in range(30)]
    jobs = [layout.arrivals(layout.ground_m() - 450 * (np.arange(receivers) == 1), 50.0, rng) for layout in layouts]
    pairs = list(zip(map(plain.request, jobs), map(builtin().request, jobs), strict=True))
    assert all(new.receivers_ignored == old.receivers_ignored for old, new in pairs)
    assert all(new.position == old.position for old, new in pairs if old.receivers_ignored)
    assert any(old.receivers_ignored if receivers == 5 else new.position != old.position for old, new in pairs)


def test_two_receivers_at_one_site_do_not_confirm_an_exclusion():
    """Leaving out a healthy receiver leaves three sites, which always fit: here with a fix that is 170 km off."""
    places = [
        (47.036171, 8.324139, 461),
        (47.036079, 8.324028, 480),
        (48.365822, 11.478391, 493),
        (48.711021, 9.265381, 355),
        (47.40017, 8.63068, 431),
    ]
    layout, aircraft = Layout(np.array(places), (47.451, 10.1617)), {"height_m": 11_280, "height_sigma_m": 200}
    lengths_m = layout.straight_m(11_280) + np.array([15, -18, 0, 0, 135])
    fix = builtin().request(layout.arrivals(lengths_m, 50.0, transmitter=aircraft))
    assert (layout.error_m(fix) < 100, [receiver.id for receiver in fix.receivers_ignored]) == (True, ["rx4"])


@pytest.mark.slow
def test_consistent_fixes_inside_the_network_stay_exactly_as_they_are(plain):
    """Only doubtful fixes are refitted."""
    rng = np.random.default_rng(1)
    layouts = [Layout.random(rng, 6, 5e3, distance=(0, 0.5)) for _ in range(60)]
    jobs = [layout.arrivals(layout.ground_m(), 50.0, rng) for layout in layouts]
    pairs = zip(map(plain.request, jobs), map(builtin().request, jobs), strict=True)
    sound = [(old, new) for old, new in pairs if not old.flags]
    assert len(sound) > 50
    assert all((old.position, old.covariance_m2) == (new.position, new.covariance_m2) for old, new in sound)


@pytest.mark.slow
@pytest.mark.parametrize("radii", [1.2, 5, 10])
def test_far_transmitters_keep_their_coverage(plain, radii):
    """The refit does not pull a fix towards the network, and hardly ever blames a receiver for noise."""
    rng = np.random.default_rng(2)
    layouts = [Layout.random(rng, 5, 5e3, distance=(radii, radii)) for _ in range(200)]
    jobs = [layout.arrivals(layout.ground_m(), 50.0, rng) for layout in layouts]
    (old, _, before), (new, _, after) = (located(locator, layouts, jobs) for locator in (plain, builtin()))
    assert after >= before - 0.02
    assert sum(a.flags != b.flags for a, b in zip(old, new, strict=True)) <= 2


@pytest.mark.slow
def test_understated_sigma_is_not_explained_by_outliers(plain):
    """If all timestamps are 20 times as noisy as stated, three that happen to agree must not give a small ellipse."""
    rng = np.random.default_rng(3)
    layouts = [Layout.random(rng, 6, 5e3) for _ in range(100)]
    jobs = [layout.arrivals(layout.ground_m() + rng.normal(0, 300, 6), 50.0) for layout in layouts]
    (_, old_m, before), (_, new_m, after) = (located(locator, layouts, jobs) for locator in (plain, builtin()))
    assert after >= before - 0.05
    assert np.median(new_m) < 1.15 * np.median(old_m)


@pytest.mark.slow
def test_real_office_is_located_to_ten_metres():
    """Nine in ten Wi-Fi fixes are within 8.5 m, and their ellipses contain the truth."""
    folder = real_data("arrivals/wifi-office")
    truths = {row["transmission"]: row for row in csv.DictReader((folder / "truth.csv").read_text().splitlines())}
    table = heimdall.read_arrivals(folder / "arrivals.csv", folder / "receivers.csv", time_sigma_ns=3.34)
    errors_m, covered = [], []
    for transmission, fix in zip(table, builtin().locate_many(table), strict=True):
        truth = truths[transmission.name]
        offset_m = np.array([getattr(fix.local_position, axis) - float(truth[axis]) for axis in ("x_m", "y_m")])
        errors_m.append(np.hypot(*offset_m))
        covered.append(offset_m @ np.linalg.solve(fix.covariance_m2, offset_m) < 5.991)
    assert np.median(errors_m) <= 1.4
    assert np.percentile(errors_m, 90) <= 8.5
    assert np.mean(covered) >= 0.9

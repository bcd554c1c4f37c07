"""Tests for the positions, heights and covariances that the built-in model computes from times of arrival."""

import numpy as np
import pytest
from scipy.optimize import least_squares

from heimdall.errors import LocalizationError
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from heimdall.inference.parsing.reading import read_json
from heimdall.inference.quality import evidence
from heimdall.numerics.geo.paths import refractive_index
from heimdall.numerics.geo.wgs84 import enu_to_wgs84, wgs84_to_enu
from heimdall.wire.job import Arrivals
from tests.support.networks import NS_PER_M, Layout, builtin

AIRCRAFT = {"height_m": 10e3, "height_sigma_m": 3e3}


def locate(layout, lengths_m, *arguments, **fields):
    """Return the built-in model's fix for the given path lengths."""
    return builtin().request(layout.arrivals(lengths_m, *arguments, **fields))


@pytest.mark.parametrize("origin", [(50.0, 9.0), (-34.0, 179.9), (89.0, -120.0)])
@pytest.mark.parametrize(("radius_m", "within_m"), [(8.0, 0.002), (5e3, 0.05), (80e3, 0.5), (700e3, 2), (2500e3, 30)])
def test_noise_free_arrivals_give_the_true_position_at_any_network_size(origin, radius_m, within_m):
    """Fixes are accurate from room scale to continental scale, including near the antimeridian and the pole."""
    layout = Layout.random(np.random.default_rng(1), 6, radius_m, origin=origin)
    fix = locate(layout, layout.ground_m(), min(radius_m / 100, 100.0))
    assert layout.error_m(fix) < within_m
    assert fix.flags == []
    assert fix.path.propagation == "ground"


@pytest.mark.parametrize(
    ("radius_m", "sigma_ns", "transmitter", "lengths", "true_height_m", "prior"),
    [
        (150e3, 100.0, AIRCRAFT, Layout.straight_m, 11.5e3, (10e3, 3e3)),
        (1e3, 20.0, {"height_m": 450.0, "height_sigma_m": 150.0}, Layout.straight_m, 600.0, (450.0, 150.0)),
        (10.0, 0.2, {"height_m": 301.0, "height_sigma_m": 0.5}, Layout.straight_m, 301.4, (301.0, 0.5)),
        (500e3, 100.0, {"propagation": "sky"}, Layout.sky_m, 300e3, (260e3, 60e3)),
    ],
)
def test_onnx_solver_matches_scipy_least_squares(
    radius_m, sigma_ns, transmitter, lengths, true_height_m, prior, monkeypatch
):
    """Position, height and covariance match a float64 SciPy solution to a few per cent of a sigma."""
    rng = np.random.default_rng(2)
    layout = Layout.random(rng, 6, radius_m, altitude_m=300 + rng.uniform(0, min(radius_m / 3, 900), 6))
    job = layout.arrivals(lengths(layout, true_height_m), sigma_ns, rng, transmitter=transmitter)
    measured_m = np.array([rx.arrival_ns for rx in job.receivers]) / NS_PER_M
    sigma_m = 17e3 if lengths is Layout.sky_m else sigma_ns / NS_PER_M

    def misfit(x):
        height_m, altitude_m = prior[0] + x[2] * sigma_m, layout.places[:, 2]
        prior_air = refractive_index(prior[0], altitude_m) / refractive_index(height_m, altitude_m)
        errors = measured_m - lengths(layout, height_m, enu_to_wgs84(*layout.truth, *x[:2] * sigma_m)) * prior_air
        return np.append((errors - errors.mean()) / sigma_m, x[2] * sigma_m / prior[1])

    solved = least_squares(misfit, np.ones(3), diff_step=1e-3, jac="3-point")
    covariance = np.linalg.inv(solved.jac.T @ solved.jac) * sigma_m**2
    monkeypatch.setattr(evidence, "allowing_for_hops", lambda fix, *_: fix)  # Skip the multi-hop variance.
    fix = builtin().request(job)
    found = np.ravel(wgs84_to_enu(*layout.truth, fix.position.latitude, fix.position.longitude))
    assert found == pytest.approx(solved.x[:2] * sigma_m, abs=0.03 * sigma_m)
    assert np.array(fix.covariance_m2) == pytest.approx(covariance[:2, :2], abs=0.03 * covariance[:2, :2].max())
    assert fix.path.height_m == pytest.approx(prior[0] + solved.x[2] * sigma_m, abs=0.03 * covariance[2, 2] ** 0.5)
    assert fix.path.height_sigma_m == pytest.approx(covariance[2, 2] ** 0.5, rel=0.03)
    residuals_m = np.array([arrival.residual_ns for arrival in fix.arrivals]) / NS_PER_M
    assert residuals_m == pytest.approx(solved.fun[:-1] * sigma_m, abs=0.03 * sigma_m)


def test_reported_covariance_matches_the_actual_errors():
    """The reported covariance matches the actual position errors, and few fixes are flagged.

    With a correct covariance in two dimensions, the mean squared Mahalanobis distance of the errors is 2.
    """
    rng, squares, flagged = np.random.default_rng(3), [], 0
    for _ in range(150):
        layout = Layout.random(rng, 7, 60e3)
        fix = locate(layout, layout.ground_m(), 100.0, rng)
        squares.append(layout.offset_m(fix) @ np.linalg.solve(fix.covariance_m2, layout.offset_m(fix)))
        flagged += bool(fix.flags)
    assert np.mean(squares) == pytest.approx(2.0, abs=0.4)
    assert flagged <= 6


@pytest.mark.parametrize("count", [3, 4])
def test_sky_wave_ellipse_allows_for_varying_reflection_heights(count):
    """Ellipses keep their coverage for reflection heights of 200 to 320 km that vary by 10 km between paths."""
    rng, covered = np.random.default_rng(4), []
    for _ in range(50):
        layout = Layout.random(rng, count, 430e3)
        fix = locate(layout, layout.sky_m(rng.uniform(200e3, 320e3) + rng.normal(0, 10e3, count)), center_frequency=7e6)
        covered.append(layout.covered(fix))
    assert np.mean(covered) >= 0.85
    assert fix.path.propagation == "sky"


@pytest.mark.parametrize("count", [3, 4, 7])
def test_distant_transmitter_is_either_flagged_or_inside_the_ellipse(count):
    """A transmitter up to 15 network radii away lies inside the ellipse, or the fix is flagged `poor_geometry`."""
    rng = np.random.default_rng(5)
    for _ in range(20):
        layout = Layout.random(rng, count, 30e3, distance=(2, 15))
        fix = locate(layout, layout.ground_m(), 100.0, rng)
        assert "poor_geometry" in fix.flags or layout.covered(fix)


@pytest.mark.parametrize("altitude_m", [[300.0, 2300.0, 400.0, 1500.0, 800.0, 300.0], [0.0, *[2000.0] * 5]])
def test_ground_transmitter_is_assumed_to_be_at_the_lowest_receiver_altitude(altitude_m):
    """A ground transmitter is assumed to be at the altitude of the lowest receiver.

    Paths to mountain receivers use the slant range, and a missing altitude is not taken as sea level.
    """
    layout = Layout.random(np.random.default_rng(6), 6, 10e3, altitude_m=altitude_m)
    lowest_m = min(filter(None, altitude_m))
    real = Layout(np.maximum(layout.places, [-90, -180, lowest_m]), layout.truth)
    assert layout.error_m(locate(layout, real.straight_m(lowest_m), transmitter={"propagation": "ground"})) < 0.1


@pytest.mark.parametrize("receivers_m", [[(0, 0)] * 4, [(0, 0), (0, 0), (5e4, 0), (5e4, 0)]])
def test_receivers_at_fewer_than_three_sites_are_rejected(receivers_m):
    """Four receivers at only one or two distinct sites cannot determine a position."""
    layout = Layout.of(receivers_m, (2e4, 3e4))
    with pytest.raises(LocalizationError, match="same site"):
        locate(layout, layout.ground_m(), 0.0)


def test_extreme_jobs_do_not_cause_an_inference_failure():
    """Extreme input gives a fix or an input error, never a failure that would count against the model version.

    The jobs include polar sites, satellite altitudes, perfect and useless clocks, and timestamps that are years off.
    """
    rng, rejections = np.random.default_rng(8), []
    transmitters = [None, {"propagation": "sky"}, {"propagation": "line_of_sight"}, {"height_m": 1e5}]
    for _ in range(120):
        count, origin = rng.choice([3, 4, 9]), (rng.choice([0, 45, 90, -89.999]), 180.0)
        altitude_m = rng.choice([0, -500, 5e7], count, p=[0.8, 0.1, 0.1])
        layout = Layout.random(rng, count, 10 ** rng.uniform(-2, 7), (0, 3), origin=origin, altitude_m=altitude_m)
        stamps = layout.ground_m() * NS_PER_M + (rng.random(count) < 0.15) * 10 ** rng.uniform(0, 18.9, count)
        receivers = [
            rx | {"arrival_ns": int(stamp), "time_sigma_ns": rng.choice([0, 100, 1e12])}
            for rx, stamp in zip(layout.receivers(), stamps, strict=True)
        ]
        try:
            fix = builtin().request(Arrivals(receivers=receivers, transmitter=rng.choice(transmitters)))
            assert fix.ellipse.semi_minor_m > 0
        except LocalizationError as error:
            rejections.append(error.code)
    assert set(rejections) <= {"receiver_mismatch"}
    assert len(rejections) < 60


def test_three_physically_impossible_arrivals_are_flagged_as_inconsistent():
    """Three arrivals normally cannot be checked, but a delay 1 km longer than the baseline is flagged."""
    layout = Layout.of([(0, 0), (20e3, 0), (10e3, 15e3)], (9e3, 5e3))
    assert locate(layout, layout.ground_m()).quality.consistency is None
    assert "inconsistent" in locate(layout, np.array([0, 21e3, 12e3])).flags


def test_solver_output_does_not_depend_on_batching():
    """Jobs with different receivers, propagation modes and outliers give the same outputs batched and alone."""
    model, _ = load_model(BUILTIN, SessionOptions())
    rng, jobs = np.random.default_rng(7), []
    for count, fault_m, transmitter in [(3, 0, None), (16, 3e3, None), (5, 0, AIRCRAFT), (6, 9e3, None), (32, 0, None)]:
        layout = Layout.random(rng, count, 80e3, distance=(0, 2))
        lengths_m = layout.straight_m(9e3 if transmitter else 0.0)
        lengths_m[1] += fault_m
        jobs.append(layout.arrivals(lengths_m, 100.0, rng, transmitter=transmitter))
    inputs = [model.features(model.item(read_json(job.model_dump_json().encode()))) for job in jobs]
    inputs.append(model.plan.allocate(1, 0))
    together = model.run({name: np.concatenate([tensors[name] for tensors in inputs]) for name in inputs[0]})
    assert together["left_out"].sum(axis=1).tolist() == [0, 1, 0, 1, 0, 0]
    for name, values in together.items():
        alone = np.concatenate([model.run(tensors)[name] for tensors in inputs])
        assert np.isfinite(values).all()
        np.testing.assert_allclose(values, alone, rtol=0, atol=1e-5 if name == "residuals" else 0, err_msg=name)

"""Tests of the small least-squares fit of a position and a time of transmission."""

import numpy as np
import pytest

from heimdall.numerics.geo.position_fit import refit

AZIMUTHS = np.radians([0, 50, 130, 200, 290])
TOWARDS = np.column_stack([np.sin(AZIMUTHS), np.cos(AZIMUTHS)])
SHIFT_M = np.array([30.0, -20.0])
ERRORS_M = 500 - TOWARDS @ SHIFT_M


def test_another_position_and_time_are_recovered():
    """Moving towards a receiver shortens its range, and a common offset leaves no residual."""
    shift_m, residuals = refit(TOWARDS, ERRORS_M)
    assert shift_m == pytest.approx(SHIFT_M)
    assert residuals == pytest.approx(0, abs=1e-9)


def test_imprecise_range_hardly_moves_the_position():
    """Its error remains as a residual, in its own sigmas."""
    shift_m, residuals = refit(TOWARDS, ERRORS_M + np.eye(5)[0] * 2000, [1000, 1, 1, 1, 1])
    assert shift_m == pytest.approx(SHIFT_M, abs=0.01)
    assert residuals == pytest.approx([2, 0, 0, 0, 0], abs=0.01)


@pytest.mark.parametrize("damping", [0.0, 2.0])
def test_several_cases_are_fitted_as_each_alone(damping):
    """Fitting the unit matrix gives the matrix that turns any errors into their residuals."""
    errors_m, sigmas_m = [3, -1, 4, 1, -5], [1, 2, 3, 4, 5]
    matrix = refit(TOWARDS, np.eye(5), sigmas_m, damping).residuals
    assert matrix @ errors_m == pytest.approx(refit(TOWARDS, errors_m, sigmas_m, damping).residuals)


def test_damping_holds_the_position_but_not_the_time():
    """With a very narrow prior, only the mean error is explained."""
    shift_m, residuals = refit(TOWARDS, ERRORS_M, damping=1e6)
    assert shift_m == pytest.approx(0, abs=1e-6)
    assert residuals == pytest.approx(ERRORS_M - ERRORS_M.mean())

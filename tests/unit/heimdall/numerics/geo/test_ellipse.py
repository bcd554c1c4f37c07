import math

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from heimdall.numerics.geo.ellipse import (
    ErrorEllipse,
    chi_square_scale,
    error_ellipses,
    is_positive_definite,
    principal_axes,
)


def covariance(major, minor, theta_deg):
    """Build a covariance whose major axis is theta_deg counter-clockwise from east."""
    theta = np.radians(theta_deg)
    rotation = np.array([[np.cos(theta), -np.sin(theta)], [np.sin(theta), np.cos(theta)]])
    matrix = rotation @ np.diag([major**2, minor**2]) @ rotation.T
    matrix[0, 1] = matrix[1, 0]
    return matrix


@pytest.mark.parametrize(
    ("confidence", "k"),
    [(0.5, 1.1774), (0.68, 1.5096), (0.6827, 1.5152), (0.9, 2.1460), (0.95, 2.4477), (0.99, 3.0349)],
)
def test_chi_square_scale_matches_published_values(confidence, k):
    """The scale factor is the square root of the chi-square quantile with two degrees of freedom."""
    assert float(chi_square_scale(confidence)) == pytest.approx(k, abs=1e-4)


def test_one_sigma_ellipse_covers_39_percent():
    """In two dimensions, the 1-sigma ellipse has a coverage of 39.35 %, not 68 %."""
    assert float(chi_square_scale(1 - math.exp(-0.5))) == pytest.approx(1, rel=1e-15)


def test_chi_square_scale_is_accurate_for_tiny_confidences():
    """A tiny confidence p gives a scale of sqrt(2p) instead of rounding to zero."""
    assert float(chi_square_scale(1e-20)) == pytest.approx(math.sqrt(2e-20), rel=1e-12)


@pytest.mark.parametrize("confidence", [0, -0.1, 0.9991, 1, math.nan, [0.5, 1.0]])
def test_chi_square_scale_rejects_invalid_confidences(confidence):
    """NaN and confidences outside (0, 0.999] raise `ValueError`."""
    with pytest.raises(ValueError, match="confidence"):
        chi_square_scale(confidence)


@pytest.mark.parametrize(
    ("theta_deg", "azimuth_deg"),
    [(0, 90), (30, 60), (45, 45), (90, 0), (-45, 135), (-60, 150), (-89, 179)],
)
def test_theta_is_measured_from_east_and_azimuth_from_north(theta_deg, azimuth_deg):
    """Theta runs counter-clockwise from east in (-90, 90], azimuth clockwise from north in [0, 180)."""
    axes = principal_axes(covariance(200, 50, theta_deg))
    assert axes.theta_deg == pytest.approx(theta_deg, abs=1e-9)
    assert axes.azimuth_deg == pytest.approx(azimuth_deg, abs=1e-9)
    assert axes.sigma_major_m == pytest.approx(200)
    assert axes.sigma_minor_m == pytest.approx(50)


@pytest.mark.parametrize("en", [0.0, -0.0, -5e-324])
def test_northward_axis_has_theta_plus_90(en):
    """A north-pointing major axis has theta +90 and azimuth 0, even if the off-diagonal term is -0.0 or denormal."""
    axes = principal_axes(((1.0, en), (en, 4.0)))
    assert axes.theta_deg == 90.0
    assert axes.azimuth_deg == 0.0


@pytest.mark.parametrize("variance", [1e-300, 0.1, 3.0, 1e300])
def test_circle_has_azimuth_zero_and_equal_axes(variance):
    """An exactly circular covariance gives azimuth 0 and two equal axes at any scale."""
    axes = principal_axes(((variance, 0.0), (0.0, variance)))
    assert axes.azimuth_deg == 0.0
    assert axes.theta_deg == 90.0
    assert axes.sigma_major_m == axes.sigma_minor_m == pytest.approx(math.sqrt(variance))


@pytest.mark.parametrize("theta_deg", [0, 20, 45, 90, -70])
def test_minor_axis_of_a_very_thin_ellipse_is_accurate(theta_deg):
    """With axes of 1 km and 1 mm, the minor axis is accurate despite cancellation in the determinant."""
    axes = principal_axes(covariance(1e3, 1e-3, theta_deg))
    assert axes.sigma_minor_m == pytest.approx(1e-3, rel=1e-3)
    assert axes.sigma_major_m == pytest.approx(1e3, rel=1e-12)


@pytest.mark.parametrize("variances", [(1e10, 1e-8), (1e-8, 1e10)])
def test_axes_of_a_diagonal_covariance_are_exact(variances):
    """The axes of a diagonal covariance are the square roots of its variances, however much these differ."""
    axes = principal_axes(np.diag(variances).tolist())
    assert axes.sigma_minor_m == pytest.approx(1e-4, rel=1e-15)
    assert axes.sigma_major_m == pytest.approx(1e5, rel=1e-15)


@given(
    major=st.floats(1e-3, 1e6), ratio=st.floats(1e-3, 1), theta_deg=st.floats(-90, 90), exponent=st.integers(-200, 200)
)
def test_axes_are_the_square_roots_of_the_eigenvalues(major, ratio, theta_deg, exponent):
    """The axes agree with `numpy.linalg.eigvalsh` at any scale of the variances."""
    matrix = covariance(major, major * ratio, theta_deg)
    eigenvalues = np.linalg.eigvalsh(matrix)
    axes = principal_axes(np.ldexp(matrix, 2 * exponent))
    scale = math.ldexp(1, exponent)
    assert axes.sigma_major_m == pytest.approx(math.sqrt(eigenvalues[1]) * scale, rel=1e-12)
    assert axes.sigma_minor_m == pytest.approx(math.sqrt(eigenvalues[0]) * scale, rel=1e-7)
    assert axes.sigma_minor_m <= axes.sigma_major_m


@given(major=st.floats(1, 1e6), ratio=st.floats(1e-3, 0.99), theta_deg=st.floats(-90, 90))
def test_major_axis_points_along_the_largest_variance(major, ratio, theta_deg):
    """The variance is largest along the azimuth, and azimuth and theta describe the same direction."""
    matrix = covariance(major, major * ratio, theta_deg)
    axes = principal_axes(matrix)
    azimuth = np.radians(axes.azimuth_deg)
    direction = np.array([np.sin(azimuth), np.cos(azimuth)])
    assert direction @ matrix @ direction == pytest.approx(major**2, rel=1e-9)
    assert 0 <= axes.azimuth_deg < 180
    assert -90 < axes.theta_deg <= 90
    assert (axes.azimuth_deg + axes.theta_deg) % 180 == pytest.approx(90, abs=1e-9)


def test_positive_definite_covariances_pass():
    """Ordinary, elongated and extremely scaled covariances count as positive definite."""
    batch = [covariance(10, 3, 12), covariance(1e3, 1e-3, 0), covariance(1e3, 1e-3, 33), np.eye(2) * 1e-300]
    assert all(map(is_positive_definite, batch))


@pytest.mark.parametrize(
    "matrix",
    [
        [[1, 2], [2, 1]],
        [[2, 2], [2, 2]],
        [[0, 0], [0, 1]],
        [[0, 0], [0, 0]],
        [[-1, 0], [0, -1]],
        [[1, 0], [0.1, 1]],
        [[math.nan, 0], [0, 1]],
        [[1, 0], [0, math.inf]],
        [[1, math.nan], [math.nan, 1]],
    ],
)
def test_invalid_covariances_are_not_positive_definite(matrix):
    """Indefinite, singular, negative, asymmetric and non-finite matrices are detected."""
    assert not is_positive_definite(matrix)


@given(st.floats(1e-3, 1e3), st.floats(1e-3, 1e3))
def test_rank_one_covariance_is_not_positive_definite(east, north):
    """The outer product of a vector with itself is singular, however its elements are rounded."""
    assert not is_positive_definite(np.outer([east, north], [east, north]).tolist())


def test_ellipse_axes_are_scaled_for_each_confidence_level():
    """Ellipses are returned in the order requested, with the 1-sigma axes multiplied by the chi-square scale."""
    wide, narrow = error_ellipses(principal_axes(covariance(100, 20, -30)), [0.95, 0.9])
    assert (wide.confidence, narrow.confidence) == (0.95, 0.9)
    [small] = error_ellipses(principal_axes(covariance(10, 5, 30)), [0.95])
    assert small.semi_major_m == pytest.approx(24.477, abs=1e-3)
    assert narrow.semi_minor_m == pytest.approx(42.919, abs=1e-3)
    assert narrow.azimuth_deg == pytest.approx(120)


@given(st.floats(), st.floats(), st.floats())
@example(5e-324, 0.0, 5e-324)
def test_principal_axes_never_raises_for_a_positive_definite_matrix(ee, en, nn):
    """`principal_axes` returns valid axes for any matrix that is accepted as positive definite.

    This needs testing because Python float arithmetic raises exceptions in cases where NumPy only warns.
    """
    matrix = ((ee, en), (en, nn))
    if is_positive_definite(matrix):
        assert principal_axes(matrix).sigma_major_m > 0


def test_area_is_pi_times_the_product_of_the_semi_axes():
    """An ellipse with semi-axes of 2 m and 0.5 m has an area of π m²."""
    assert ErrorEllipse(2.0, 0.5, 0.0, 0.9).area_m2 == pytest.approx(math.pi)

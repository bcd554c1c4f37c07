import math

import numpy as np
import pytest

from heimdall.locating.confidence import CONFIDENCE_RADIUS_M, default_confidence


@pytest.mark.parametrize("ratio", [1, 2, 10, 1e4])
def test_it_is_the_share_of_drawn_errors_within_the_radius(ratio):
    """For circles and thin ellipses, from far smaller to far larger than the radius."""
    major, minor = np.random.default_rng(0).standard_normal((2, 200_000))
    distances = np.hypot(major, minor / ratio)
    for sigma_m in np.geomspace(100, 1e6, 25).tolist():
        share = np.mean(sigma_m * distances <= CONFIDENCE_RADIUS_M)
        assert default_confidence(sigma_m, sigma_m / ratio) == pytest.approx(share, abs=0.005)


def test_it_stays_between_0_and_1():
    """For the smallest and the largest covariance that a fix may have; one sigma of a circle holds 39.35 %."""
    assert (default_confidence(1.5e-154, 1.5e-154), default_confidence(2e7, 2e7)) == (1.0, 0.0)
    assert math.copysign(1, default_confidence(2e7, 2e7)) == 1
    assert default_confidence(1000, 1000) == 0.3935

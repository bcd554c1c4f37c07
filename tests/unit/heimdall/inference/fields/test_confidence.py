import math

import numpy as np
import pytest

from heimdall.inference.fields.confidence import CONFIDENCE_RADIUS_M, default_confidence


@pytest.mark.parametrize("ratio", [1, 2, 10, 1e4])
def test_default_confidence_is_the_probability_that_the_position_error_is_below_a_given_radius(ratio):
    """The confidence matches a Monte Carlo estimate for circular and thin ellipses of all sizes."""
    major, minor = np.random.default_rng(0).standard_normal((2, 200_000))
    distances = np.hypot(major, minor / ratio)
    for sigma_m in np.geomspace(100, 1e6, 25).tolist():
        share = np.mean(sigma_m * distances <= CONFIDENCE_RADIUS_M)
        assert default_confidence(sigma_m, sigma_m / ratio) == pytest.approx(share, abs=0.005)


def test_default_confidence_stays_between_0_and_1():
    """The confidence is exactly 0 or 1 for extreme covariances.

    It is the probability of an error within a given radius, so a sigma equal to that radius gives 1 - exp(-1/2) =
    0.3935.
    """
    assert (default_confidence(1.5e-154, 1.5e-154), default_confidence(2e7, 2e7)) == (1.0, 0.0)
    assert math.copysign(1, default_confidence(2e7, 2e7)) == 1
    assert default_confidence(1000, 1000) == 0.3935

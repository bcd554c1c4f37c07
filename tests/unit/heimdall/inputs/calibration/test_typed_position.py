"""The digits of a reference's position decide how much uncertainty a calibration gets."""

import pytest

from heimdall import receiver
from heimdall.inputs.calibration.position import biases, typed_step_m
from heimdall.inputs.text.quantities import parse_place

RECEIVERS = [receiver(f"rx{n}", latitude=45 + n / 37, longitude=7.7 + n % 2 / 13, altitude_m=300) for n in range(8)]


@pytest.mark.parametrize(("typed", "sigma_m"), [("45.04,7.74", 642), ("45.040,7.740", 64), ("45.04000,7.74000", 0)])
def test_typed_zeros_count_as_digits(typed, sigma_m):
    """Eight receivers need twice the sigma of the rounding, because they share its error."""
    place = parse_place(f"{typed},300", "--at")
    found = biases(place, typed_step_m(typed, place), RECEIVERS, 15.0)
    assert sum(bias.sigma_m for bias in found) == pytest.approx(sigma_m, rel=0.01)

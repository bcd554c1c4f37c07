"""Tests of telling the ticks of a sample clock from timestamps that only look like them."""

from decimal import Decimal

import numpy as np
import pytest

from heimdall.inputs.timestamps.counters import Counter
from heimdall.inputs.timestamps.resolution import resolution_of
from tests.support import stamps


def added_sigma_ns(times_ns, sigma_ns):
    """Return the sigma that is added to a receiver with these timestamps."""
    listed = {gateway.id: dict(gateway) | {"time_sigma_ns": sigma_ns} for gateway in stamps.GATEWAYS}
    sample = [{"g1": Decimal(f"{time_ns:.3f}")} for time_ns in times_ns]
    return resolution_of(sample, Counter("arrival_ns", 1, None), listed, "log").sigma_ns.get("g1", 0.0)


@pytest.mark.parametrize("lost", [0, 15])
def test_periodic_beacon_with_a_drifting_clock_is_no_sample_clock(lost):
    """Its timestamps advance by equal steps, which some sample rate always fits."""
    rng = np.random.default_rng(0)
    for drift in rng.uniform(-20e-6, 20e-6, 10):
        packets = np.sort(rng.choice(60, 60 - lost, replace=False))
        assert not added_sigma_ns(1e9 + packets * 150e6 * (1 + drift) + rng.normal(0, 0.15, len(packets)), 0.15)


@pytest.mark.parametrize(("sigma_ns", "added_ns"), [(10, 24.06), (50, 0)])
def test_sample_period_is_added_only_to_a_sigma_that_cannot_include_it(sigma_ns, added_ns):
    """Otherwise the job stays as earlier releases sent it, so that its retry finds the stored outcome."""
    ticks = np.random.default_rng(0).integers(10**6, 10**7, 30).cumsum()
    assert added_sigma_ns(np.rint(ticks * 1e3 / 12), sigma_ns) == pytest.approx(added_ns, abs=0.01)

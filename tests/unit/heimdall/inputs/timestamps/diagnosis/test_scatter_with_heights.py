"""Tests that the timestamp sigma is estimated correctly when the transmitter's height is also fitted."""

import numpy as np
import pytest

from heimdall.inputs.timestamps.diagnosis.residuals import Residuals
from heimdall.inputs.timestamps.diagnosis.scatter import Scatter
from heimdall.wire.transmitter import Transmitter
from tests.support.networks import Layout, builtin


@pytest.mark.parametrize(("true_ns", "contradicted"), [(100, False), (250, True)])
def test_time_sigma_estimate_is_unbiased_when_the_height_has_a_prior(true_ns, contradicted):
    """The timestamp sigma is estimated correctly when the transmitter's height is fitted with a prior.

    Because of the prior, fitting the height uses up less than one degree of freedom. The estimate allows for this, so
    that good timestamps are not flagged.
    """
    rng, scatter = np.random.default_rng(5), Scatter()
    layouts = [Layout.random(rng, 5, 80e3) for _ in range(300)]
    lengths_m = [layout.straight_m(8e3 + rng.normal(0, 200)) + rng.normal(0, 0.3 * true_ns, 5) for layout in layouts]
    jobs = [
        layout.arrivals(m, transmitter=Transmitter(height_m=8e3)) for layout, m in zip(layouts, lengths_m, strict=True)
    ]
    for job, result in zip(jobs, builtin().locate_many(jobs), strict=True):
        scatter.add(Residuals.of(job, result.model_dump(mode="json")))
    found = next(iter(scatter.contradictions()), None)
    assert (found is not None) == contradicted
    assert found is None or found.time_sigma_ns == pytest.approx(true_ns, rel=0.12)

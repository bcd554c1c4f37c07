"""The stamps' sigma is learnt rightly also where the height is fitted."""

import numpy as np
import pytest

from heimdall.stamps.scatter import Scatter
from heimdall.wire.transmitter import Transmitter
from tests.support.networks import Layout, builtin


@pytest.mark.parametrize(("true_ns", "contradicted"), [(100, False), (250, True)])
def test_a_height_with_the_default_sigma_takes_no_whole_degree_of_freedom(true_ns, contradicted):
    """Aircraft that state their height, and no sigma for it, must not make good stamps look bad."""
    rng, scatter = np.random.default_rng(5), Scatter()
    layouts = [Layout.random(rng, 5, 80e3) for _ in range(300)]
    lengths_m = [one.straight_m(8e3 + rng.normal(0, 200)) + rng.normal(0, 0.3 * true_ns, 5) for one in layouts]
    jobs = [one.arrivals(m, transmitter=Transmitter(height_m=8e3)) for one, m in zip(layouts, lengths_m, strict=True)]
    for job, result in zip(jobs, builtin().locate_many(jobs), strict=True):
        scatter.add(job, result)
    found = scatter.contradiction()
    assert (found is not None) == contradicted
    assert found is None or found.time_sigma_ns == pytest.approx(true_ns, rel=0.12)

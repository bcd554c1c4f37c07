"""What a lane concludes from the runs that it has timed."""

import pytest

from worker.batch.scheduling.cost_model import CostModel, RunCost


def after(*runs):
    """Return the model after these runs, each given as jobs and seconds."""
    cost = CostModel()
    for run in runs:
        cost.observe(RunCost(*run))
    return cost


@pytest.mark.parametrize(("fixed_s", "each_s"), [(0.0, 0.1), (0.3, 0.002), (0.05, 0.01)])
def test_runs_of_different_sizes_give_both_costs(fixed_s, each_s):
    """The line also holds beyond the sizes that were seen."""
    cost = after(*[(jobs, fixed_s + jobs * each_s) for jobs in (1, 4, 2, 8)])
    assert cost.seconds(64, batches=2) == pytest.approx(2 * fixed_s + 64 * each_s)


@pytest.mark.parametrize("stalled", [(1, 3.0), (3, 3.0), (8, 3.0)])
def test_two_stalls_change_nothing(stalled):
    """They pass neither for a fixed cost nor for a slower model."""
    cost = after(*[(jobs, 0.1 * jobs) for jobs in (1, 3, 8, 8, 8)], stalled, stalled)
    assert (cost.seconds(0), cost.seconds(10)) == pytest.approx((0.0, 1.0), abs=0.01)


def test_known_cost_per_job_keeps_the_first_burst_from_forming_a_long_batch():
    """Without it, a lone job's time must count as a fixed cost."""
    assert after((1, 0.2, 0.2)).jobs_within(0.6) == 3
    assert after((1, 0.2)).jobs_within(0.6) > 32


def test_runs_of_one_size_call_for_another_size():
    """Otherwise, a wrong fixed cost would confirm itself for as long as the load lasts."""
    cost = after((1, 8.0), *[(32, 8.0)] * 3)
    assert cost.lacks_varied_sizes([32])
    assert not cost.lacks_varied_sizes([32, 16])
    cost.observe(RunCost(16, 4.0))
    assert cost.seconds(1) == pytest.approx(0.25)

"""What must hold in every mix."""

import math
from dataclasses import replace

from tests.simulation.fleet import simulate
from tests.simulation.mix import FAULTS_END_S, RECOVERED_S

_CONTROL_BEGINS_S = RECOVERED_S - 15.0
_WORKER_FAULTS = {"stalls", "slow replies", "rejecting"}


def violations(mix):
    """Simulate a mix, and describe each property that it breaks."""
    outcome = simulate(mix)
    if unsettled := [job for job in outcome.jobs if (len(job.replies), job.acks) != (1, 1)]:
        return [f"{len(unsettled)} jobs were not answered and acknowledged exactly once"]
    found = [_unfairness(mix, outcome), _imbalance(mix, outcome.jobs)]
    if mix.faults:
        found.append(_after_effects(mix, outcome.jobs, simulate(replace(mix, faults=()), _CONTROL_BEGINS_S).jobs))
    return list(filter(None, found))


def _unfairness(mix, outcome):
    """Once a worker holds a modest caller's job, that job waits for two batches at most, and then runs in a third.

    Callers cannot take turns in the broker's queue, and no worker makes up for its own fault.
    """
    jobs = [job for job in outcome.jobs if job.caller == "modest" and job.delivered < job.sent + job.timeout / 2]
    if _WORKER_FAULTS.intersection(mix.faults):
        jobs = [job for job in jobs if job.worker is not outcome.faulty or job.sent > FAULTS_END_S + 5]
    held_s = _quantile([job.waited - (job.delivered - job.sent) for job in jobs], 0.8)
    limit_s = 4 * mix.batch_s * (2 if "bulk" in mix.faults else 1)  # Bulk work takes half of the core.
    return held_s > limit_s and f"a fifth of the modest caller's jobs took over {held_s:.2f} s; {limit_s:.2f} s may be"


def _imbalance(mix, jobs):
    """Below the fleet's capacity, nearly no call times out, however unequal its machines and jobs are."""
    waits_s = _recovered(jobs, {"steady", "modest"})
    share = waits_s.count(math.inf) / len(waits_s)
    return share > 0.03 and f"{share:.0%} of the calls failed at {mix.load:.0%} load"


def _after_effects(mix, jobs, control):
    """30 s after the last fault, calls take as long as the same calls in a run without faults, give or take a batch."""
    with_s, without_s = (_quantile(_recovered(each, {"steady", "modest"}), 0.5) for each in (jobs, control))
    limit_s = 1.25 * without_s + mix.batch_s * (1.0 if mix.is_greedy else 0.25)
    return with_s > limit_s and f"after the faults, the median call took {with_s:.2f} s instead of {without_s:.2f} s"


def _recovered(jobs, callers):
    return [job.waited for job in jobs if job.caller in callers and job.sent > RECOVERED_S]


def _quantile(values, share):
    return sorted(values)[int(share * len(values))]

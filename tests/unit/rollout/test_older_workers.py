"""Tests of judging a version whose workers all run 0.7.0."""

from types import SimpleNamespace

import pytest

from heimdall.wire.control import CommandReply, VersionFigures
from tests.support.verdicts import Area, observations, trial_of
from worker.commands.ctl.evidence import FleetFigures
from worker.rollout.checklist import verdict_of
from worker.telemetry.performance import binned


def figures(comparison=None, latency_s=0.05, error_m=30.0, rescued=0):
    """Return one process's figures of a version, with 60 beacon fixes."""
    return VersionFigures(
        jobs=20,
        errors=0,
        rescued=rescued,
        samples=20,
        latencies_s=binned([latency_s] * 20),
        truth_fixes=60,
        truth_no_fixes=0,
        truth_errors_m=binned([error_m] * 60),
        truth_covered=57,
        comparison=comparison,
    )


@pytest.mark.parametrize(
    ("workers", "candidate", "changes", "verdict"),
    [
        (2, "equal", {}, "pass"),
        (1, "equal", {}, "too little evidence"),
        (2, "far better", {}, "too little evidence"),
        (2, "swapped", {}, "fail"),
        (2, "swapped", {"error_m": 1.0}, "fail"),
        (2, "equal", {"error_m": 90.0}, "fail"),
        (2, "equal", {"latency_s": 2.0}, "fail"),
        (2, "equal", {"rescued": 1}, "fail"),
    ],
)
def test_figures_of_older_workers_add_up_to_a_verdict(workers, candidate, changes, verdict):
    """`judge && promote` keeps working if the command is upgraded before the workers."""
    replies = {}
    for seed in range(workers):
        comparison = trial_of(observations(Area(shared=0.9), candidate, seed, 150)).figures("1", 150, 0)
        own = {"1": figures(), "2": figures(comparison.model_copy(update={"trial": None}), **changes)}
        replies[f"w{seed}"] = CommandReply.model_construct(figures=own, serving=[])
    fleet = FleetFigures(replies, [])
    assert verdict_of(fleet.judge(SimpleNamespace(version="2", tags={}), "1")) == verdict
    assert len(fleet.without_trials("2")) == workers

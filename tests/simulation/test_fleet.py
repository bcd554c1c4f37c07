"""Features that meet, in a few mixes. `python -m tests.simulation` checks any number of them."""

import asyncio

import pytest

from tests.simulation.mix import FAULTS, Mix
from tests.simulation.properties import violations
from worker.amqp.prefetch import Tier
from worker.batch.threads import all_of

SEEDS = (3, 5, 7, 10)
WITH_A_CANARY = Mix(speeds=(1.0,), is_warm_up_quick=True, canary_weight=30.0, load=0.1, is_greedy=True)
UNEQUAL_MACHINES = Mix(speeds=(1.0, 0.25, 0.25), load=0.8)


@pytest.mark.parametrize("mix", [*map(Mix.draw, SEEDS), WITH_A_CANARY, UNEQUAL_MACHINES], ids=lambda mix: mix.seed)
def test_properties_hold(mix):
    """Every job is settled once, a modest caller is served, the load is balanced, and faults leave no trace."""
    assert violations(mix) == []


def test_seeds_cover_every_fault():
    """Otherwise, only the long run would meet it."""
    assert {fault for seed in SEEDS for fault in Mix.draw(seed).faults} == set(FAULTS)
    assert {Mix.draw(seed).window_s is None for seed in SEEDS} == {False, True}


@pytest.mark.slow
def test_simulation_notices_a_canary_that_is_timed_with_the_whole_batch(monkeypatch):
    """Its batches then move to the background, so nothing limits the work that a modest caller must wait for."""

    async def timing_everything(pipeline, other_steps, of_canary, context):
        usual_s = 2 * context.rollout.primary.model.session.full_batch_s * len(context.job_ids) / 32
        timer = asyncio.get_running_loop().call_later(0.05 + usual_s, context.progress.give_way)
        await all_of([*other_steps, *(pipeline._finish(group, context) for group in of_canary)])
        timer.cancel()

    monkeypatch.setattr("worker.batch.pipeline.Pipeline._finish_beside", timing_everything)
    assert "modest caller" in " ".join(violations(WITH_A_CANARY))


@pytest.mark.slow
def test_simulation_notices_jobs_that_are_dealt_in_turn(monkeypatch):
    """The slow machines then get more than they can compute."""
    monkeypatch.setattr("worker.amqp.session.tiers", lambda prefetch_count, _most: [Tier(0, prefetch_count)])
    assert "calls failed at 80% load" in " ".join(violations(UNEQUAL_MACHINES))

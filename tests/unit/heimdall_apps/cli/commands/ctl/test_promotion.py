"""Tests of promotion, in which workers validate a version first and a failed switch is reverted."""

import asyncio
import random
import threading
from dataclasses import replace
from functools import partial

import pytest
import structlog

from heimdall.errors import HeimdallError, ModelRejected
from heimdall_apps.cli.commands.ctl.cli import exit_code
from heimdall_apps.cli.commands.ctl.execution import carry_out, promote
from heimdall_apps.cli.commands.ctl.order import Order
from heimdall_apps.cli.commands.ctl.status import OrderStatus
from tests.support.rollouts import NAME, Killed, Site, Worker
from worker.rollout.plan import FAILED_TAG, PREVIOUS_TAG, PRODUCTION
from worker.runtime.errors import Unavailable

OPERATIONS = 8


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch):
    """Disable logging, and run blocking calls without threads, as the registry is in memory."""

    async def at_once(call, *arguments, **options):
        return call(*arguments, **options)

    monkeypatch.setattr(asyncio, "to_thread", at_once)
    monkeypatch.setattr(asyncio.BaseEventLoop, "run_in_executor", lambda _, __, *call: at_once(*call))
    config = structlog.get_config()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    yield
    structlog.configure(**config)


async def a_site(workers: int = 2) -> Site:
    """Return a simulated deployment whose workers serve version 1 as production."""
    site = Site()
    site.mlflow.aliases[PRODUCTION] = site.register(bad=False)
    for _ in range(workers):
        await site.start()
    return site


async def promoted(site: Site, version: str, **steps) -> OrderStatus:
    """Run `heimdall ctl promote`, with some steps of the promotion replaced."""
    promotion = replace(site.rollouts().promotion(version), **steps)
    order = Order(f"promote {version}", "reload", NAME, promotion=promotion)
    return await promote(site, order, 1.0)  # type: ignore[arg-type]


async def rolled_back(site: Site) -> OrderStatus:
    """Run `heimdall ctl rollback`."""
    order = Order("rollback", "reload", NAME, promotion=site.rollouts().rollback_by("alice"))
    return await promote(site, order, 1.0)  # type: ignore[arg-type]


async def test_version_that_fails_validation_is_not_promoted():
    """If a model version fails validation, the registry is unchanged and each worker reports the reason."""
    site = await a_site()
    before = dict(site.mlflow.tags["1"])
    status = await promoted(site, site.register(bad=True))
    assert status.complaints == dict.fromkeys(("w0", "w1"), "version 2 is bad")
    assert exit_code(status) == 1
    assert site.mlflow.aliases == {PRODUCTION: "1"}
    assert site.mlflow.tags["1"] == before
    assert (await site.start()).serving == {PRODUCTION: "1"}


async def test_wrong_model_name_reports_the_model_that_workers_serve():
    """Workers of a different model get no command, and the error says which model they serve."""
    site = await a_site()
    status = await carry_out(site, Order("info", "info", "typo"), 1.0)  # type: ignore[arg-type]
    assert (status.called, status.other_models, exit_code(status)) == ({}, {NAME}, 3)
    assert status.silence == f"every worker serves the model {NAME}, not typo: give the right model with --name"


async def test_validation_failure_on_one_worker_blocks_the_promotion():
    """A model version is not promoted if one worker fails to validate it.

    The validation results of the other workers are still shown.
    """
    site = await a_site()
    site.workers[1].moods = 1
    status = await promoted(site, site.register(bad=False))
    assert status.complaints == {"w1": "this worker is out of memory"}
    assert status.proofs["w0"].ok
    assert site.mlflow.aliases == {PRODUCTION: "1"}


async def test_promotion_is_reverted_if_a_worker_fails_to_switch(monkeypatch):
    """If a worker cannot serve the validated version, the registry and all workers return to the old one."""
    site = await a_site()
    version, worker = site.register(bad=False), site.workers[1]
    ready = worker.swapper.prove

    async def proves_once(wanted):
        answer = await ready(wanted)
        worker.swapper._source.release()
        worker.moods = 1
        return answer

    monkeypatch.setattr(worker.swapper, "prove", proves_once)
    status = await promoted(site, version)
    assert (exit_code(status), site.mlflow.aliases) == (1, {PRODUCTION: "1"})
    assert status.reverted is not None
    assert "production is version 1 again" in status.reverted.messages
    assert [member.serving for member in site.workers] == 2 * [{PRODUCTION: "1"}]
    assert PREVIOUS_TAG not in site.mlflow.tags[version]


async def test_promotion_loads_the_model_once_per_worker():
    """Each worker loads a promoted model only once, and serves the copy that it validated."""
    site = await a_site()
    version, loads = site.register(bad=False), []

    def record_load(load, *wanted):
        loads.append(wanted)
        return load(*wanted)

    for worker in site.workers:
        load = worker.swapper._source._load
        worker.swapper._source._load = partial(record_load, load)
    assert (await promoted(site, version)).agreed
    assert len(loads) == len(site.workers)


async def test_new_version_cannot_be_promoted_without_workers():
    """Promoting a new version needs a worker to validate it, but a rollback does not."""
    site = await a_site()
    assert (await promoted(site, site.register(bad=False))).agreed
    site.workers.clear()
    with pytest.raises(Unavailable, match="no worker answers"):
        await promoted(site, site.register(bad=False))
    assert site.mlflow.aliases == {PRODUCTION: "2"}
    await rolled_back(site)
    assert site.mlflow.aliases == {PRODUCTION: "1"}
    assert (await site.start()).serving == {PRODUCTION: "1"}


async def test_first_version_can_be_promoted_to_workers_without_a_model():
    """Workers that have no model yet still validate the first version."""
    site = Site()
    version = site.register(bad=False)
    await site.start()
    assert (await promoted(site, version)).agreed
    assert site.mlflow.aliases == {PRODUCTION: "1"}


async def test_rollback_restores_the_served_model_if_no_worker_loaded_the_production_version():
    """If the alias was moved to a version that no worker loaded, rollback restores the version they serve."""
    site = await a_site()
    assert (await promoted(site, site.register(bad=False))).agreed
    site.mlflow.aliases[PRODUCTION] = site.register(bad=True)
    for worker in site.workers:
        await worker.follow()
    assert (await rolled_back(site)).agreed
    assert site.mlflow.aliases == {PRODUCTION: "2"}
    assert (await rolled_back(site)).agreed
    assert site.mlflow.aliases == {PRODUCTION: "1"}


@pytest.mark.parametrize("command", ["rollback", "promote"])
async def test_command_fails_if_another_operator_changed_the_production_model_first(command):
    """A command fails if another operator has changed the production version in the meantime.

    Without this check, the second of two simultaneous rollbacks would mark the freshly restored version as failed.
    """
    site = await a_site()
    assert (await promoted(site, site.register(bad=False))).agreed
    rollouts, new = site.rollouts(), site.register(bad=False)
    late = rollouts.rollback_by("bob") if command == "rollback" else rollouts.promotion(new)
    choice = late.choose("2")
    assert (await rolled_back(site)).agreed
    with pytest.raises(ModelRejected, match="has changed from version 2 to 1"):
        late.commit(choice, "2")
    assert rollouts.parts() == {PRODUCTION: "1"}


async def test_undo_keeps_changes_made_by_others():
    """Undoing a promotion preserves a rollback and failure tags that were written in the meantime."""
    site = await a_site()
    assert (await promoted(site, site.register(bad=False))).agreed
    alice = site.rollouts()
    alice.promote(alice.chosen(site.register(bad=False)), "2")
    bob = site.rollouts()
    bob.rollback("bob", bob.rollback_choice("1"))
    bob.mark_failed("2", "fails on every job")
    assert "production stays version 1, because somebody else has changed it" in alice.undo().messages
    assert site.mlflow.aliases == {PRODUCTION: "1"}
    assert [FAILED_TAG in site.mlflow.tags[version] for version in "123"] == [False, True, True]


def goes_away(*_):
    """Raise `Unavailable` to simulate a registry outage."""
    raise Unavailable("the registry does not answer")


async def test_promotion_succeeds_even_if_the_version_history_cannot_be_updated():
    """A promotion succeeds even if the new version cannot be marked as served in the registry.

    A warning tells the operator how to add the mark.
    """
    site = await a_site()
    status = await promoted(site, site.register(bad=False), served=goes_away)
    assert (exit_code(status), site.mlflow.aliases) == (0, {PRODUCTION: "2"})
    assert "`heimdall ctl promote 2`" in status.change.messages[-1]


async def test_error_names_the_version_to_restore_if_a_promotion_cannot_be_reverted():
    """If a promotion cannot be reverted, the error tells the operator which version to restore."""
    site = await a_site()
    site.workers.pop()
    site.dies_at = "reload"
    with pytest.raises(Unavailable, match="is in production; before this command, it was version 1"):
        await promoted(site, site.register(bad=False), undo=goes_away)


async def test_an_interrupted_promotion_is_undone(monkeypatch):
    """Cancelling during the registry write restores the alias, and workers discard the prepared version."""
    monkeypatch.undo()  # What runs in a thread cannot be cancelled.
    site = await a_site()
    promotion, seen = site.rollouts().promotion(site.register(bad=False)), []
    begun, goes_on = threading.Event(), threading.Event()

    def commit(*choice):
        begun.set()
        goes_on.wait(60)
        return promotion.commit(*choice)

    order = Order("promote 2", "reload", NAME, promotion=replace(promotion, commit=commit))
    promoting = asyncio.create_task(promote(site, order, 1.0, seen.append))
    await asyncio.to_thread(begun.wait, 60)
    promoting.cancel()
    await asyncio.sleep(0.1)
    goes_on.set()
    with pytest.raises(asyncio.CancelledError):
        await promoting
    assert site.mlflow.aliases == {PRODUCTION: "1"}
    assert "production is version 1 again" in seen[-1].reverted.messages
    assert [worker.swapper._source._prepared for worker in site.workers] == [None, None]


async def tries_a_canary(site: Site, rng: random.Random) -> bool:
    """Start or end a canary at random, and return whether the command succeeded."""
    rollouts, version = site.rollouts(), rng.choice(list(site.mlflow.tags))
    change = rng.choice((lambda: rollouts.canary(version, 10), lambda: rollouts.end("canary")))
    return await succeeded(carry_out(site, Order("canary", "reload", NAME, change=change), 1.0))


async def changes_production(site: Site, rng: random.Random) -> bool:
    """Promote or roll back at random, and return whether the command succeeded."""
    back = rng.random() < 0.3
    return await succeeded(rolled_back(site) if back else promoted(site, rng.choice(list(site.mlflow.tags))))


async def is_killed(site: Site, rng: random.Random) -> bool:
    """Run `changes_production`, but kill the command after a random number of registry writes."""
    site.mlflow.writes_left = rng.randrange(5)
    try:
        return await changes_production(site, rng)
    finally:
        site.mlflow.writes_left = None


async def changes_otherwise(site: Site, rng: random.Random) -> bool:
    """Randomly register a version, replace a worker, or make a worker fail its next few model loads."""
    match rng.randrange(3):
        case 0:
            site.register(bad=rng.random() < 0.4)
        case 1:
            site.workers = site.workers[1:]
            while len(site.workers) < 2:
                await site.start()
        case 2 if site.workers:
            rng.choice(site.workers).moods = rng.randrange(1, 4)
    return True


EVENTS = (changes_production, changes_production, changes_production, changes_otherwise, tries_a_canary, is_killed)


async def succeeded(command) -> bool:
    """Await a command, and return whether its exit code would be 0."""
    try:
        return not exit_code(await command)
    except HeimdallError:
        return False


@pytest.mark.parametrize("sequences", [200, pytest.param(2000, marks=pytest.mark.slow)])
async def test_new_worker_has_a_model_after_any_sequence_of_operations(sequences):
    """A newly started worker always finds a usable model, even in the middle of a command.

    The test runs random registrations, promotions, rollbacks and canaries, and kills workers and commands part way. It
    starts a worker on a fresh machine after every registry write.

    The production alias must point to a version that some worker has served, unless the command failed and left the
    alias unchanged. Every rollback target must also have been served. A killed command cannot revert its changes, so
    the version that it leaves in production only needs to be valid.
    """
    changed = failed = killed_half_way = in_the_middle = 0
    for seed in range(sequences):
        rng = random.Random(seed)
        site = await a_site()
        for _ in range(3):
            site.register(bad=rng.random() < 0.3)
        excused: set[str] = set()
        for _ in range(OPERATIONS):
            before, ok, killed = site.mlflow.aliases[PRODUCTION], False, False
            site.dies_at = rng.choice((*6 * (None,), "ping", "prove", "reload"))
            try:
                ok = await rng.choice(EVENTS)(site, rng)
            except Killed:
                killed = True
            site.dies_at = None
            now = site.mlflow.aliases[PRODUCTION]
            excused |= {now} if killed else set()
            assert now in site.served | excused or (not ok and now == before), (seed, now)
            assert now not in site.bad, (seed, now)
            back = {tags[PREVIOUS_TAG] for tags in site.mlflow.tags.values() if PREVIOUS_TAG in tags}
            assert back <= site.served, (seed, back)
            for registry in (*site.mlflow.between, site.mlflow):  # In the middle of a command, and after it.
                assert PRODUCTION in await site.newcomer(registry), seed
            in_the_middle += len(site.mlflow.between)
            site.mlflow.between.clear()
            changed, failed, killed_half_way = changed + (now != before), failed + (not ok), killed_half_way + killed
    tried = min(changed, failed, killed_half_way, in_the_middle)
    assert tried > sequences / 5, "the sequences try what they should"


async def test_unknown_model_alias_reported_by_a_newer_worker_is_ignored(monkeypatch):
    """An alias that this release does not know cannot be checked, so it is not treated as a mismatch."""
    site = await a_site()
    serving = Worker.serving.fget
    monkeypatch.setattr(Worker, "serving", property(lambda worker: serving(worker) | {"mirror": "9"}))
    assert (await promoted(site, site.register(bad=False))).agreed

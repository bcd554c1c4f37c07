"""Workers test a version before it goes to production, and it is reverted if they do not serve it."""

import asyncio
import random
import threading
from dataclasses import replace

import pytest
import structlog

from heimdall.errors import HeimdallError, ModelRejected
from tests.support.rollouts import NAME, Killed, Site, Worker
from worker.commands.ctl.cli import exit_code
from worker.commands.ctl.execution import carry_out, promote
from worker.commands.ctl.order import Order
from worker.commands.ctl.status import OrderStatus
from worker.errors import Unavailable
from worker.rollout.plan import FAILED_TAG, PREVIOUS_TAG, PRODUCTION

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
    """Version 1 is in production and is served."""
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


async def test_a_version_that_cannot_serve_is_never_named():
    """The registry is unchanged, and each worker gives its reason."""
    site = await a_site()
    before = dict(site.mlflow.tags["1"])
    status = await promoted(site, site.register(bad=True))
    assert status.complaints == dict.fromkeys(("w0", "w1"), "version 2 is bad")
    assert exit_code(status) == 1
    assert site.mlflow.aliases == {PRODUCTION: "1"}
    assert site.mlflow.tags["1"] == before
    assert (await site.start()).serving == {PRODUCTION: "1"}


async def test_a_mistyped_model_is_no_silence():
    """Workers of another model are not commanded, and their model is named."""
    site = await a_site()
    status = await carry_out(site, Order("info", "info", "typo"), 1.0)  # type: ignore[arg-type]
    assert (status.called, status.other_models, exit_code(status)) == ({}, {NAME}, 3)
    assert status.silence == f"every worker serves {NAME}, not typo: correct --name"


async def test_one_worker_that_cannot_is_enough_to_stop_it():
    """The results of the other workers are shown, and nothing changes."""
    site = await a_site()
    site.workers[1].moods = 1
    status = await promoted(site, site.register(bad=False))
    assert status.complaints == {"w1": "this worker is out of memory"}
    assert status.proofs["w0"].ok
    assert site.mlflow.aliases == {PRODUCTION: "1"}


async def test_a_commit_that_fails_is_put_back(monkeypatch):
    """If a worker does not serve the tested version, the registry is restored and all serve the previous one."""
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
    assert [one.serving for one in site.workers] == 2 * [{PRODUCTION: "1"}]
    assert PREVIOUS_TAG not in site.mlflow.tags[version]


async def test_a_promotion_that_is_proven_loads_once():
    """The version loaded for the test is served after the commit."""
    site = await a_site()
    version, loads = site.register(bad=False), []
    for worker in site.workers:
        load = worker.swapper._source._load
        worker.swapper._source._load = lambda *wanted, load=load: loads.append(wanted) or load(*wanted)
    assert (await promoted(site, version)).agreed
    assert len(loads) == len(site.workers)


async def test_nobody_there_to_prove_it():
    """Without workers, only versions that served before can be promoted; a rollback needs no workers."""
    site = await a_site()
    assert (await promoted(site, site.register(bad=False))).agreed
    site.workers.clear()
    with pytest.raises(Unavailable, match="no worker answers"):
        await promoted(site, site.register(bad=False))
    assert site.mlflow.aliases == {PRODUCTION: "2"}
    await rolled_back(site)
    assert site.mlflow.aliases == {PRODUCTION: "1"}
    assert (await site.start()).serving == {PRODUCTION: "1"}


async def test_the_first_version_of_all():
    """Workers without a model test the first version, too."""
    site = Site()
    version = site.register(bad=False)
    await site.start()
    assert (await promoted(site, version)).agreed
    assert site.mlflow.aliases == {PRODUCTION: "1"}


async def test_a_rollback_of_what_the_registry_names_and_nobody_serves():
    """If something else changed production, rollback leads to the version that workers serve."""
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
async def test_a_choice_that_another_operator_has_overtaken(command):
    """It is refused: a second rollback would mark the version as failed to which the first has just returned."""
    site = await a_site()
    assert (await promoted(site, site.register(bad=False))).agreed
    rollouts, new = site.rollouts(), site.register(bad=False)
    late = rollouts.rollback_by("bob") if command == "rollback" else rollouts.promotion(new)
    choice = late.choose("2")
    assert (await rolled_back(site)).agreed
    with pytest.raises(ModelRejected, match="has changed from version 2 to 1"):
        late.commit(choice, "2")
    assert rollouts.parts() == {PRODUCTION: "1"}


async def test_what_others_have_changed_is_not_undone():
    """A promotion that is undone respects a rollback, and what a worker has marked as failed, in the meantime."""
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
    """The registry, from now on."""
    raise Unavailable("the registry does not answer")


async def test_a_version_that_serves_but_cannot_be_recorded():
    """The promotion stands, with a warning that says how to record it."""
    site = await a_site()
    status = await promoted(site, site.register(bad=False), served=goes_away)
    assert (exit_code(status), site.mlflow.aliases) == (0, {PRODUCTION: "2"})
    assert "`heimdall ctl promote 2`" in status.change.messages[-1]


async def test_a_promotion_that_cannot_be_undone():
    """The operator learns which version to return to."""
    site = await a_site()
    site.workers.pop()
    site.dies_at = "reload"
    with pytest.raises(Unavailable, match=f"check the alias {PRODUCTION}, which was 1"):
        await promoted(site, site.register(bad=False), undo=goes_away)


async def test_an_interrupted_promotion_is_undone(monkeypatch):
    """Also if the registry is being changed at that moment. Workers are told, and drop the version they have ready."""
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
    """Start or end a canary; True if that succeeded."""
    rollouts, version = site.rollouts(), rng.choice(list(site.mlflow.tags))
    change = rng.choice((lambda: rollouts.canary(version, 10), lambda: rollouts.end("canary")))
    return await succeeded(carry_out(site, Order("canary", "reload", NAME, change=change), 1.0))


async def changes_production(site: Site, rng: random.Random) -> bool:
    """Promote or roll back; True if that succeeded."""
    back = rng.random() < 0.3
    return await succeeded(rolled_back(site) if back else promoted(site, rng.choice(list(site.mlflow.tags))))


async def is_killed(site: Site, rng: random.Random) -> bool:
    """Promote or roll back, killed after a few writes; True if that succeeded."""
    site.mlflow.writes_left = rng.randrange(5)
    try:
        return await changes_production(site, rng)
    finally:
        site.mlflow.writes_left = None


async def changes_otherwise(site: Site, rng: random.Random) -> bool:
    """Register a version, add a worker, or let one refuse for a while."""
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
    """Whether the command's exit code would be 0."""
    try:
        return not exit_code(await command)
    except HeimdallError:
        return False


@pytest.mark.parametrize("sequences", [200, pytest.param(2000, marks=pytest.mark.slow)])
async def test_whatever_happens_a_worker_that_starts_has_a_model(sequences):
    """Random registrations, promotions, rollbacks and canaries, with workers and commands killed half way.

    A worker may start at any moment: after each write to the registry, of which a command makes several.

    Production names a version that some worker served, or the command failed and left the alias as it was; the way
    back is one that served; and a worker on a new machine has a model, always. A command that was killed could not put
    back what it did: what it named was proven, and is all that is said of it.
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


async def test_a_role_of_a_newer_release_is_no_disagreement(monkeypatch):
    """This release cannot know what the registry names for it."""
    site = await a_site()
    serving = Worker.serving.fget
    monkeypatch.setattr(Worker, "serving", property(lambda worker: serving(worker) | {"mirror": "9"}))
    assert (await promoted(site, site.register(bad=False))).agreed

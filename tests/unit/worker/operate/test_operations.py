import asyncio
from types import SimpleNamespace

import pytest

from heimdall.errors import ModelRejected
from worker.operate import operations
from worker.operate.health import Readiness
from worker.operate.operations import Operations
from worker.runtime.errors import Unavailable


class Session:
    """A fake AMQP session, with or without a consumer."""

    housekeeper = SimpleNamespace(missing=(), trouble="")

    def __init__(self):
        self.idle = asyncio.Event()

    consumer_tags = ("tag",)

    @property
    def is_consuming(self):
        """Whether the session has a consumer."""
        return not self.idle.is_set()


def ready():
    """Return the `Readiness` of a worker that has a model and a working Redis."""
    made = Readiness()
    made.on_serving()
    made.on_store(True)
    return made


class Parts:
    """An `Operations` object together with fakes of the registry, broker and job intake."""

    def __init__(self, jitter=0.0):
        self.readiness = ready()
        self.flow = self.readiness.flow
        self.session = Session()
        self.connected = True
        self.held = asyncio.Event()
        self.synced = []
        self.error = None
        self.paused_by = None
        self.loaded = asyncio.Event()
        self.loaded.set()
        self.letters_kept = asyncio.Event()
        self.letters_kept.set()
        dead_letters = SimpleNamespace(drain=self.letters_kept.wait)
        self.operations = Operations(self.readiness, self, self, self, dead_letters, jitter)

    async def sync(self, expect=None, *, again=True):
        """Wait until no model is loading, and then apply the registry's fleet-wide pause tag."""
        await self.loaded.wait()
        self.synced.append(expect)
        self.readiness.on_registry(self.paused_by)
        if self.error is not None:
            raise self.error
        return "production 7"

    async def drain(self):
        """Wait until the test signals that all jobs in progress have finished."""
        await self.held.wait()


@pytest.fixture
async def parts():
    """Create an `Operations` object with fake dependencies."""
    return Parts()


async def test_consuming_worker_reports_the_state_serving(parts):
    """A consuming worker is "serving", and still counts as started if Redis fails later."""
    assert not parts.readiness.started
    assert parts.operations.consumers == 1
    assert parts.operations.state() == "serving"
    parts.flow.stop("store")
    assert parts.operations.obstacles() == ["Redis does not take writes"]
    assert parts.readiness.started


@pytest.mark.parametrize(
    ("reason", "text"),
    [
        ("model", "no valid model"),
        ("store", "Redis does not take writes"),
        ("draining", "draining"),
        ("paused", "paused by an operator"),
        ("fleet_paused", "the fleet is paused by an operator"),
    ],
)
async def test_every_stop_reason_has_a_readable_description(parts, reason, text):
    """Every reason for which a worker can stop taking jobs has a human-readable description.

    Operators see these descriptions in command replies and at the health endpoints.
    """
    parts.flow.stop(reason)
    assert parts.operations.state() == text
    assert parts.readiness.started == ("paused" in reason), "a worker that starts during a pause completes its start"


async def test_state_lists_all_readiness_blockers(parts):
    """The reported state lists every reason why the worker takes no jobs. A missing broker connection comes last."""
    parts.flow.stop("paused")
    parts.flow.stop("model")
    parts.connected = False
    assert parts.operations.state() == "no valid model; paused by an operator; no connection to RabbitMQ"


@pytest.mark.parametrize("session", [True, False])
async def test_worker_is_not_ready_until_its_consumer_has_started(parts, session):
    """Between connecting and consuming, the state is "about to consume"."""
    if session:
        parts.session.idle.set()
    else:
        parts.session = None
    assert parts.operations.consumers == 0
    assert parts.operations.state() == "about to consume"


async def test_worker_has_not_started_until_it_receives_commands(parts):
    """A script that waits for the startup probe can send a command at once."""
    parts.session.housekeeper = SimpleNamespace(missing=(), trouble="about to listen")
    assert parts.operations.state() == "receives no commands: about to listen"
    assert not parts.readiness.started
    parts.session.housekeeper.trouble = ""
    assert parts.operations.state() == "serving"
    assert parts.readiness.started


async def test_reload_forwards_the_expected_version_and_its_result(parts):
    """The expected version is passed on, and the result or error returned."""
    assert await parts.operations.reload("7") == "production 7"
    assert parts.synced == ["7"]
    parts.error = ModelRejected("golden[0]")
    with pytest.raises(ModelRejected, match="golden"):
        await parts.operations.reload(None)


async def test_reload_is_delayed_by_random_jitter(monkeypatch):
    """A model reload starts after a random delay, up to the configured maximum."""
    slept = []

    async def sleep(seconds):
        slept.append(seconds)

    monkeypatch.setattr(operations.asyncio, "sleep", sleep)
    parts = Parts(jitter=2.0)
    for _ in range(100):
        await parts.operations.reload(None)
    assert all(0 <= seconds <= 2 for seconds in slept)
    assert len(set(slept)) > 90


async def test_single_worker_pause_does_not_use_the_registry(parts):
    """Pausing and resuming one worker changes only its local state."""
    assert await parts.operations.pause(fleet=False) == "paused by an operator"
    assert parts.flow.reasons == ("paused",)
    assert await parts.operations.resume(fleet=False) == "serving"
    assert parts.synced == []


async def test_fleet_pause_follows_the_registry_tag(parts):
    """Fleet-wide pause and resume commands only make the worker reread the registry's pause tag."""
    assert await parts.operations.pause(fleet=True) == "serving"
    parts.paused_by = "alice"
    assert await parts.operations.pause(fleet=True) == "the fleet is paused by an operator"
    assert await parts.operations.resume(fleet=True) == "the fleet is paused by an operator"
    parts.paused_by = None
    assert await parts.operations.resume(fleet=True) == "serving"
    assert len(parts.synced) == 4


@pytest.mark.parametrize("command", ["pause", "drain"])
async def test_fleet_pause_takes_effect_while_a_model_is_loading(parts, monkeypatch, command):
    """The worker stops and replies at once, and applies the registry's tag when loading has finished."""
    monkeypatch.setattr(operations, "LOOK_S", 0.01)
    parts.loaded.clear()
    parts.held.set()
    parts.session.idle.set()
    async with asyncio.timeout(60):
        await getattr(parts.operations, command)(fleet=True)
    assert not parts.flow.open
    parts.paused_by = "alice"
    parts.loaded.set()
    await asyncio.sleep(0.01)
    assert parts.flow.reasons == ("fleet_paused",)


async def test_rejected_model_does_not_fail_pause_or_resume(parts):
    """Fleet-wide pause and resume commands succeed even if the worker rejects the registry's model.

    They fail only if the registry cannot be read.
    """
    parts.paused_by, parts.error = "alice", ModelRejected("golden[0]")
    assert await parts.operations.pause(fleet=True) == "the fleet is paused by an operator"
    parts.paused_by = None
    assert await parts.operations.resume(fleet=True) == "serving"
    parts.paused_by, parts.error = "alice", Unavailable("away")
    with pytest.raises(Unavailable):
        await parts.operations.resume(fleet=True)


async def test_resuming_one_worker_does_not_lift_a_fleet_pause(parts):
    """A worker that is resumed individually stays paused while the fleet is paused."""
    parts.paused_by = "alice"
    await parts.operations.pause(fleet=True)
    await parts.operations.pause(fleet=False)
    assert await parts.operations.resume(fleet=False) == "the fleet is paused by an operator"


async def test_drain_ends_when_all_jobs_have_finished(parts):
    """The consumer stops, jobs in progress are finished, and no others are taken."""
    draining = asyncio.create_task(parts.operations.drain(fleet=False))
    await asyncio.sleep(0.01)
    assert parts.flow.reasons == ("paused",)
    parts.held.set()
    await asyncio.sleep(0.01)
    assert not draining.done()
    parts.session.idle.set()
    async with asyncio.timeout(60):
        assert await draining == "nothing is held"
    assert parts.flow.reasons == ("paused",)


async def test_drain_waits_for_jobs_whose_dead_letter_was_refused(parts):
    """Such a job has left its batch, but is not acknowledged yet."""
    parts.held.set()
    parts.session.idle.set()
    parts.letters_kept.clear()
    draining = asyncio.create_task(parts.operations.drain(fleet=False))
    await asyncio.sleep(0.01)
    assert not draining.done()
    parts.letters_kept.set()
    async with asyncio.timeout(60):
        assert await draining == "nothing is held"


async def test_drain_without_a_connection_waits_for_jobs_in_progress(parts):
    """Without a broker connection, a drain only waits for the jobs in progress, as there is no consumer to stop."""
    parts.session = None
    draining = asyncio.create_task(parts.operations.drain(fleet=False))
    await asyncio.sleep(0.01)
    assert not draining.done()
    parts.held.set()
    async with asyncio.timeout(60):
        await draining


async def test_drained_fleet_resumes_when_the_pause_tag_is_removed(parts):
    """A drained worker takes jobs again when the fleet's pause tag is removed from the model registry.

    A worker that misses the `resume` command resumes at its next registry poll.
    """
    parts.paused_by = "alice"
    parts.error = ModelRejected("golden[0]")  # A rejected model must not affect the drain.
    parts.held.set()
    parts.session.idle.set()
    assert await parts.operations.drain(fleet=True) == "nothing is held"
    assert parts.flow.reasons == ("fleet_paused",)
    parts.paused_by = parts.error = None
    await parts.sync()
    assert parts.flow.reasons == ()


async def test_fleet_drain_without_a_pause_tag_pauses_the_worker_locally(parts):
    """The worker pauses itself immediately, so that a drain works even if the registry is down."""

    async def sync():
        assert parts.flow.reasons == ("paused",)
        raise Unavailable("away")

    parts.sync = sync
    parts.held.set()
    parts.session.idle.set()
    await parts.operations.drain(fleet=True)
    assert parts.flow.reasons == ("paused",)

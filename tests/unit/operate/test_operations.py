import asyncio

import pytest

from heimdall.errors import ModelRejected
from worker.errors import Unavailable
from worker.operate import operations
from worker.operate.health import Readiness
from worker.operate.operations import Operations


class Session:
    """A fake session, with or without a consumer."""

    missing = ()

    def __init__(self):
        self.idle = asyncio.Event()


def ready():
    """Readiness of a worker with a model and a store."""
    made = Readiness()
    made.on_serving()
    made.on_store(True)
    return made


class Parts:
    """Operations with the components they use."""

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
        self.operations = Operations(self.readiness, self, self, self, jitter)

    async def sync(self, expect=None, *, again=True):
        """Read the fleet's tag once no version is being loaded, as the swapper does."""
        await self.loaded.wait()
        self.synced.append(expect)
        self.readiness.on_registry(self.paused_by)
        if self.error is not None:
            raise self.error
        return "production 7"

    async def drain(self):
        """Wait for jobs, as the intake does."""
        await self.held.wait()


@pytest.fixture
async def parts():
    """Create the components of a test."""
    return Parts()


async def test_a_worker_that_takes_jobs_serves(parts):
    """There are no obstacles, and the worker counts as started."""
    assert not parts.readiness.started
    assert parts.operations.consuming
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
async def test_every_reason_is_reported_in_words(parts, reason, text):
    """Operators see them in replies and at the health page."""
    parts.flow.stop(reason)
    assert parts.operations.state() == text
    assert parts.readiness.started == ("paused" in reason), "a worker that starts during a pause completes its start"


async def test_several_obstacles_are_all_named(parts):
    """This includes a missing connection."""
    parts.flow.stop("paused")
    parts.flow.stop("model")
    parts.connected = False
    assert parts.operations.state() == "no valid model; paused by an operator; no connection to RabbitMQ"


@pytest.mark.parametrize("session", [True, False])
async def test_a_consumer_that_is_not_there_yet_is_an_obstacle(parts, session):
    """This is the time between connecting and consuming."""
    if session:
        parts.session.idle.set()
    else:
        parts.session = None
    assert not parts.operations.consuming
    assert parts.operations.state() == "about to consume"


async def test_a_reload_hands_on(parts):
    """The expected version is passed on, and the result or error returned."""
    assert await parts.operations.reload("7") == "production 7"
    assert parts.synced == ["7"]
    parts.error = ModelRejected("golden[0]")
    with pytest.raises(ModelRejected, match="golden"):
        await parts.operations.reload(None)


async def test_a_fleet_spreads_its_reloads(monkeypatch):
    """The delay is random, up to the configured maximum."""
    slept = []

    async def sleep(seconds):
        slept.append(seconds)

    monkeypatch.setattr(operations.asyncio, "sleep", sleep)
    parts = Parts(jitter=2.0)
    for _ in range(100):
        await parts.operations.reload(None)
    assert all(0 <= seconds <= 2 for seconds in slept)
    assert len(set(slept)) > 90


async def test_one_worker_is_paused_and_resumed_by_itself(parts):
    """The registry is not involved."""
    assert await parts.operations.pause(fleet=False) == "paused by an operator"
    assert parts.flow.reasons == ("paused",)
    assert await parts.operations.resume(fleet=False) == "serving"
    assert parts.synced == []


async def test_the_fleet_is_paused_by_its_tag(parts):
    """Without the tag the command has no effect; with it workers pause, and resume reads it again."""
    assert await parts.operations.pause(fleet=True) == "serving"
    parts.paused_by = "alice"
    assert await parts.operations.pause(fleet=True) == "the fleet is paused by an operator"
    assert await parts.operations.resume(fleet=True) == "the fleet is paused by an operator"
    parts.paused_by = None
    assert await parts.operations.resume(fleet=True) == "serving"
    assert len(parts.synced) == 4


@pytest.mark.parametrize("command", ["pause", "drain"])
async def test_the_fleet_stops_while_a_version_is_loading(parts, monkeypatch, command):
    """Workers stop and reply at once. The tag counts when the registry can be read again."""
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


async def test_a_version_that_is_refused_concerns_no_pause(parts):
    """The fleet pauses and resumes; only a registry that cannot be read fails the command."""
    parts.paused_by, parts.error = "alice", ModelRejected("golden[0]")
    assert await parts.operations.pause(fleet=True) == "the fleet is paused by an operator"
    parts.paused_by = None
    assert await parts.operations.resume(fleet=True) == "serving"
    parts.paused_by, parts.error = "alice", Unavailable("away")
    with pytest.raises(Unavailable):
        await parts.operations.resume(fleet=True)


async def test_a_worker_resumes_alone_only_itself(parts):
    """The fleet's pause still applies."""
    parts.paused_by = "alice"
    await parts.operations.pause(fleet=True)
    await parts.operations.pause(fleet=False)
    assert await parts.operations.resume(fleet=False) == "the fleet is paused by an operator"


async def test_a_drain_ends_when_nothing_is_held(parts):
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


async def test_a_drain_without_a_connection_waits_for_what_is_held(parts):
    """Without a session there is no consumer, so only jobs in progress count."""
    parts.session = None
    draining = asyncio.create_task(parts.operations.drain(fleet=False))
    await asyncio.sleep(0.01)
    assert not draining.done()
    parts.held.set()
    async with asyncio.timeout(60):
        await draining


async def test_a_drained_fleet_takes_jobs_again_when_its_tag_is_gone(parts):
    """A worker that misses the command `resume` follows at its next look at the registry."""
    parts.paused_by = "alice"
    parts.error = ModelRejected("golden[0]")  # What becomes of the versions is no matter.
    parts.held.set()
    parts.session.idle.set()
    assert await parts.operations.drain(fleet=True) == "nothing is held"
    assert parts.flow.reasons == ("fleet_paused",)
    parts.paused_by = parts.error = None
    await parts.sync()
    assert parts.flow.reasons == ()


async def test_a_drain_of_the_fleet_without_a_tag_pauses_each_worker(parts):
    """At once, and also if the registry is away: nobody else would stop the worker."""

    async def sync():
        assert parts.flow.reasons == ("paused",)
        raise Unavailable("away")

    parts.sync = sync
    parts.held.set()
    parts.session.idle.set()
    await parts.operations.drain(fleet=True)
    assert parts.flow.reasons == ("paused",)

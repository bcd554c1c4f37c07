import asyncio
import json
from dataclasses import dataclass, field, replace
from unittest.mock import AsyncMock

import pytest
from structlog.testing import capture_logs

from heimdall.errors import ModelRejected
from heimdall.wire.control import CommandReply
from tests.support.graphs import load
from tests.support.incoming_messages import Message
from worker.amqp.protocol.publishing import Confirm
from worker.operate.control import Control, Identity
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models
from worker.runtime.errors import Unavailable
from worker.telemetry.metrics import Metrics


@dataclass
class Session:
    """Records published replies."""

    published: list = field(default_factory=list)
    error: Exception | None = None
    taken: bool = True
    limit_bytes: int = 1 << 20

    async def size_limit_exceeded_by(self, size_bytes):
        """Return the limit if it is exceeded."""
        return self.limit_bytes if size_bytes > self.limit_bytes else None

    async def deliver(self, publications, confirms):
        """Record the messages, or fail."""
        if self.error is not None:
            raise self.error
        self.published += publications
        confirms[:] = [Confirm.ACCEPTED if self.taken else Confirm.DROPPED] * len(publications)


class Desk:
    """A command handler that authorises one user, with fake operations that record their calls."""

    consumers = 6

    def __init__(self):
        self.reloads = []
        self.calls = []
        self.error = None
        self.models = Models(lambda _: None)
        self.metrics = Metrics()
        self.session = Session()
        self.control = Control(
            Identity("w-1", "heimdall", "jobs", "localize"),
            ("alice",),
            self,
            self.models,
            self.metrics,
            AsyncMock(return_value={}),
            lambda: None,
        )

    def state(self):
        """Return the reported state."""
        return "serving"

    async def reload(self, expect):
        """Record the call, and fail if configured."""
        self.reloads.append(expect)
        if self.error is not None:
            raise self.error
        return "version 7 serves"

    async def prove(self, version):
        """Record the call, and fail if configured."""
        self.calls.append(("prove", version))
        if self.error is not None:
            raise self.error
        return "ready"

    def refusals(self):
        """Report no refused version."""
        return {}

    def rollbacks(self):
        """Report that no version was rolled back."""
        return []

    def named(self):
        """Return the versions in the registry."""
        return {"production": "7"}

    async def pause(self, *, fleet):
        """Record the call."""
        self.calls.append(("pause", fleet))
        return "paused"

    async def resume(self, *, fleet):
        """Record the call."""
        self.calls.append(("resume", fleet))
        return "serving"

    async def drain(self, *, fleet):
        """Record the call, and fail if configured."""
        self.calls.append(("drain", fleet))
        if self.error is not None:
            raise self.error
        return "nothing is held"

    async def send(self, command, *, user_id="alice", reply_to="amq.gen-x", routing_key="worker.all"):
        """Send a command, and return the reply, if any."""
        body = command if isinstance(command, bytes) else json.dumps(command).encode()
        message = Message(body=body, user_id=user_id, reply_to=reply_to, correlation_id="c", routing_key=routing_key)
        before = len(self.session.published)
        await self.control._handle(self.session, message)
        answers = self.session.published[before:]
        return CommandReply.model_validate_json(answers[0].body) if answers else None

    def count(self, result):
        """Return the number of commands counted with the given result label."""
        return self.metrics.registry.get_sample_value("heimdall_commands_total", {"result": result}) or 0


@pytest.fixture
def desk():
    """Create a command handler with fake operations."""
    return Desk()


PING = {"command": "ping", "command_id": "1"}
RELOAD = {"command": "reload", "command_id": "2", "expect": "7"}


async def test_command_from_an_authorised_user_gets_a_reply(desk, tmp_path):
    """The reply names the worker, the action and the served versions."""
    desk.models.replace(Rollout(load(tmp_path)))
    reply = await desk.send(PING)
    assert (reply.command_id, reply.command, reply.instance, reply.ok) == ("1", "ping", "w-1", True)
    assert reply.state == "serving"
    assert [(served.version, served.alias) for served in reply.serving] == [("7", "production")]
    publication = desk.session.published[0]
    assert (publication.exchange, publication.routing_key, publication.correlation_id) == ("", "amq.gen-x", "c")
    assert publication.mandatory


@pytest.mark.parametrize("user", [None, "", "bob", "alice "])
async def test_command_from_an_unauthorised_user_is_rejected(desk, user):
    """Without a validated and allowed user nothing is done, and the reply gives the reason."""
    reply = await desk.send(RELOAD, user_id=user)
    assert not reply.ok
    assert ("may not command" in reply.detail) == bool(user)
    assert ("lacks the AMQP property user_id" in reply.detail) == (not user)
    assert desk.reloads == []
    assert desk.count("refused") == 1


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"\xff",
        b'{"command": "reload", "command_id": "1", "url": "http://evil"}',
        b'{"command": "stop", "command_id": "1"}',
        b" " * 4097,
    ],
)
async def test_invalid_command_is_rejected(desk, body):
    """Malformed JSON, unknown commands, extra fields and oversized bodies have no effect."""
    reply = await desk.send(body)
    assert not reply.ok
    assert reply.command is None
    assert desk.reloads == []


async def test_reload_passes_on_the_expected_version(desk):
    """A reload command passes the model version that the operator expects to the reload operation.

    The reply contains the reload's result or the reason why it failed.
    """
    assert (await desk.send(RELOAD)).detail == "version 7 serves"
    assert desk.reloads == ["7"]
    for number, error in enumerate((ModelRejected("golden[0]"), Unavailable("registry away"))):
        desk.error = error
        reply = await desk.send(RELOAD | {"command_id": f"x{number}"})
        assert (reply.ok, reply.detail) == (False, str(error))


async def test_duplicate_command_is_executed_once(desk):
    """A repeated command id, as after a reconnect, gets the same reply without running again, and is told so."""
    first, second = await desk.send(RELOAD), await desk.send(RELOAD)
    assert first == second.model_copy(update={"warnings": []})
    assert "this is a repeat" in second.warnings[0]
    assert desk.reloads == ["7"]
    assert desk.count("done") == 2


async def test_an_invalid_command_is_shown_the_right_form(desk):
    """One reply names the missing and the unknown field."""
    reply = await desk.send({"command": "reload", "version": "2"})
    assert 'Field required, as in "command_id": "' in reply.detail
    assert "(the fields here are command_id, command, expect)" in reply.detail


async def test_reply_that_is_too_large_for_the_broker_says_so(desk):
    """The operator still learns that the command was carried out."""
    desk.session.limit_bytes = 10
    reply = await desk.send(RELOAD)
    assert reply.ok
    assert "max_message_size of 10" in reply.warnings[0]


async def test_old_command_ids_are_forgotten(desk):
    """After 1,000 other commands, a repeated command id is treated as new."""
    await desk.send(RELOAD)
    for number in range(1000):
        await desk.send(PING | {"command_id": f"p{number}"}, reply_to=None)
    await desk.send(RELOAD)
    assert desk.reloads == ["7", "7"]


@pytest.mark.parametrize("reply_to", [None, "", "heimdall.iq", "heimdall.reply.bob.q"])
async def test_command_without_a_valid_reply_address_runs_without_a_reply(desk, reply_to):
    """A missing or forbidden `reply_to` suppresses the reply, but the command is still executed."""
    assert await desk.send(RELOAD, reply_to=reply_to) is None
    assert desk.reloads == ["7"]


async def test_command_counts_as_done_if_its_reply_cannot_be_sent(desk):
    """An executed command is counted as done even if its reply cannot be sent.

    The operator can repeat the command to get the reply.
    """
    desk.session.error = Unavailable("lost")
    with capture_logs() as logs:
        assert await desk.send(RELOAD) is None
    assert desk.count("done") == 1
    assert [(line["command_id"], line["error"]) for line in logs if line["event"] == "control.reply_lost"] == [
        ("2", "lost")
    ]
    desk.session.error = None
    assert (await desk.send({"command": "info", "command_id": "3"})).ok


async def test_unroutable_reply_is_logged(desk):
    """If the requester's queue has gone, the worker logs `control.reply_lost`."""
    desk.session.taken = False
    with capture_logs() as logs:
        assert (await desk.send(RELOAD)).ok
    assert [line["error"] for line in logs if line["event"] == "control.reply_lost"] == ["no queue accepted it"]


@pytest.mark.parametrize("name", ["pause", "resume", "drain"])
@pytest.mark.parametrize(("routing_key", "fleet"), [("worker.all", True), ("worker.w-1", False)])
async def test_routing_key_selects_fleet_wide_or_single_worker_pause(desk, name, routing_key, fleet):
    """`worker.all` applies the command to the fleet, and `worker.<name>` to that worker only."""
    reply = await desk.send({"command": name, "command_id": "p"}, routing_key=routing_key)
    assert (reply.ok, reply.command) == (True, name)
    assert desk.calls == [(name, fleet)]


async def test_drain_reply_reports_success_or_failure(desk):
    """If the drain fails, the reply gives the reason."""
    drain = {"command": "drain", "command_id": "d1"}
    assert (await desk.send(drain)).detail == "nothing is held"
    desk.error = Unavailable("lost")
    reply = await desk.send(drain | {"command_id": "d2"})
    assert (reply.ok, reply.detail) == (False, "lost")
    assert desk.calls == [("drain", True)] * 2


async def test_reply_lists_every_served_version(desk, tmp_path):
    """Production, canary and shadow versions are each listed with their alias."""
    parts = ("production", "canary", "shadow")
    loaded = load(tmp_path)
    versions = [replace(loaded, record=replace(loaded.record, version=str(i), alias=a)) for i, a in enumerate(parts)]
    desk.models.replace(Rollout(versions[0], versions[1], 5.0, versions[2]))
    reply = await desk.send({"command": "info", "command_id": "i"})
    assert [(served.version, served.alias) for served in reply.serving] == [
        ("0", "production"),
        ("1", "canary"),
        ("2", "shadow"),
    ]


async def test_duplicate_waits_for_the_command_in_progress(desk, monkeypatch):
    """A command repeated before its reply is carried out once and answered twice."""
    release = asyncio.Event()

    async def slow_reload(expect):
        desk.reloads.append(expect)
        await release.wait()
        return "version 7 serves"

    monkeypatch.setattr(desk, "reload", slow_reload)
    answers = [asyncio.ensure_future(desk.send(RELOAD)) for _ in range(2)]
    await asyncio.sleep(0.01)
    release.set()
    assert [(await answer).ok for answer in answers] == [True, True]
    assert desk.reloads == ["7"]
    await desk.control.close()


async def test_close_cancels_a_command_in_progress(desk, monkeypatch):
    """Closing the command handler cancels a running command, so that a model reload does not delay shutdown."""
    ended = asyncio.Event()

    async def endless_reload(expect):
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    monkeypatch.setattr(desk, "reload", endless_reload)
    sent = asyncio.ensure_future(desk.send(RELOAD))
    await asyncio.sleep(0.01)
    await asyncio.wait_for(desk.control.close(), 5)
    assert ended.is_set()
    sent.cancel()

"""Fuzz target that checks that only operators can control a worker, and that each command gets one reply.

Input: one byte that selects the sender (from `SENDERS`) and the routing key, then the body of the command.
"""

import asyncio
import json
import os
from collections.abc import Coroutine
from dataclasses import dataclass, field
from functools import cache
from random import Random
from typing import Any, Final, cast
from unittest.mock import AsyncMock

from aio_pika.abc import AbstractIncomingMessage

from heimdall.wire.control import CommandReply
from tests.fuzz.mutations import as_json, odd_value, spoil_bytes, spoil_json
from tests.fuzz.target import REFUSED, TAKEN, Target
from worker.amqp.protocol.publishing import Confirm, Publication
from worker.amqp.session import AmqpSession
from worker.operate.control import Control, Identity
from worker.operate.operations import Operations
from worker.rollout.versions import Models
from worker.telemetry.metrics import Metrics

OPERATOR: Final = "alice"
SENDERS: Final = (OPERATOR, None, "", "bob", "Alice", "alice ", "alice\x00", "*", OPERATOR)
_KEYS: Final = ("worker.all", "worker.w-1", "worker.#")
_LONGEST_S: Final = 5.0
_NAMES: Final = ("ping", "info", "reload", "pause", "resume", "drain")


@dataclass
class _Message:
    """A stand-in for an incoming message, with only the attributes that the command handler reads."""

    body: bytes
    user_id: str | None
    routing_key: str
    reply_to: str | None = "amq.gen-x"
    correlation_id: str | None = "c"
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class _FakeWorker:
    """A fake of the worker's operations and AMQP session, which records actions and replies."""

    done: list[str] = field(default_factory=list)
    published: list[Publication] = field(default_factory=list)
    consumers: int = 6

    def state(self) -> str:
        return "serving"

    def refusals(self) -> dict[str, str]:
        """Report that no version has been refused."""
        return {}

    def rollbacks(self) -> list[object]:
        """Report that no version has been rolled back."""
        return []

    async def reload(self, expect: str | None) -> str:
        assert expect is None or expect.isdecimal()
        return self._note("reload")

    async def prove(self, version: str) -> str:
        assert version.isdecimal()
        return self._note("prove")

    def named(self) -> dict[str, str] | None:
        return None

    async def pause(self, *, fleet: bool) -> str:
        return self._note("pause")

    async def resume(self, *, fleet: bool) -> str:
        return self._note("resume")

    async def drain(self, *, fleet: bool) -> str:
        return self._note("drain")

    async def size_limit_exceeded_by(self, _size_bytes: int) -> None:
        """Report that the broker takes a reply of any size."""

    async def deliver(self, publications: list[Publication], confirms: list[Confirm | None]) -> None:
        self.published += publications
        confirms[:] = [Confirm.ACCEPTED] * len(publications)

    def _note(self, action: str) -> str:
        self.done.append(action)
        return action


_METRICS: Final = Metrics()


def run(data: bytes) -> str:
    """Handle one control command, and check that it takes effect only if it is valid and from an operator."""
    choice = data[0] if data else 0
    user, key = SENDERS[choice % len(SENDERS)], _KEYS[choice // len(SENDERS) % len(_KEYS)]
    fake = _FakeWorker()
    control = Control(
        Identity("w-1", "heimdall", "jobs", "localize"),
        (OPERATOR,),
        cast("Operations", fake),
        Models(lambda _: None),
        _METRICS,
        AsyncMock(return_value={}),
        lambda: None,
    )
    message = cast("AbstractIncomingMessage", _Message(data[1:], user, key))
    _finish(control._handle(cast("AmqpSession", fake), message))
    assert len(fake.published) == 1
    reply = CommandReply.model_validate_json(fake.published[0].body)
    if not reply.ok:
        assert fake.done == []
        return REFUSED
    assert user == OPERATOR
    assert fake.done == ([] if reply.command in {"ping", "info"} else [reply.command])
    return TAKEN


@cache
def _loop(_process: int) -> asyncio.AbstractEventLoop:
    """Return an event loop cached per process id, because a loop cannot be reused after a fork."""
    return asyncio.new_event_loop()


def _finish(coroutine: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine to its end; it must not wait for anything external."""
    _loop(os.getpid()).run_until_complete(asyncio.wait_for(coroutine, _LONGEST_S))


def _document(rng: Random) -> dict[str, Any]:
    name = rng.choice(_NAMES)
    document: dict[str, Any] = {"command": name, "command_id": f"c-{rng.randrange(10**6)}"}
    if name == "reload" and rng.random() < 0.5:
        document["expect"] = str(rng.randrange(10**6))
    return document


def valid(rng: Random) -> bytes:
    """Generate a valid command sent by the authorised operator."""
    return bytes([0]) + json.dumps(_document(rng)).encode()


def make(rng: Random) -> bytes:
    """Generate a valid or mutated command from any user."""
    document = _document(rng)
    who = bytes([rng.randrange(256)])
    match rng.randrange(6):
        case 0:
            return who + json.dumps(document).encode()
        case 1:
            return who + spoil_bytes(rng, as_json(rng, document))
        case 2:
            extra = {rng.choice(("url", "path", "model", "source", "command", "expect")): odd_value(rng)}
            return who + as_json(rng, document | extra)
        case _:
            return who + as_json(rng, spoil_json(rng, document))


TARGET: Final = Target("control", valid, make, run)

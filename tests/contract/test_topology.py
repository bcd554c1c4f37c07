"""deploy/rabbitmq/definitions.json creates exactly what a worker with default settings declares."""

import json
from typing import Any, Self

import pytest
from aio_pika import ExchangeType
from aio_pika.abc import AbstractChannel
from aiormq.exceptions import ChannelAccessRefused, ChannelNotFoundEntity

from tests.support.checkout import ROOT
from worker.amqp.topology import Topology
from worker.config import Settings

DEFINITIONS = json.loads((ROOT / "deploy/rabbitmq/definitions.json").read_text(encoding="utf-8"))


class RecordingQueue:
    """A queue that records its bindings."""

    def __init__(self, name: str, bindings: set[tuple[str, str, str]]) -> None:
        self.name = name
        self._bindings = bindings

    async def bind(self, exchange: str, routing_key: str | None = None, **_: object) -> None:
        """Record the binding."""
        self._bindings.add((exchange, self.name, routing_key or ""))


class RecordingChannel:
    """A channel that records what is declared on it."""

    def __init__(self) -> None:
        self.exchanges: dict[str, tuple[str, bool, dict[str, Any]]] = {}
        self.queues: dict[str, tuple[bool, dict[str, Any]]] = {}
        self.bindings: set[tuple[str, str, str]] = set()
        self.passive: set[str] = set()

    async def __aenter__(self) -> Self:
        """Return the channel; it is open already."""
        return self

    async def __aexit__(self, *_: object) -> None:
        """Do nothing."""

    async def close(self) -> None:
        """Do nothing."""

    async def declare_exchange(
        self,
        name: str,
        kind: ExchangeType = ExchangeType.DIRECT,
        *,
        passive: bool = False,
        durable: bool = False,
        arguments: dict[str, Any] | None = None,
        **_: object,
    ) -> None:
        """Record the exchange."""
        if passive:
            self.passive.add(name)
        else:
            self.exchanges[name] = (kind.value, durable, arguments or {})

    async def declare_queue(
        self,
        name: str,
        *,
        passive: bool = False,
        durable: bool = False,
        arguments: dict[str, Any] | None = None,
        **_: object,
    ) -> RecordingQueue:
        """Record the queue."""
        if passive:
            self.passive.add(name)
        else:
            self.queues[name] = (durable, arguments or {})
        return RecordingQueue(name, self.bindings)

    async def get_queue(self, name: str, **_: object) -> RecordingQueue:
        """Return a declared queue."""
        assert name in self.queues
        return RecordingQueue(name, self.bindings)


async def _establish(channel: RecordingChannel, *, declare: bool = False) -> None:
    defaults = {
        name: Settings.model_fields[name].default
        for name in Topology.__dataclass_fields__
        if name in Settings.model_fields and name != "declare"
    }

    def opened() -> AbstractChannel:
        return channel  # type: ignore[return-value]

    await Topology(**defaults, declare=declare).establish(opened, 1.0)


async def declared(*, declare: bool) -> RecordingChannel:
    """Return a recording of the topology that a worker with default settings declares."""
    channel = RecordingChannel()
    await _establish(channel, declare=declare)
    return channel


async def test_exchanges_in_definitions_json_match_those_the_worker_declares() -> None:
    """definitions.json and the worker agree on each exchange's name, type, durability and arguments."""
    defined = {e["name"]: (e["type"], e["durable"], e["arguments"]) for e in DEFINITIONS["exchanges"]}
    assert defined == (await declared(declare=True)).exchanges


async def test_queues_in_definitions_json_match_those_the_worker_declares() -> None:
    """definitions.json and the worker agree on each queue. A mismatch would close the worker's channel."""
    defined = {q["name"]: (q["durable"], q["arguments"]) for q in DEFINITIONS["queues"]}
    assert defined == (await declared(declare=True)).queues


async def test_bindings_in_definitions_json_match_those_the_worker_declares() -> None:
    """definitions.json and the worker agree on each binding's source, destination and routing key."""
    defined = {(b["source"], b["destination"], b["routing_key"]) for b in DEFINITIONS["bindings"]}
    assert defined == (await declared(declare=True)).bindings


async def test_worker_declares_only_passively_when_declaring_is_disabled() -> None:
    """With topology declaration disabled, a worker creates no exchanges or queues.

    It only checks that they exist, and everything that it checks is listed in definitions.json.
    """
    channel = await declared(declare=False)
    assert not channel.exchanges
    assert not channel.queues
    assert not channel.bindings
    assert channel.passive <= {item["name"] for item in DEFINITIONS["exchanges"] + DEFINITIONS["queues"]}


async def test_access_refused_on_passive_declare_is_tolerated() -> None:
    """The worker tolerates ACCESS_REFUSED in response to a passive declare, but not NOT_FOUND.

    RabbitMQ 4.2 and later can deny a passive declare in this way.
    """

    async def refused(*_: object, **__: object) -> None:
        raise ChannelAccessRefused("ACCESS_REFUSED - configure access to exchange 'heimdall.events' refused")

    async def missing(*_: object, **__: object) -> None:
        raise ChannelNotFoundEntity("NOT_FOUND - no queue 'heimdall.inference'")

    looked = RecordingChannel()
    looked.declare_exchange = refused  # type: ignore[method-assign]
    await _establish(looked)
    looked.declare_queue = missing  # type: ignore[method-assign,assignment]
    with pytest.raises(ChannelNotFoundEntity):
        await _establish(looked)

"""Names and declarations of the exchanges and queues, and checks of the user's permissions on them.

Keep deploy/rabbitmq/definitions.json consistent with this module.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

import aiormq.abc
import structlog
from aio_pika import ExchangeType
from aio_pika.abc import AbstractChannel, AbstractConnection
from aiormq.exceptions import ChannelAccessRefused, ChannelPreconditionFailed
from pamqp.commands import Basic

from heimdall.wire import control, events, job

log = structlog.get_logger(__name__)

_INVALID: Final = "none"
OpenChannel = Callable[[], AbstractChannel]
"""Factory that returns a new, unopened channel."""
Act = Callable[[AbstractChannel], Awaitable[object]]

DEAD: Final = "heimdall.dead"
DEAD_ROUTING_KEY: Final = "dead"
TOO_LARGE: Final = "heimdall.dead.too_large"
"""Queue of the jobs that exceed a limit or a quota. In `DEAD`, a few dozen of them would push all other letters out."""
TOO_LARGE_ROUTING_KEY: Final = "too_large"
LETTER_QUEUES: Final = (DEAD, TOO_LARGE)
DELIVERY_LIMIT: Final = 100
"""Number of deliveries after which the broker dead-letters a job.

The limit is a last resort. The worker itself dead-letters a poison message much earlier.
"""

SET_UNROUTED_POLICY: Final = (
    "set_policy",
    "--apply-to=queues",
    "--priority=1",
    job.UNROUTED,
    r"^heimdall\.unrouted$",
    '{"overflow":"reject-publish"}',
)
"""The arguments of `rabbitmqctl` that make the queue of unrouted jobs refuse new ones, instead of dropping old ones.

It takes a policy, because the arguments of a queue that exists cannot change.
"""

BINDING: Final = "binding"
"""First word of `TopologyStep.what` for a queue binding. Other steps start with `exchange` or `queue`."""

_USED_EXCHANGES: Final = (job.EXCHANGE, DEAD, events.EXCHANGE, control.EXCHANGE)
NO_QUEUE: Final = "heimdall.no-queue"
_INSPECTED_DELIVERY_LIMIT: Final = 1_000_000
"""Delivery limit of the dead-letter and unrouted queues.

The limit is very high because each inspection of a message counts as a delivery.
"""

_EXCHANGES: Final[dict[str, tuple[ExchangeType, dict[str, Any]]]] = {
    job.EXCHANGE: (ExchangeType.DIRECT, {"alternate-exchange": job.UNROUTED}),
    job.UNROUTED: (ExchangeType.FANOUT, {}),
    DEAD: (ExchangeType.DIRECT, {}),
    events.EXCHANGE: (ExchangeType.TOPIC, {}),
    control.EXCHANGE: (ExchangeType.TOPIC, {}),
}


class Route(NamedTuple):
    """Exchange and routing key of a message."""

    exchange: str
    routing_key: str


async def prove_may_publish(connection: AbstractConnection, route: Route, timeout: float) -> None:
    """Check that the user has permission to publish, without actually publishing a message.

    The check publishes with an invalid expiration on a separate channel. The broker checks permissions before
    arguments, so it replies with 406 if the user has the permission and with 403 otherwise.

    Args:
        route: exchange and routing key. Brokers before version 4 also check a permission for the key.
        timeout: seconds to wait for the broker.

    Raises:
        aiormq.exceptions.AMQPError: the user lacks permission to publish, or the exchange does not exist.
        TimeoutError: the broker did not reply.
    """
    async with asyncio.timeout(timeout), connection.channel() as channel:
        underlay = await channel.get_underlay_channel()
        invalid = Basic.Properties(expiration=_INVALID)
        try:
            await underlay.basic_publish(
                b"", exchange=route.exchange, routing_key=route.routing_key, properties=invalid
            )
        except ChannelPreconditionFailed:
            return


async def prove_may_consume(connection: AbstractConnection, queue: str, timeout: float) -> None:
    """Check that the user has permission to consume from a queue, without actually consuming.

    `prove_may_publish` explains the technique.
    """
    async with asyncio.timeout(timeout), connection.channel() as channel:
        underlay = await channel.get_underlay_channel()
        try:
            await underlay.basic_consume(queue, _nothing, arguments={"x-priority": _INVALID})
        except ChannelPreconditionFailed:
            return


async def prove_may_declare(kind: str, name: str, channel: AbstractChannel) -> None:
    """Check that the user has permission to declare a missing exchange or queue, without creating it.

    `kind` is `exchange` or `queue`. `prove_may_publish` explains the technique.
    """
    with suppress(ChannelPreconditionFailed):
        if kind == "queue":
            await channel.declare_queue(name, durable=True, arguments={"x-max-length": _INVALID})
        else:
            await channel.declare_exchange(name, arguments={"alternate-exchange": 0})


async def _nothing(_: aiormq.abc.DeliveredMessage) -> None:
    """Do nothing. This is a placeholder callback for the consume permission check, which receives no messages."""


@dataclass(frozen=True, slots=True)
class TopologyStep:
    """One step of setting up the topology.

    Attributes:
        what: type and name of the exchange, queue or binding.
        act: declares the object or checks that it exists. Raises if the broker rejects the request, which closes the
            channel.
        may_differ: whether the object may already exist with different properties.
        undo: removes a binding. Call it if `act` finds no exchange: RabbitMQ 4.2 keeps a binding that was made while
            its exchange was being deleted. That binding routes nothing, and binding again does not repair it.
    """

    what: str
    act: Act
    may_differ: bool = False
    undo: Act | None = None


@dataclass(frozen=True, slots=True)
class Topology:
    """Exchanges and queues of a deployment.

    Attributes:
        routing_key: routing key of the job queue.
        queue_max_bytes: size at which the job queue refuses publishers; far below the broker's memory alarm.
        dead_max_bytes: maximum size of each dead-letter queue, and of the queue of unrouted jobs.
        declare: whether to declare everything. Otherwise the worker only checks that what it uses exists.
        published: routes the worker publishes to; the permission is checked at the start of each session.
        events_durable: whether the events exchange is declared as durable.
    """

    queue: str
    routing_key: str
    queue_max_bytes: int
    dead_max_bytes: int
    declare: bool
    published: tuple[Route, ...] = ()
    events_durable: bool = True

    async def establish(self, open_channel: OpenChannel, timeout: float) -> None:
        """Declare the exchanges and queues. If `declare` is off, only check that the required ones exist.

        Args:
            open_channel: opens a channel for each step, which is closed afterwards.
            timeout: seconds to wait for the broker at each step.

        Raises:
            aiormq.exceptions.AMQPError: something is missing or forbidden, or a queue exists with other properties.
            TimeoutError: the broker did not answer.
        """
        for step in self.steps():
            try:
                async with asyncio.timeout(timeout), open_channel() as channel:  # A refusal closes the channel.
                    await step.act(channel)
            except ChannelPreconditionFailed as error:
                if not step.may_differ:
                    raise
                log.warning("topology.differs", what=step.what, error=str(error))
            except ChannelAccessRefused as error:  # Some brokers require a permission for a passive declaration.
                if self.declare:
                    raise
                log.info("topology.unknown", what=step.what, error=str(error))

    def steps(self) -> list[TopologyStep]:
        """Return the steps that `establish` runs, in order."""
        return self._declarations() if self.declare else self._checks()

    def recurring_steps(self) -> list[TopologyStep]:
        """Return the steps of the periodic check for deleted exchanges.

        If this worker declares the topology, the steps also restore the bindings that were deleted with an exchange.
        """
        checks = [TopologyStep(f"exchange {name}", partial(check_exchange, name)) for name in _USED_EXCHANGES]
        return checks + [step for step in self.steps() if step.what.startswith(BINDING)]

    def _declarations(self) -> list[TopologyStep]:
        bounded = _bounded(self.dead_max_bytes)
        return [
            *(self._exchange(name) for name in _EXCHANGES),
            *_bound_queue(DEAD, bounded, DEAD, DEAD_ROUTING_KEY),
            *_bound_queue(TOO_LARGE, bounded, DEAD, TOO_LARGE_ROUTING_KEY),
            *_bound_queue(job.UNROUTED, bounded, job.UNROUTED, ""),
            *_bound_queue(self.queue, self._job_arguments(), job.EXCHANGE, self.routing_key),
        ]

    def _exchange(self, name: str) -> TopologyStep:
        kind, arguments = _EXCHANGES[name]
        durable = self.events_durable or name != events.EXCHANGE

        async def declare(channel: AbstractChannel) -> None:
            await channel.declare_exchange(name, kind, durable=durable, arguments=arguments)

        return TopologyStep(f"exchange {name}", declare, may_differ=True)

    def _checks(self) -> list[TopologyStep]:
        exchanges = (DEAD, events.EXCHANGE, control.EXCHANGE)
        return [
            *(TopologyStep(f"exchange {name}", partial(check_exchange, name)) for name in exchanges),
            *(TopologyStep(f"queue {name}", partial(check_queue, name)) for name in (*LETTER_QUEUES, self.queue)),
        ]

    def _job_arguments(self) -> dict[str, Any]:
        return {
            "x-max-length-bytes": self.queue_max_bytes,
            "x-overflow": "reject-publish",
            "x-delivery-limit": DELIVERY_LIMIT,
            "x-dead-letter-exchange": DEAD,
            "x-dead-letter-routing-key": DEAD_ROUTING_KEY,
            "x-dead-letter-strategy": "at-least-once",
        }


def _bounded(max_bytes: int) -> dict[str, Any]:
    return {"x-max-length-bytes": max_bytes, "x-overflow": "drop-head", "x-delivery-limit": _INSPECTED_DELIVERY_LIMIT}


def published_routes(*, events_enabled: bool) -> tuple[Route, ...]:
    """Return the (exchange, routing key) pairs that are used to check the worker's permission to publish.

    There is a pair for dead letters, one for replies and, if events are enabled, one for events. Only the pair for
    events can have a queue bound to it.
    """
    routes = (Route(DEAD, NO_QUEUE), Route("", NO_QUEUE))
    return (*routes, Route(events.EXCHANGE, events.COMPLETE)) if events_enabled else routes


def _bound_queue(
    name: str, arguments: dict[str, Any], exchange: str, routing_key: str
) -> tuple[TopologyStep, TopologyStep]:
    async def declare(channel: AbstractChannel) -> None:
        await channel.declare_queue(name, durable=True, arguments={"x-queue-type": "quorum", **arguments})

    binding = binding_step(f"{BINDING} of {name} to {exchange}", name, exchange, [routing_key])
    return TopologyStep(f"queue {name}", declare), binding


def binding_step(what: str, queue: str, exchange: str, routing_keys: Sequence[str]) -> TopologyStep:
    """Return a step that binds a queue to an exchange."""

    async def bind(channel: AbstractChannel) -> None:
        for key in routing_keys:
            await (await channel.get_queue(queue, ensure=False)).bind(exchange, key)

    async def unbind(channel: AbstractChannel) -> None:
        for key in routing_keys:
            await (await channel.get_queue(queue, ensure=False)).unbind(exchange, key)

    return TopologyStep(what, bind, undo=unbind)


async def check_exchange(name: str, channel: AbstractChannel) -> None:
    """Raise `ChannelNotFoundEntity` if an exchange does not exist."""
    await channel.declare_exchange(name, passive=True)


async def check_queue(name: str, channel: AbstractChannel) -> None:
    """Raise `ChannelNotFoundEntity` if a queue does not exist."""
    await channel.declare_queue(name, passive=True)

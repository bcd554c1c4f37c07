"""Receive commands and watch the topology, on a connection that carries no jobs.

While a cluster's node is silent, declaring a queue or a binding can time out, and RabbitMQ then closes the whole
connection. On a connection of its own, that costs no job.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import aiormq.exceptions
import structlog
from aio_pika.abc import AbstractChannel, AbstractConnection

from heimdall.infra.rabbitmq.connect import is_interruption, why_lost
from worker.amqp.connect import STEP_TIMEOUT_S
from worker.amqp.topology import OpenChannel, Topology, TopologyStep

log = structlog.get_logger(__name__)

TOPOLOGY_CHECK_S: Final = 5.0
"""Interval in seconds at which the worker checks the broker for deleted exchanges."""
_RETRY_S: Final = 1.0
_STARTING: Final = "about to listen"

Listen = Callable[[AbstractChannel], Awaitable[TopologyStep]]
"""Starts to consume commands on a channel, and returns the step that restores their binding."""


class Housekeeper:
    """Keeps a connection for commands and topology checks, and replaces it whenever it fails.

    Args:
        connect: opens a connection.
    """

    def __init__(self, connect: Callable[[], Awaitable[AbstractConnection]], topology: Topology) -> None:
        self._connect = connect
        self._topology = topology
        self._channel: AbstractChannel | None = None
        """The channel for the checks. It is kept, because each closed channel leaves reference cycles behind."""
        self.missing: list[str] = []
        """Exchanges and bindings that were missing at the last check and could not be declared."""
        self.trouble = _STARTING
        """Why no commands are received. Empty while they are."""

    async def run(self, listen: Listen) -> None:
        """Receive commands and check the topology until cancelled."""
        while True:
            try:
                async with await self._connect() as connection:
                    await self._serve(connection, listen)
            except BaseException as error:
                if not is_interruption(error):
                    raise
                before, self.trouble = self.trouble, why_lost(error) or "the broker stopped responding"
                if self.trouble != before:
                    log.warning("housekeeping.failed", error=self.trouble)
            await asyncio.sleep(_RETRY_S)

    async def _serve(self, connection: AbstractConnection, listen: Listen) -> None:
        """Use one connection until it fails.

        The topology is polled, because the broker does not notify clients when an exchange is deleted.
        """
        steps, self._channel = self._topology.recurring_steps(), None
        if self.trouble != _STARTING:  # The last connection may have failed for lack of the exchange for commands.
            await self._check(connection, steps)
        ended: asyncio.Future[object] = asyncio.get_running_loop().create_future()

        def on_end(_source: object, error: object = None) -> None:
            if not ended.done():
                ended.set_result(error or "the broker closed the channel, or cancelled the consumer")

        async with asyncio.timeout(STEP_TIMEOUT_S):
            commands = await connection.channel(publisher_confirms=False)
        commands.close_callbacks.add(on_end)
        (await commands.get_underlay_channel()).on_consumer_cancel_callbacks.add(on_end)
        steps.append(await listen(commands))
        self.trouble = ""
        while not ended.done():
            await self._check(connection, steps)
            await asyncio.wait({ended}, timeout=TOPOLOGY_CHECK_S)
        raise ConnectionError(str(ended.result()))

    async def _check(self, connection: AbstractConnection, steps: list[TopologyStep]) -> None:
        """Run the steps, and declare what is missing if that is allowed. A step that is forbidden is removed."""
        open_channel = partial(connection.channel, publisher_confirms=False)
        missing = []
        for step in list(steps):
            try:
                async with asyncio.timeout(STEP_TIMEOUT_S):
                    if self._channel is None or self._channel.is_closed:  # A refusal closes it.
                        self._channel = await open_channel()
                    await step.act(self._channel)
            except aiormq.exceptions.ChannelNotFoundEntity:
                missing.append(step.what)
                await _undo(step, open_channel)
            except aiormq.exceptions.ChannelAccessRefused:  # The broker would log every further attempt.
                steps.remove(step)
        if missing and missing != self.missing:
            log.warning("topology.missing", what=missing, declares=self._topology.declare)
        self.missing = missing
        if missing and self._topology.declare:
            with suppress(aiormq.exceptions.ChannelClosed):  # It is tried again at the next check.
                await self._topology.establish(open_channel, STEP_TIMEOUT_S)
                self.missing = []


async def _undo(step: TopologyStep, open_channel: OpenChannel) -> None:
    if step.undo is not None:
        with suppress(aiormq.exceptions.ChannelNotFoundEntity):
            async with asyncio.timeout(STEP_TIMEOUT_S), open_channel() as channel:
                await step.undo(channel)

"""The client's connection to the broker, restored when it is lost."""

import asyncio
import logging
import math
import time
from copy import copy
from typing import Final

from heimdall.client.options import DEFAULT_TIMEOUT_S
from heimdall.client.transport.channel import (
    ABANDONED,
    REFUSES_ALL,
    JobChannel,
    OnReply,
    check_routing_key,
    nodes_of,
    open_channel,
    user_of,
)
from heimdall.client.transport.routing_check import RoutingCheck
from heimdall.errors import BrokerUnreachable, HeimdallError
from heimdall.infra.rabbitmq.connect import Nodes, with_heartbeat
from heimdall.infra.rabbitmq.watched import JOBS_HEARTBEAT_S
from heimdall.wire.job import ROUTING_KEY

logger = logging.getLogger(__name__)

_ELECTION_S: Final = 30.0
"""Seconds after losing a broker node during which its queues may still be electing new leaders."""


class FirstConnection(float):
    """A timeout in seconds that limits only the first connection. Later, each call's own timeout governs."""


DEFAULT_CONNECT_TIMEOUT_S: Final = FirstConnection(DEFAULT_TIMEOUT_S)


class Connection:
    """A broker connection that reconnects when necessary. Any number of tasks may share it.

    Args:
        url: `amqp://user:password@host:port/vhost` or `amqps://...`. For a cluster, separate URLs by spaces.
        timeout: seconds allowed for connecting, including retries. See also `FirstConnection`.
        on_reply: called with every reply. It must not block.
        routing_key: the key with which all jobs are published.

    Raises:
        CaptureError: the URL or the routing key is not valid.
    """

    def __init__(self, url: str, timeout: float, on_reply: OnReply, routing_key: str = ROUTING_KEY) -> None:
        self.routing_key = check_routing_key(routing_key)
        self.routing_check = RoutingCheck(routing_key)
        self._nodes = Nodes([with_heartbeat(node, JOBS_HEARTBEAT_S) for node in nodes_of(url).urls])
        self.timeout = timeout
        self._on_reply = on_reply
        self._link: JobChannel | None = None
        self._has_connected = False
        self._lost_at = -math.inf
        self._linking = asyncio.Lock()
        self._failure: BrokerUnreachable | None = None  # The error of the last failed connection attempt.
        self._loop: asyncio.AbstractEventLoop | None = None  # Set while the connection is open.

    def __str__(self) -> str:
        return str(self._nodes)

    @property
    def user(self) -> str | None:
        """The user name that is sent as each job's `user_id`, or None with certificate authentication."""
        return user_of(self._nodes.urls[0])

    @property
    def is_failing_over(self) -> bool:
        """Whether the connection was lost so recently that the broker may still be electing new queue leaders.

        During an election, the broker may reject (nack) jobs.
        """
        return time.monotonic() < self._lost_at + _ELECTION_S

    def is_worth_retrying(self, error: BrokerUnreachable) -> bool:
        """Return whether a call that still has time should call `linked` again after this error."""
        return self._has_connected and isinstance(self.timeout, FirstConnection) and not error.final

    def open_lazily(self) -> None:
        """Let the first call connect, so that connecting counts towards that call's timeout."""
        self._loop = asyncio.get_running_loop()

    async def open(self) -> None:
        """Connect.

        Raises:
            BrokerUnreachable: no connection within the timeout.
        """
        self.open_lazily()
        await self.linked()

    async def close(self) -> None:
        """Disconnect. Never raises or blocks for long."""
        self._loop = None
        if self._link is not None:
            await self._link.close()

    async def linked(self) -> JobChannel:
        """Return an open channel, reconnecting if necessary.

        Raises:
            BrokerUnreachable: the link was lost and not restored within the timeout.
            HeimdallError: the client is closed, or was opened in another event loop.
        """
        if self._loop not in (None, asyncio.get_running_loop()):
            raise HeimdallError(
                "the client was opened in another event loop: open a separate client in each loop, or use "
                "asyncio.run_coroutine_threadsafe"
            )
        known, began = self._failure, time.monotonic()
        async with self._linking:
            self._check_open()
            if self._link is not None and self._link.lost.done():
                if self._link.lost.result() not in {REFUSES_ALL, ABANDONED}:
                    self._lost_at = time.monotonic()
                    logger.warning("lost the connection to RabbitMQ (%s); reconnecting", self._link.lost.result())
                lost, self._link = self._link, None
                await lost.close()
            if self._link is None:
                # Time spent waiting for other tasks' attempts counts towards this call's timeout.
                left_s, min_s = self.timeout - (time.monotonic() - began), self.timeout / 10
                failure = None if self._failure is known else self._failure
                if failure is not None and (failure.final or left_s < min_s):
                    raise copy(failure)
                self._link = await self._new_link(max(left_s, min_s))
                self._has_connected = True
            return self._link

    async def _new_link(self, timeout: float) -> JobChannel:
        try:
            link = await open_channel(self._nodes, self._on_reply, timeout=timeout, routing_key=self.routing_key)
        except BrokerUnreachable as error:
            self._failure = copy(error)  # The original's traceback would keep the caller's job in memory.
            raise
        try:
            self._check_open()
        except HeimdallError:  # `close` came meanwhile, and could not close this link.
            await link.close()
            raise
        return link

    def _check_open(self) -> None:
        if self._loop is None:
            raise HeimdallError("the client is closed: use it inside `async with HeimdallClient(url) as client`")

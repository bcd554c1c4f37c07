"""Background tasks of the map: receive events and workers' replies, probe the broker, and drop old data."""

import asyncio
import logging
import math
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from aio_pika.abc import AbstractConnection

from heimdall.client.outcomes import Outcomes
from heimdall.client.transport.channel import nodes_of
from heimdall.client.transport.subscriber import listen
from heimdall.errors import BrokerUnreachable
from heimdall.infra.rabbitmq.connect import as_it_is, connect, in_words, was_cancelled
from heimdall.infra.tasks import cancel_all
from heimdall_apps.map.history import restore
from heimdall_apps.map.state import LiveState
from heimdall_apps.map.workers import Workers, ask_workers

logger = logging.getLogger(__name__)

_RETRY_S: Final = 2.0
_RETRY_TIMEOUT_S: Final = 5.0
"""Seconds to keep trying to connect to the broker before the map page shows a connection error."""
_FORGET_EVERY_S: Final = 1.0
_PROBE_EVERY_S: Final = 2.0
_PROBE_S: Final = 4.0
"""Timeout for the broker to answer a liveness probe. AMQP heartbeats would take 20 s to detect a failure."""


@dataclass(slots=True)
class Feeds:
    """The data and the connection status that the live map shows.

    Attributes:
        url: the broker's URL, including the password.
        lost: the reason why no events arrive, or None while connected.
        silence: the reason why the broker seems unresponsive, or None while it answers.
        ready_s: the time at which the current subscription to events began.
        gap: the reason for the last interruption of events, or None if there has been none.
        gaps: the number of interruptions so far.
        started_s: the Unix time at which the map started.
        outcomes: the workers' Redis, from which the map starts, or None.
        has_history: whether the results from before the start were read from there.
    """

    url: str
    state: LiveState
    workers: Workers = field(default_factory=Workers)
    lost: str | None = "connecting to the broker"
    silence: str | None = None
    ready_s: float = -math.inf
    gap: str | None = None
    gaps: int = 0
    started_s: float = field(default_factory=time.time)
    outcomes: Outcomes | None = None
    has_history: bool = False

    @property
    def trouble(self) -> str | None:
        """A description of the current connection problem, or None if events can be received."""
        return self.silence or self.lost

    @property
    def broker(self) -> str:
        """The broker's URL without its password."""
        return str(nodes_of(self.url))

    def now_s(self) -> float:
        """Return the event loop's time, which is the clock for all times in the live map's state."""
        return asyncio.get_running_loop().time()


@asynccontextmanager
async def receiving(feeds: Feeds) -> AsyncIterator[None]:
    """Run the live map's background tasks for the duration of an `async with` block."""
    subscribed = asyncio.Event()
    restoring = asyncio.create_task(_restore(feeds, subscribed))
    others = (
        _receive_events(feeds, subscribed, restoring),
        _probe(feeds),
        ask_workers(feeds.url, feeds.workers),
        _forget(feeds),
    )
    tasks = {restoring, *map(asyncio.create_task, others)}
    try:
        yield
    finally:
        await cancel_all(tasks)


async def _restore(feeds: Feeds, subscribed: asyncio.Event) -> None:
    """Read the stored results once events are being collected, so that no result falls between the two."""
    if feeds.outcomes is not None:
        await subscribed.wait()
        async with feeds.outcomes:
            feeds.has_history = await restore(feeds.state, feeds.outcomes, feeds.now_s())


async def _receive_events(feeds: Feeds, subscribed: asyncio.Event, restoring: asyncio.Task[None]) -> None:
    def ready() -> None:
        subscribed.set()
        feeds.lost, feeds.ready_s = None, feeds.now_s()

    def lost(reason: str) -> None:
        feeds.lost, feeds.gap = f"no results are received from {feeds.broker}: {reason}", reason
        feeds.gaps += 1

    while not was_cancelled():  # The library may swallow it while it closes a connection.
        try:
            async with aclosing(listen(feeds.url, patience_s=_RETRY_TIMEOUT_S, on_ready=ready, on_lost=lost)) as events:
                async for event in events:
                    if not restoring.done():  # Tracks need the earlier fixes first.
                        await asyncio.wait({restoring})
                    feeds.state.add(event, feeds.now_s())
        except BrokerUnreachable as error:
            feeds.lost = str(error)
        except Exception as error:  # Whatever it is, the page must not wait for events in vain.
            feeds.lost = f"no events are received: {in_words(error)}"
            logger.exception(feeds.lost)
        await asyncio.sleep(_RETRY_S)


async def _probe(feeds: Feeds) -> None:
    """Probe the broker regularly, on a separate connection."""
    while not was_cancelled():
        try:
            connection = await connect(nodes_of(feeds.url), as_it_is, timeout=_PROBE_S)
        except Exception as error:  # Mostly `BrokerUnreachable`.
            feeds.silence = in_words(error)
        else:
            try:
                feeds.silence = await _until_silent(connection, feeds)
            finally:
                await connection.close()
        await asyncio.sleep(_PROBE_EVERY_S)


async def _until_silent(connection: AbstractConnection, feeds: Feeds) -> str:
    """Probe the broker until it stops answering, and return a description of the failure."""
    try:
        channel = await connection.channel()
        while True:
            async with asyncio.timeout(_PROBE_S):
                await channel.set_qos(prefetch_count=1)  # Every user may do this.
            feeds.silence = None
            await asyncio.sleep(_PROBE_EVERY_S)
    except TimeoutError:
        return f"{feeds.broker} does not respond: the data shown is old"
    except Exception as error:
        return f"{feeds.broker}: {in_words(error)}"
    except asyncio.CancelledError:  # aio-pika cancels pending calls itself when the connection breaks.
        if was_cancelled():
            raise
        return f"{feeds.broker} does not respond: the data shown is old"


async def _forget(feeds: Feeds) -> None:
    while True:
        await asyncio.sleep(_FORGET_EVERY_S)
        feeds.state.forget(feeds.now_s())
        feeds.workers.forget(feeds.now_s() - feeds.state.limits.forget_s)

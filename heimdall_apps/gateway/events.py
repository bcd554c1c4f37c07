"""Server-Sent Events: one subscription to the broker, a short history, and a stream for each listener."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any, Final

import orjson

from heimdall.client.transport.backlog import Backlog, open_backlog
from heimdall.client.transport.job_message import check_job_id
from heimdall.client.transport.subscriber import RawEvent
from heimdall.errors import reason_of
from heimdall.infra.rabbitmq.connect import was_cancelled
from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.tokens import Caller

logger = logging.getLogger(__name__)

KEPT: Final = 1000
"""Number of recent events kept for listeners that reconnect."""
_WAITING: Final = 2 * KEPT
"""Maximum number of events queued for one listener.

A listener that falls further behind is disconnected, and may reconnect to catch up. Events that are not for it count
too, so all listeners together hold only the newest frames.
"""
_BEAT_S: Final = 15.0
_BEAT: Final = b": \n\n"
_GAP: Final = b"event: gap\ndata: {}\n\n"
_PATIENCE_S: Final = 5.0
_READ_EVERY_S: Final = 60.0
"""Seconds between reads of the event queue while there are no listeners. The broker may delete unused queues."""
_RETRY_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class SentEvent:
    """An event, serialised for sending as a Server-Sent Event.

    Attributes:
        name: the event's id, from the job id and the sample number; a listener sends it back when it reconnects.
        frame: the Server-Sent Event.
    """

    name: str
    session: str | None
    publisher: str | None
    frame: bytes


_BREAK: Final = SentEvent("", None, None, _GAP)
"""A marker in the event history where the broker connection was lost. Listeners receive it as a `gap` event."""


class Listener:
    """One listener's stream of events.

    Args:
        caller: the authenticated caller, who receives only the events that they may see.
        session: the session to filter by, or None for all sessions.
    """

    def __init__(self, caller: Caller, session: str | None) -> None:
        self.caller, self._session = caller, session
        self._waiting: asyncio.Queue[bytes | None] = asyncio.Queue(_WAITING)
        self._offered = 0
        self._queued_at: deque[int] = deque()
        """For each queued frame, the number of events that had been offered by then."""

    def concerns(self, event: SentEvent) -> bool:
        """Return whether the event passes this listener's session filter and permissions."""
        return event is _BREAK or (self._session in (None, event.session) and self.caller.owns(event.publisher))

    def offer(self, event: SentEvent) -> bool:
        """Queue an event if it concerns this listener. Returns False, and ends the stream, if that is far behind."""
        self._offered += 1
        if self._queued_at and self._offered - self._queued_at[0] > _WAITING:
            self.end()
            return False
        return self.tell(event.frame) if self.concerns(event) else True

    def tell(self, frame: bytes) -> bool:
        """Queue a frame. Returns False, and ends the stream, if the queue is full."""
        try:
            self._waiting.put_nowait(frame)
        except asyncio.QueueFull:
            self.end()
            return False
        self._queued_at.append(self._offered)
        return True

    def end(self) -> None:
        """End the stream and drop the queued frames; the listener can get them by reconnecting."""
        while not self._waiting.empty():
            self._waiting.get_nowait()
        self._queued_at.clear()
        self._waiting.put_nowait(None)

    async def frames(self) -> AsyncIterator[bytes]:
        """Yield frames as they arrive, and a comment as keep-alive when there are none."""
        yield _BEAT  # So that the response starts at once.
        while True:
            try:
                async with asyncio.timeout(_BEAT_S):
                    frame = await self._waiting.get()
            except TimeoutError:
                yield _BEAT
                continue
            if frame is None:
                return
            self._queued_at.popleft()
            yield frame


class EventHub:
    """Distributes events from the broker to the listeners. Without listeners, events are buffered at the broker.

    Args:
        url: the broker's URL, with a user who may subscribe to events.
        streams: maximum number of open streams.
    """

    def __init__(self, url: str, streams: int) -> None:
        self._url, self._streams = url, streams
        self._unread: deque[RawEvent] = deque(maxlen=KEPT)
        self._kept: deque[SentEvent] = deque(maxlen=KEPT)
        self._listeners: set[Listener] = set()
        self._backlog: Backlog | None = None
        self._reading = asyncio.Lock()
        self.trouble: str | None = "connecting to the broker"
        """The reason why events are not being received, or None if the subscription works."""

    @property
    def listening(self) -> int:
        """Number of open streams."""
        return len(self._listeners)

    async def run(self) -> None:
        """Receive events until cancelled; reconnects after a lost connection."""
        while not was_cancelled():  # The library may swallow a cancellation while it closes a connection.
            try:
                async with open_backlog(self._url, KEPT, self.take, timeout=_PATIENCE_S) as backlog:
                    self._on_ready(backlog)
                    self.trouble = await self._until_lost(backlog)
            except Exception as error:  # Mostly `BrokerUnreachable`. Nobody else would try again.
                self.trouble = reason_of(error)
            logger.warning("cannot receive events from RabbitMQ (%s); retrying", self.trouble)
            await asyncio.sleep(_RETRY_S)

    def take(self, raw: RawEvent) -> None:
        """Store an event and send it to the listeners that may see it."""
        self._unread.append(raw)
        if not self._listeners:
            return
        for event in self._read():
            self._tell(event)

    async def open(self, caller: Caller, session: str | None, last: str | None) -> Listener:
        """Open a stream that continues after the listener's last event.

        If that event is no longer stored, the stream starts with a `gap`, followed by all stored events.

        Raises:
            GatewayProblem: too many streams are open.
        """
        if self._backlog is not None:
            async with self._reading:
                await self._backlog.read()
        caller_streams = sum(listener.caller.name == caller.name for listener in self._listeners)
        if caller_streams >= self._streams // 2:  # So that one caller cannot block the others.
            raise GatewayProblem(
                "too_many_requests",
                f"you already have {caller_streams} open event streams, which is the limit: close one",
            )
        if len(self._listeners) >= self._streams:
            raise GatewayProblem(
                "unavailable",
                f"the gateway already has {self._streams} open event streams, which is the limit: try again later",
            )
        self._read()
        listener = Listener(caller, session)
        if last is not None:
            missed = self._since(last)
            if missed is None:
                listener.tell(_GAP)
            for event in self._kept if missed is None else missed:
                if listener.concerns(event):
                    listener.tell(event.frame)
        self._listeners.add(listener)
        return listener

    def close(self, listener: Listener) -> None:
        """Remove a stream that has ended."""
        self._listeners.discard(listener)

    def end(self) -> None:
        """End all streams."""
        for listener in self._listeners:
            listener.end()

    def _tell(self, event: SentEvent) -> None:
        self._listeners -= {listener for listener in self._listeners if not listener.offer(event)}

    def _read(self) -> list[SentEvent]:
        """Parse the pending events, add them to the history, and return them.

        Parsing is deferred until there is a listener, because most events are never read.
        """
        new = [event for raw in self._unread if (event := _sent_event(raw)) is not None]
        self._unread.clear()
        self._kept.extend(new)
        return new

    def _since(self, last: str) -> list[SentEvent] | None:
        names = [event.name for event in self._kept]
        if last not in names:
            return None
        return [event for event in list(self._kept)[names.index(last) + 1 :] if event.name != last]

    async def _until_lost(self, backlog: Backlog) -> str:
        """Consume events until the connection is lost, and return the reason.

        Events are consumed continuously while there are listeners, and otherwise once a minute.
        """
        while not backlog.lost.done():
            async with self._reading:
                await backlog.read()
                if not self._listeners:
                    await backlog.pause()
            await asyncio.wait({backlog.lost}, timeout=_READ_EVERY_S)
        return backlog.lost.result()

    def _on_ready(self, backlog: Backlog) -> None:
        self._backlog, self.trouble = backlog, None
        self._read()
        if self._kept:
            self._kept.append(_BREAK)
        self._tell(_BREAK)  # Also at the first connection: a stream may have been opened before it.


def _sent_event(raw: RawEvent) -> SentEvent | None:
    try:
        data: dict[str, Any] = orjson.loads(raw.body)["data"]
        name = f"{check_job_id(data['job_id'])}/{int(data.get('sample') or 0)}"
    except (ValueError, KeyError, TypeError) as error:
        logger.warning("ignored an invalid event: %r", error)
        return None
    lines = raw.body.replace(b"\r", b"").replace(b"\n", b"\ndata: ")
    frame = b"id: %s\nevent: %s\ndata: %s\n\n" % (name.encode(), raw.key.encode(), lines)
    return SentEvent(name, data.get("session_id"), data.get("publisher"), frame)

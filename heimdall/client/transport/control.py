"""Send commands to all workers or one of them through the control exchange, and collect their replies."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from typing import Final
from uuid import uuid4
from weakref import WeakValueDictionary

import aio_pika
from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractIncomingMessage
from aio_pika.exceptions import ChannelClosed, DeliveryError, PublishError
from pydantic import ValidationError
from yarl import URL

from heimdall.client.transport.channel import check_url, nodes_of, user_of
from heimdall.client.transport.job_message import REPLY_TO
from heimdall.errors import BrokerUnreachable
from heimdall.infra.rabbitmq.connect import broker_errors, open_connection, was_cancelled
from heimdall.infra.tasks import cancel_all
from heimdall.wire.control import ALL_WORKERS, COMMAND, EXCHANGE, MODEL_HEADER, CommandReply

ROLL_CALL_S: Final = 1.0
"""Seconds to wait for replies to a ping. Workers normally reply within milliseconds."""
_PATIENCE_S: Final = 5.0
"""Timeout in seconds for connecting, and for the first reply."""
REQUEST_S: Final = 15.0
"""Timeout in seconds for a request to the broker.

While a node is silent, a channel that touches one of its queues stalls for the 7 s in which Erlang tries to reach it.
"""
_CONFIRM_S: Final = 2.0
"""Seconds after which a command counts as sent without a confirm, if the broker still responds."""
_TOGETHER_S: Final = 0.2
"""Extra seconds to wait after a pinged worker has replied, to detect a second worker with the same name."""

Replies = dict[str, CommandReply]
"""Replies keyed by worker instance name, or by `INSTANCE/PROCESS` if several processes share a name."""


class SentCommand:
    """A control command that has been sent to the workers, with the replies received so far.

    Args:
        command_id: correlation id of the replies.
    """

    def __init__(self, command_id: str) -> None:
        self.command_id = command_id
        self.replies: Replies = {}
        self._processes: dict[str, dict[str | None, CommandReply]] = {}
        self._news = asyncio.Event()

    @property
    def counts(self) -> dict[str, int]:
        """The number of processes that replied under each worker name. A count above 1 is a misconfiguration."""
        return {instance: len(processes) for instance, processes in self._processes.items()}

    def add(self, reply: CommandReply) -> None:
        """Add a reply."""
        known = self._processes.setdefault(reply.instance, {})
        known[reply.process] = reply
        if len(known) > 1:
            self.replies.pop(reply.instance, None)
            self.replies |= {f"{reply.instance}/{process}": known_reply for process, known_reply in known.items()}
        else:
            self.replies[reply.instance] = reply
        self._news.set()

    async def until(
        self, enough: Callable[[Replies], bool], timeout: float, on_answer: Callable[[Replies], None] = lambda _: None
    ) -> Replies:
        """Wait until `enough(replies)` is true or the timeout expires, and return the replies.

        Args:
            timeout: longest wait, in seconds.
            on_answer: called with all replies so far whenever a new one arrives.
        """
        try:
            async with asyncio.timeout(timeout):
                while not enough(self.replies):
                    self._news.clear()
                    await self._news.wait()
                    on_answer(self.replies)
        except TimeoutError:
            pass
        return dict(self.replies)


class Fleet:
    """Sends commands to the workers on a broker's virtual host. Create it with `open_fleet`."""

    def __init__(self, channel: AbstractChannel, user: str | None) -> None:
        self.user = user
        """The user who sends the commands, validated by the broker."""
        self._channel = channel
        self._pending: WeakValueDictionary[str, SentCommand] = WeakValueDictionary()

    async def roll_call(
        self, key: str = ALL_WORKERS, command: str = "ping", *, enough: Callable[[Replies], bool] = bool
    ) -> Replies:
        """Ping the workers and return their replies. Each says whether that worker accepts this user's commands.

        Args:
            command: another command that workers answer at once, such as `info`.
            enough: whether all expected workers have replied. Until then, a call to all waits a few seconds longer.
        """
        sent = await self.ask(command, key)
        if sent is None:
            return {}
        if key != ALL_WORKERS:
            await sent.until(bool, _PATIENCE_S)
            await asyncio.sleep(_TOGETHER_S)
            return dict(sent.replies)
        await asyncio.sleep(ROLL_CALL_S)
        return await sent.until(enough, _PATIENCE_S - ROLL_CALL_S)

    async def ask(
        self, command: str, key: str = ALL_WORKERS, *, model: str | None = None, **fields: str
    ) -> SentCommand | None:
        """Send a command. Returns None if there is no worker to receive it.

        Args:
            model: the registered model whose workers should act. The others only reply.

        Raises:
            BrokerUnreachable: the connection was lost.
        """
        document = COMMAND.validate_python({"command": command, "command_id": uuid4().hex} | fields)
        sent = self._pending[document.command_id] = SentCommand(document.command_id)
        message = aio_pika.Message(
            document.model_dump_json(exclude_none=True).encode(),
            headers=None if model is None else {MODEL_HEADER: model},
            content_type="application/json",
            correlation_id=document.command_id,
            message_id=document.command_id,
            reply_to=REPLY_TO,
            user_id=self.user,
        )
        with broker_errors("the broker did not accept the command"):
            try:
                await self._publish(message, key, sent)
            except PublishError:
                return None
            except DeliveryError:
                # The queues of a dead node stay bound. The broker then nacks a command that the others have received.
                return sent
            except ChannelClosed as error:
                if "NOT_FOUND" in str(error):  # No worker has declared the exchange yet.
                    return None
                raise
            except TimeoutError:
                raise BrokerUnreachable(
                    f"the broker did not accept the command within {REQUEST_S:g} s; `heimdall doctor` shows whether it "
                    "has a resource alarm"
                ) from None
            except asyncio.CancelledError:
                if was_cancelled():
                    raise
                raise BrokerUnreachable("the broker stopped responding") from None
        return sent

    async def _publish(self, message: aio_pika.Message, key: str, sent: SentCommand) -> None:
        """Publish a command, and wait for a sign that the broker has routed it.

        The confirm is one such sign, but it stays away while any worker's queue is on a silent node. A worker's reply
        is another, and so is the broker's answer to a later request on the same channel.
        """
        exchange = await self._channel.get_exchange(EXCHANGE, ensure=False)
        confirmed = asyncio.ensure_future(exchange.publish(message, key, mandatory=True))
        replied = asyncio.ensure_future(sent.until(bool, _CONFIRM_S))
        try:
            await asyncio.wait({confirmed, replied}, return_when=asyncio.FIRST_COMPLETED)
            if not confirmed.done() and not sent.replies:
                async with asyncio.timeout(REQUEST_S - _CONFIRM_S):
                    await self._channel.set_qos(prefetch_count=0)  # Changes nothing, and needs no permission.
            if confirmed.done():
                confirmed.result()
        finally:
            await cancel_all({confirmed, replied})

    async def listen(self) -> None:
        """Start to receive replies."""
        replies = await self._channel.get_queue(REPLY_TO, ensure=False)
        await replies.consume(self._on_reply, no_ack=True)

    async def _on_reply(self, message: AbstractIncomingMessage) -> None:
        sent = self._pending.get(message.correlation_id or "")
        if sent is not None and (reply := _read_reply(message.body)) is not None:
            sent.add(reply)


def _read_reply(body: bytes) -> CommandReply | None:
    """Parse a worker's reply, dropping any fields that this release cannot read.

    Return None if the reply does not identify the worker.
    """
    try:
        return CommandReply.model_validate_json(body)
    except ValidationError as error:
        unreadable = {str(issue["loc"][0]) if issue["loc"] else "instance" for issue in error.errors()}
    if "instance" in unreadable:
        return None
    fields = {key: value for key, value in json.loads(body).items() if key not in unreadable}
    if essential := sorted(unreadable & {"ok", "serving"}):
        detail = (
            f"its reply cannot be read (fields: {', '.join(essential)}), because the worker runs another release of "
            "Heimdall: upgrade this program"
        )
        fields |= {"ok": False, "detail": detail}
    unknown: dict[str, object] = {"command_id": None, "command": None, "detail": "", "state": "unknown", "serving": []}
    return CommandReply.model_validate(unknown | fields)


@asynccontextmanager
async def open_fleet(url: str, timeout: float = _PATIENCE_S) -> AsyncIterator[Fleet]:
    """Connect to the broker, and yield a `Fleet` for sending commands to its workers.

    Raises:
        CaptureError: the URL is not valid.
        BrokerUnreachable: no connection within the timeout, or the login was refused.
    """
    connection = await connect(url, timeout)
    try:
        yield await _fleet(connection, user_of(check_url(url)))
    finally:
        await connection.close()


async def _fleet(connection: AbstractConnection, user: str | None) -> Fleet:
    with broker_errors("cannot subscribe to the workers' answers"):
        async with asyncio.timeout(REQUEST_S):
            channel = await connection.channel(publisher_confirms=True, on_return_raises=True)
            fleet = Fleet(channel, user)
            await fleet.listen()
    return fleet


async def connect(url: str, timeout: float = _PATIENCE_S) -> AbstractConnection:
    """Open a connection for an operator's command.

    Raises:
        CaptureError: the URL is not valid.
        BrokerUnreachable: no connection within the timeout, or the login was refused.
    """

    async def attempt(node: URL) -> tuple[AbstractConnection, AbstractConnection]:
        connection = await open_connection(node, "heimdall ctl")
        return connection, connection

    nodes = nodes_of(url)
    with broker_errors(f"no connection to {nodes}"):
        async with asyncio.timeout(timeout):
            return await nodes.first(attempt, timeout)


def all_of(expected: Collection[str]) -> Callable[[Replies], bool]:
    """Return a predicate that is true once all the expected worker instances have replied."""
    return lambda answers: all(instance in answers for instance in expected)


def is_duplicate(name: str) -> bool:
    """Return whether a reply's key has the form `INSTANCE/PROCESS`, which marks a duplicate worker name."""
    return "/" in name

"""Send commands to Redis on persistent connections, in the caller's own task, within a time limit.

For each command, redis-py's own client takes a connection from its pool, and starts a task and two timers. For a lone
job this takes longer than Redis and the network together, and under load, each further turn of the event loop waits for
the features of another batch. So only redis-py's connections are used.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache
from hashlib import sha1
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode

import redis.exceptions
from redis.asyncio import BlockingConnectionPool, ConnectionPool, SSLConnection
from redis.asyncio.connection import AbstractConnection
from redis.exceptions import NoPermissionError, NoScriptError, RedisError, ResponseError

Word = bytes | str | int | float
FAILURES: Final = (RedisError, OSError, TimeoutError)
"""What a call raises if Redis does not answer, or refuses."""
_IGNORED: Final = frozenset({"protocol", "decode_responses", "encoding"})
"""URL parameters that are ignored: outcomes are bytes, and must not be decoded as text."""


class RedisClient:
    """Serves one call at a time per connection, and opens another connection if all are in use. Made by `connect`.

    A call may be cancelled. Its connection is then closed, so that no other call reads its reply.

    Args:
        pool: makes the connections. Its `socket_timeout` limits each call as a whole.
    """

    def __init__(self, pool: ConnectionPool) -> None:
        self._pool = pool
        self._timeout_s: float | None = pool.connection_kwargs.get("socket_timeout")
        self._idle: list[AbstractConnection] = []
        self.encrypted = issubclass(pool.connection_class, SSLConnection)

    async def execute(self, *words: Word) -> Any:
        """Send a command, and return the reply. An error inside a list is an element of it. Raises `FAILURES`."""
        return (await self.pipeline([words]))[0]

    async def pipeline(self, commands: Sequence[Sequence[Word]]) -> list[Any]:
        """Send commands in one write, and return their replies. Raises like `execute`, for the first that fails."""
        idle = self._idle
        connection = idle.pop() if idle else self._new_connection()
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._pool.ensure_connection(connection)
                await connection.send_packed_command(connection.pack_commands(commands))
                replies = [await _reply(connection) for _ in commands]
        except TimeoutError:
            raise redis.exceptions.TimeoutError(f"Timeout: no answer within {self._timeout_s} s") from None
        finally:
            idle.append(connection)
            if idle is not self._idle:
                await _close(idle)
        for reply in replies:
            if isinstance(reply, ResponseError):
                raise reply
        return replies

    async def close(self) -> None:
        """Close all connections, those in use after their command. The next command opens a new one."""
        idle, self._idle = self._idle, []
        await _close(idle)

    def _new_connection(self) -> AbstractConnection:
        connection: AbstractConnection = self._pool.make_connection()  # type: ignore[no-untyped-call]
        connection.socket_timeout = None  # With one, each write needs a task, whose cancellation may be lost.
        return connection


def connect(url: str, timeout: float) -> RedisClient:
    """A client whose calls end within `timeout` seconds and are never retried. It connects at the first call."""
    address, _, query = url.partition("?")
    kept = [(name, value) for name, value in parse_qsl(query, keep_blank_values=True) if name not in _IGNORED]
    pool = BlockingConnectionPool.from_url(
        f"{address}?{urlencode(kept)}" if kept else address,
        socket_timeout=timeout,
        socket_connect_timeout=timeout,
        retry=None,
        retry_on_error=[],
        # With protocol 3, redis-py takes a connection that Redis has closed for one with a maintenance message.
        protocol=2,
    )
    # Of the class that the URL asks for: TCP, TLS or a Unix domain socket.
    pool.connection_class = type("RedisConnection", (_Closable, pool.connection_class), {})
    return RedisClient(pool)


async def run_script(client: RedisClient, script: str, keys: Sequence[str], arguments: Sequence[Word]) -> Any:
    """Run a Lua script, and load it first if Redis does not have it."""
    words = ("EVALSHA", _digest(script), len(keys), *keys, *arguments)
    try:
        return await client.execute(*words)
    except NoScriptError:
        await client.execute("SCRIPT", "LOAD", script)
        return await client.execute(*words)


@cache
def _digest(script: str) -> str:
    return sha1(script.encode(), usedforsecurity=False).hexdigest()


class _Closable(AbstractConnection):
    """A connection that Redis may close: at once, saying why, or between the check and the write."""

    _unanswered = False

    async def on_connect_check_health(self, check_health: bool = True) -> None:  # noqa: FBT001, FBT002 - redis-py's signature
        """Start the handshake. With a login, it awaits the answer to its first command by itself."""
        self._unanswered = not (self.username or self.password)
        await super().on_connect_check_health(check_health)

    async def send_packed_command(self, command: bytes | str | Iterable[bytes], check_health: bool = True) -> None:  # noqa: FBT001, FBT002 - redis-py's signature
        """Send a command; on a new connection, only after Redis has answered once.

        Redis gives its reason for refusing a connection, such as too many clients, and closes it. A second write would
        then fail with a reset connection, and the reason would stay unread.
        """
        if self._unanswered:
            self._unanswered = False
            await self.send_command("PING", check_health=False)
            with suppress(NoPermissionError):
                await self.read_response()
        try:
            await super().send_packed_command(command, check_health)
        except RuntimeError as error:  # Raised by uvloop; asyncio's own loop discards the data.
            raise redis.exceptions.ConnectionError(f"the connection was closed: {error}") from error


async def _reply(connection: AbstractConnection) -> Any:
    """Read a reply. A refusal is returned, so that the replies after it are read too; other errors disconnect."""
    try:
        return await connection.read_response()
    except ResponseError as refusal:
        return refusal


async def _close(connections: list[AbstractConnection]) -> None:
    while connections:
        with suppress(*FAILURES):  # Redis does not read what is still to be sent.
            await connections.pop().disconnect()

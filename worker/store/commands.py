"""Send the commands of every batch to Redis on persistent connections, in the caller's own task.

For each command, redis-py takes a connection from its pool, starts a task and two timers, and adds retries and metrics
that are disabled here. For a lone job this takes longer than Redis and the network together, and under load, each
further turn of the event loop waits for the features of another batch.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import redis.exceptions
from redis.asyncio import Redis
from redis.asyncio.connection import AbstractConnection
from redis.exceptions import RedisError, ResponseError

Word = bytes | str | int


class Commands:
    """Serves one call at a time per connection, and opens another connection if all are in use.

    A call may be cancelled. Its connection is then closed, so that no other call reads its reply.

    Args:
        client: client whose settings the connections use. Its `socket_timeout` limits each call as a whole.
    """

    def __init__(self, client: Redis) -> None:
        self._pool = client.connection_pool
        self._timeout_s: float | None = self._pool.connection_kwargs.get("socket_timeout")
        self._idle: list[AbstractConnection] = []

    async def execute(self, *words: Word) -> Any:
        """Send a command.

        Args:
            words: name and arguments of the command.

        Returns:
            Redis's reply. An error inside a list is returned as an element.

        Raises:
            redis.exceptions.RedisError, OSError, TimeoutError: Redis does not answer, or refuses.
        """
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


async def _reply(connection: AbstractConnection) -> Any:
    """Read a reply. A refusal is returned, so that the replies after it are read too; other errors disconnect."""
    try:
        return await connection.read_response()
    except ResponseError as refusal:
        return refusal


async def _close(connections: list[AbstractConnection]) -> None:
    while connections:
        with suppress(TimeoutError, RedisError, OSError):  # Redis does not read what is still to be sent.
            await connections.pop().disconnect()

"""One broker connection for each login in use."""

from typing import Final

from heimdall.amqp.job_message import JobMessage
from heimdall.amqp.reconnecting import Connection
from heimdall.amqp.replies import RawReply
from heimdall.amqp.rpc import RpcClient
from heimdall.gateway.tokens import Caller

_CONNECT_S: Final = 3.0


class Logins:
    """Publishes each job with its caller's login. Connects when a login is first used, and keeps the connection."""

    def __init__(self) -> None:
        self._asker = RpcClient()
        self._connections: dict[str, Connection] = {}

    async def ask(self, caller: Caller, job: JobMessage, timeout: float) -> RawReply:
        """Publish a job, and return the worker's reply.

        Raises:
            BrokerUnreachable: no connection within a few seconds, or the login is refused.
            LocalizationTimeout, PublishRefused: see `RpcClient.ask`.
        """
        connection = self._connections.get(caller.url)
        if connection is None:
            connection = self._connections[caller.url] = Connection(caller.url, _CONNECT_S, self._asker.on_reply)
        await connection.open()
        return await self._asker.ask(connection, job, timeout=timeout)

    async def close(self) -> None:
        """Close all connections."""
        for connection in self._connections.values():
            await connection.close()

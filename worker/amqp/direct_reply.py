"""Direct reply-to: which addresses are valid, and which cluster nodes replies can reach.

To find the requester, the broker decodes the address in the channel that replies. If this fails, it closes the whole
connection with code 541: up to RabbitMQ 4.0 for addresses that no broker makes, and before 3.10.11 and 3.11.3 also for
those of a cluster node that is not running.
"""

import asyncio
import base64
import re
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from typing import Final

import structlog
from aiormq.exceptions import ConnectionInternalError

from worker.amqp.connect import LOST, close
from worker.amqp.publishing import Publication
from worker.amqp.stream import StreamConnection

log = structlog.get_logger(__name__)

DIRECT: Final = "amq.rabbitmq.reply-to."
_MAX_NODES: Final = 64
_ADDRESS: Final = re.compile(r"amq\.rabbitmq\.reply-to\.([\w+/]+={0,2})\.[\w+/]+={0,2}", re.ASCII)
# Erlang's external term format: NEW_PID_EXT with an ATOM_UTF8_EXT; then id, serial and creation.
_PROCESS: Final = re.compile(rb"\x83Xv(..)([a-z]+@\d{1,10}).{12}", re.DOTALL)


@lru_cache(maxsize=1024)
def node_of(address: str) -> str | None:
    """The cluster node in a direct reply-to address, such as `reply@40583287`; None if no broker makes such an address.

    The address contains a process id and a key, both in base64. In the process id, a hash replaces the node's name.
    """
    match = _ADDRESS.fullmatch(address)
    if match is None or len(match[1]) % 4:
        return None
    process = _PROCESS.fullmatch(base64.b64decode(match[1]))
    if process is None or int.from_bytes(process[1]) != len(process[2]):
        return None
    return process[2].decode()


class ReplyNodes:
    """Finds out which cluster nodes direct replies can reach, without risking the connection that sends them.

    Args:
        connect: opens a connection. Raises one of `worker.amqp.connect.LOST`.
    """

    def __init__(self, connect: Callable[[], Awaitable[StreamConnection]]) -> None:
        self._connect = connect
        self._reached: set[str] = set()

    async def without_unreachable(self, publications: Sequence[Publication]) -> Sequence[Publication | None]:
        """Replace direct replies to nodes that cannot be reached by None."""
        addresses = [one.routing_key for one in publications if not one.exchange]
        new = {node: address for address in addresses if (node := node_of(address)) and node not in self._reached}
        if not new:
            return publications
        reached = await asyncio.gather(*map(self._reaches, new.values()))
        unreachable = {node for node, yes in zip(new, reached, strict=True) if not yes}
        if len(self._reached) > _MAX_NODES:  # Addresses can be forged: these are not all nodes of a cluster.
            self._reached.clear()
        self._reached |= new.keys() - unreachable
        return [None if node_of(one.routing_key) in unreachable else one for one in publications]

    async def _reaches(self, address: str) -> bool:
        """Reply with a wrong key, which the requester's channel ignores, on a connection of its own."""
        try:
            connection = await self._connect()
            try:
                channel = await (await connection.channel()).get_underlay_channel()
                await channel.basic_publish(b"", routing_key=f"{address.rpartition('.')[0]}.none")
            finally:
                await close(connection)
        except ConnectionInternalError:
            log.warning("reply.node_unreachable", node=node_of(address))
            return False
        except LOST:  # This does not depend on the address.
            pass
        return True

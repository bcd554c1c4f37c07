"""Validate direct reply-to addresses, and check that their cluster nodes are reachable.

The broker decodes the address when a reply is published. If decoding fails, it closes the publisher's whole connection
with code 541. Up to RabbitMQ 4.0, malformed addresses trigger this. Before 3.10.11 and 3.11.3, an address that refers
to a stopped cluster node triggers it too.
"""

import base64
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import lru_cache
from typing import Final

import structlog
from aiormq.exceptions import ConnectionInternalError

from heimdall.infra.rabbitmq.connect import is_lost
from heimdall.infra.rabbitmq.watched import WatchedConnection
from worker.amqp.protocol.publishing import Publication

log = structlog.get_logger(__name__)

DIRECT: Final = "amq.rabbitmq.reply-to."
_MAX_NODES: Final = 64
_ADDRESS: Final = re.compile(r"amq\.rabbitmq\.reply-to\.([\w+/]+={0,2})\.[\w+/]+={0,2}", re.ASCII)
# Erlang's external term format: NEW_PID_EXT with an ATOM_UTF8_EXT; then id, serial and creation.
_PROCESS: Final = re.compile(rb"\x83Xv(..)([a-z]+@\d{1,10}).{12}", re.DOTALL)


@lru_cache(maxsize=1024)
def node_of(address: str) -> str | None:
    """Extract the cluster node, such as `reply@40583287`, from a direct reply-to address.

    The address consists of an Erlang process id and a key, both in base64. The process id identifies the node by a hash
    of its name. Return None if the address is malformed.
    """
    match = _ADDRESS.fullmatch(address)
    if match is None or len(match[1]) % 4:
        return None
    process = _PROCESS.fullmatch(base64.b64decode(match[1]))
    if process is None or int.from_bytes(process[1]) != len(process[2]):
        return None
    return process[2].decode()


class ReplyNodes:
    """Checks which cluster nodes can receive direct replies, using a disposable connection for each check.

    Args:
        connect: opens a connection.
    """

    def __init__(self, connect: Callable[[], Awaitable[WatchedConnection]]) -> None:
        self._connect = connect
        self._reached: set[str | None] = set()

    def unchecked(self, publications: Sequence[Publication], indices: Iterable[int]) -> list[list[int]]:
        """Return those of the indices whose direct replies need a probe first, in one list for each node."""
        by_node: dict[str, list[int]] = {}
        for index in indices:
            publication = publications[index]
            node = None if publication.exchange else node_of(publication.routing_key)
            if node is not None and node not in self._reached:
                by_node.setdefault(node, []).append(index)
        return list(by_node.values())

    async def reaches(self, address: str) -> bool:
        """Return whether the cluster node in a direct reply-to address is reachable.

        A probe is published on a separate connection. The key part of its address is deliberately wrong, so that the
        requesting client never receives the probe.
        """
        try:
            connection = await self._connect()
            try:
                channel = await (await connection.channel()).get_underlay_channel()
                await channel.basic_publish(b"", routing_key=f"{address.rpartition('.')[0]}.none")
            finally:
                await connection.close()
        except ConnectionInternalError:
            log.warning("reply.node_unreachable", node=node_of(address))
            return False
        except Exception as error:  # Any other loss of the connection does not depend on the address.
            if not is_lost(error):
                raise
        if len(self._reached) > _MAX_NODES:  # Forged addresses could make the set grow without limit.
            self._reached.clear()
        self._reached.add(node_of(address))
        return True

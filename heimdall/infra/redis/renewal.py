"""Make redis-py read the certificate files for each new connection, so that a renewed certificate is used.

Its pools reuse connection objects, each of which keeps the TLS context of its first connection.
"""

from collections.abc import Mapping
from typing import Any, Final

from redis.asyncio import RedisCluster
from redis.asyncio.connection import SSLConnection
from redis.asyncio.sentinel import SentinelManagedSSLConnection


class _Renewing(SSLConnection):
    def _connection_arguments(self) -> Mapping[str, Any]:
        self.ssl_context.context = None
        return super()._connection_arguments()


class _RenewingUnderSentinel(_Renewing, SentinelManagedSSLConnection):
    pass


_RENEWING: Final[Mapping[type, type]] = {SSLConnection: _Renewing, SentinelManagedSSLConnection: _RenewingUnderSentinel}


def use_renewed_certificates(client: Any) -> None:
    """Apply this to a client of redis-py that has no connections yet. A client without TLS is left as it is."""
    if isinstance(client, RedisCluster):
        makers = list(client.nodes_manager.startup_nodes.values())
        for_new_nodes = client.nodes_manager.connection_kwargs
        for_new_nodes["connection_class"] = _renewing(for_new_nodes["connection_class"])
    else:
        makers = [client.connection_pool]
    for maker in makers:
        maker.connection_class = _renewing(maker.connection_class)


def _renewing(connection_class: type) -> type:
    return _RENEWING.get(connection_class, connection_class)

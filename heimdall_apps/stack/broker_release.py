"""Find out a broker's RabbitMQ version, and whether its queues let urgent jobs go first."""

from contextlib import suppress
from typing import Any, Final

from heimdall.infra.rabbitmq.watched import WatchedConnection
from worker.amqp.connect import connect_to_any
from worker.runtime.errors import Unavailable

_WITHOUT_PRIORITIES: Final = "3."
"""Quorum queues ignore a message's priority before RabbitMQ 4.0."""


def version_of(connection: WatchedConnection) -> str:
    """Return the version that the broker announced, such as `4.2.5`."""
    transport: Any = connection.transport
    return str(transport.connection.server_properties.get("version", "0"))


def missing_priorities(version: str) -> str | None:
    """Return a warning for users if this RabbitMQ version has no priorities in its queues, or else None."""
    if not version.startswith(_WITHOUT_PRIORITIES):
        return None
    return "urgent jobs wait behind a backlog, because quorum queues support priorities only in RabbitMQ 4 and later"


async def priority_note(urls: str) -> str | None:
    """Ask a broker for its version, and return `missing_priorities` with that version.

    An unreachable broker gives None: whoever uses it next reports that.
    """
    with suppress(Unavailable):
        connection = await connect_to_any(urls, "heimdall version check")
        try:
            version = version_of(connection)
        finally:
            await connection.close()
        if missing := missing_priorities(version):
            return f"this is RabbitMQ {version}: {missing}"
    return None

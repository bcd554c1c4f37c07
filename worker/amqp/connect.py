"""Open connections to the broker, and say why one cannot be opened."""

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import aiormq.exceptions
import structlog
from pamqp.common import FieldTable
from yarl import URL

from heimdall.infra.rabbitmq.connect import is_lost, why_failed
from heimdall.infra.rabbitmq.message import tolerate_bad_content
from heimdall.infra.rabbitmq.nodes import Rotation
from heimdall.infra.rabbitmq.watched import JOBS_HEARTBEAT_S, WatchedConnection
from heimdall.wire.urls import split_urls
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)

STEP_TIMEOUT_S: Final = 15.0
_HEAD_START_S: Final = 3.0
"""Seconds after which the next node of a cluster is tried as well. Opening a session takes dozens of round trips."""


class _Closable(Protocol):
    async def close(self) -> None: ...


def unavailable(url: str, error: BaseException) -> Unavailable:
    """Convert a connection error to `Unavailable`, with a message that contains no credentials."""
    parsed = URL(url)
    port = parsed.port or (5671 if parsed.scheme == "amqps" else 5672)
    return Unavailable(f"RabbitMQ at {parsed.host}:{port}{parsed.path}: {why_failed(error, parsed)}")


async def on_next_node[Opened: _Closable](urls: Rotation[str], attempt: Callable[[str], Awaitable[Opened]]) -> Opened:
    """Call `attempt` with each broker node's URL, and return the first success.

    Raises:
        Unavailable: every node failed. The message lists the reasons.
    """
    return await urls.first(
        attempt, head_start_s=_HEAD_START_S, discard=lambda opened: opened.close(), failed=_all_failed
    )


def _all_failed(errors: dict[str, Exception]) -> Exception:
    unexpected = (error for error in errors.values() if not isinstance(error, Unavailable))
    return next(unexpected, None) or Unavailable("; ".join(map(str, errors.values())))


async def connect(url: str, name: str) -> WatchedConnection:
    """Open one connection.

    Args:
        name: connection name shown by the broker.

    Raises:
        An error for which `is_lost` is true.
    """
    tolerate_bad_content()  # Not on import: the patch affects every user of pamqp in the process.
    with_heartbeat = URL(url).update_query(heartbeat=JOBS_HEARTBEAT_S)
    about: FieldTable = {"connection_name": name}
    connection = WatchedConnection(with_heartbeat, client_properties=about, on_close_failure=_log_close_failure)
    try:
        await connection.connect(timeout=STEP_TIMEOUT_S)
    except aiormq.exceptions.InvalidFrameError as error:
        # aiormq reports which frame it expected, not what the broker answered.
        raise aiormq.exceptions.AMQPConnectionError(connection.reader.refusal or str(error)) from error
    return connection


def _log_close_failure(error: BaseException) -> None:
    log.debug("broker.close_failed", error=repr(error))


async def connect_to_any(urls: str, name: str) -> WatchedConnection:
    """Open one connection, to the first node of a list of URLs that answers.

    Raises:
        Unavailable: no node accepts the connection.
    """

    async def connected(node: str) -> WatchedConnection:
        try:
            return await connect(node, name)
        except Exception as error:
            if not is_lost(error):
                raise
            raise unavailable(node, error) from error

    return await on_next_node(Rotation(split_urls(urls)), connected)

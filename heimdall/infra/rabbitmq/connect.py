"""Open and close connections to the broker."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from typing import Final

from aio_pika.abc import AbstractConnection
from aio_pika.exceptions import AMQPConnectionError, AMQPError, AuthenticationError, ProbableAuthenticationError
from aiormq.exceptions import ChannelInvalidStateError, InvalidFrameError
from tenacity import (
    AsyncRetrying,
    RetryCallState,
    RetryError,
    retry_if_exception,
    stop_after_delay,
    wait_random_exponential,
)
from yarl import URL

from heimdall.errors import BrokerUnreachable, reason_of
from heimdall.infra.connection_advice import described, explain
from heimdall.infra.rabbitmq.library_log import quiet_library
from heimdall.infra.rabbitmq.nodes import Rotation
from heimdall.infra.rabbitmq.watched import WatchedConnection
from heimdall.infra.tasks import keeping_cancellation
from heimdall.wire.urls import trusting_parameter

logger = logging.getLogger(__name__)

_HEARTBEAT_S: Final = 10
"""Default heartbeat interval in seconds. It is longer than that of jobs, because a subscriber whose program blocks for
two intervals loses its queue, and the events in it."""
_FIRST_WAIT_S: Final = 0.1
_LONGEST_WAIT_S: Final = 2.0
_HEAD_START_S: Final = 1.0
"""Seconds after which the next node of a cluster is tried as well. A healthy node nearby answers well within that."""

_CLOSED: Final = "the broker closed the connection"
_SILENT: Final = "the broker does not answer"
_NO_VHOST: Final = (
    "the broker closed the connection after authentication. Check that the virtual host exists, that this user may "
    "access it, and that its connection limit is not reached"
)


class Nodes:
    """The URLs of a broker's nodes. They are tried round-robin, so a node that has just failed is tried last."""

    def __init__(self, urls: Sequence[URL]) -> None:
        self.urls = urls
        self._rotation = Rotation(urls)

    def __str__(self) -> str:
        return " or ".join(map(without_password, self.urls))

    async def first[Prepared](
        self, attempt: Callable[[URL], Awaitable[tuple[AbstractConnection, Prepared]]], timeout: float
    ) -> Prepared:
        """Call `attempt` once on each node, and return what the first successful call has prepared.

        If there is only one node, its exception propagates unchanged.

        Args:
            attempt: returns a new connection, and what it has prepared on it.
            timeout: seconds after which the caller gives up. Every node is tried well before that.

        Raises:
            BrokerUnreachable: `attempt` raised this error for every node.
            ConnectionError: all nodes failed. The message gives the reason for each.
        """
        _, prepared = await self.race(attempt, timeout, discard=lambda opened: opened[0].close())
        return prepared

    async def race[Prepared](
        self,
        attempt: Callable[[URL], Awaitable[Prepared]],
        timeout: float,
        discard: Callable[[Prepared], Awaitable[object]],
    ) -> Prepared:
        """Do as `first` does, for any protocol. `discard` closes what a second successful call has opened."""
        head_start_s = min(_HEAD_START_S, timeout / (len(self.urls) + 1))
        return await self._rotation.first(attempt, head_start_s=head_start_s, discard=discard, failed=self._failure)

    def _failure(self, errors: dict[URL, Exception]) -> Exception:
        for error in errors.values():
            if not is_lost(error) and not isinstance(error, BrokerUnreachable):
                return error
        if all(isinstance(error, BrokerUnreachable) for error in errors.values()):
            return errors.popitem()[1]
        return ConnectionError(self.reasons())

    def reasons(self) -> str:
        """Say why each node failed in the latest call of `first`."""
        errors = self._rotation.errors
        if not errors:
            return _SILENT
        reasons = {url: why_failed(errors[url], url) if url in errors else _SILENT for url in self.urls}
        return "; ".join(f"{url.host_port_subcomponent}: {reason}" for url, reason in reasons.items())


async def connect[Prepared](
    nodes: Nodes, prepare: Callable[[WatchedConnection], Awaitable[Prepared]], *, timeout: float
) -> Prepared:
    """Connect to the broker, with retries, and return the result of `prepare(connection)`.

    Args:
        prepare: sets up the new connection. If it fails, the connection is closed.
        timeout: total seconds allowed for all attempts. Closing a failed connection may take a few seconds more.

    Raises:
        BrokerUnreachable: the timeout expired, or the credentials were rejected.
    """
    failures: list[BaseException] = []
    retrying = AsyncRetrying(
        retry=retry_if_exception(is_lost),
        stop=stop_after_delay(timeout),
        wait=wait_random_exponential(_FIRST_WAIT_S, _LONGEST_WAIT_S),
        after=lambda state: failures.append(_error_of(state)),
    )
    try:
        async with asyncio.timeout(timeout):
            return await retrying(nodes.first, partial(_connect_once, prepare=prepare), timeout)
    except (RetryError, TimeoutError) as error:
        last = why_failed(failures[-1], nodes.urls[0]) if failures else nodes.reasons()
        raise BrokerUnreachable(f"no connection to {nodes} within {timeout:.3g} s: {last}") from (
            failures[-1] if failures else error
        )
    finally:
        failures.clear()  # Their tracebacks refer to this frame.


async def as_it_is(connection: AbstractConnection) -> AbstractConnection:
    """Return the connection unchanged. Pass this to `connect` as `prepare` when no set-up is needed."""
    return connection


async def _connect_once[Prepared](
    url: URL, prepare: Callable[[WatchedConnection], Awaitable[Prepared]]
) -> tuple[AbstractConnection, Prepared]:
    try:
        connection = await open_connection(url)
    except (AuthenticationError, ProbableAuthenticationError) as error:
        raise BrokerUnreachable(
            f"{without_password(url)} rejected the credentials: check the user name and the password in the URL "
            f"({error})",
            final=True,
        ) from error
    try:
        with keeping_cancellation():
            return connection, await prepare(connection)
    except BaseException:
        await connection.close()
        raise


async def open_connection(url: URL, name: str = "heimdall client") -> WatchedConnection:
    """Connect, without retries.

    Args:
        name: the connection name shown in RabbitMQ's management UI.

    Raises:
        AMQPError, OSError, RuntimeError: the connection failed.
    """
    warn_if_unverified(url)
    connection = WatchedConnection(with_heartbeat(url, _HEARTBEAT_S), client_properties={"connection_name": name})
    try:
        with quiet_library():
            await connection.connect()
    except InvalidFrameError as error:
        # The library only says that Connection.OpenOk was expected; the broker closes the connection for no other
        # reason.
        raise AMQPConnectionError(_NO_VHOST if "OpenOk" in str(error) else str(error)) from error
    return connection


def with_heartbeat(url: URL, interval_s: int) -> URL:
    """Return the URL with a heartbeat interval, unless it sets its own."""
    return url if "heartbeat" in url.query else url.update_query(heartbeat=interval_s)


def warn_if_unverified(url: URL) -> None:
    """Log a warning, once per server, if a URL disables TLS certificate verification."""
    if name := trusting_parameter(url):
        _warn_once(name, without_password(url.with_user(None)))


@cache
def _warn_once(parameter: str, server: str) -> None:
    logger.warning(
        "%s turns off certificate verification, so any server can pose as %s: remove that parameter from the URL, and "
        "give the server's CA certificate instead",
        parameter,
        server,
    )


@contextmanager
def broker_errors(message: str) -> Iterator[None]:
    """Convert connection failures in the `with` block to `BrokerUnreachable`, prefixed with `message`."""
    try:
        with keeping_cancellation():
            yield
    except Exception as error:
        if (reason := why_lost(error)) is None:
            raise
        raise BrokerUnreachable(f"{message}: {reason}") from error


def is_lost(error: BaseException) -> bool:
    """Return whether the AMQP libraries raise this error for a failed connection or channel."""
    if type(error) is Exception:  # For calls that are pending when the peer ends the connection without a reason.
        return True
    return isinstance(error, AMQPError | OSError | RuntimeError) and not isinstance(error, BrokerUnreachable)


def is_interruption(error: BaseException) -> bool:
    """Return whether a call was ended by the broker's failure, and neither by a bug nor by its task's cancellation."""
    return (is_lost(error) or isinstance(error, asyncio.CancelledError)) and not was_cancelled()


def why_lost(error: BaseException) -> str | None:
    """Return a description of `error` if it signals a failed connection or channel, otherwise None."""
    if type(error) is Exception:
        return _CLOSED
    if isinstance(error, ChannelInvalidStateError):  # Its text is only the channel's repr.
        return "the connection to the broker was lost"
    return described(error) if is_lost(error) else None


def in_words(error: BaseException) -> str:
    """Describe any error, whether or not it signals a failed connection."""
    return why_lost(error) or reason_of(error)


def _error_of(state: RetryCallState) -> BaseException:
    error = state.outcome.exception() if state.outcome else None
    assert error is not None
    return error


def why_failed(error: BaseException, url: URL) -> str:
    """Say why connecting to a URL failed, with advice."""
    return _CLOSED if type(error) is Exception else explain(error, encrypted=url.scheme == "amqps")


def without_password(url: URL) -> str:
    """Return a URL without its password, for display."""
    return str((url.with_password(None) if url.host else url).with_query(None))  # A Unix socket has no host.


def was_cancelled() -> bool:
    """Return whether the current task was really cancelled.

    The AMQP library also raises CancelledError when the broker stops responding.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0

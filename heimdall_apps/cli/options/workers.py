"""The options that say where the workers are, for the commands that can also locate in their own process."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from heimdall.errors import BrokerUnreachable
from heimdall.wire.job import ROUTING_KEY
from heimdall_apps.cli.options.parameters import DEFAULT_URL, RoutingKey, Url

if TYPE_CHECKING:
    from heimdall.client.asynchronous import HeimdallClient


@dataclass(frozen=True, slots=True)
class WorkerOptions:
    """The broker, and the workers behind it."""

    url: Url = DEFAULT_URL
    routing_key: RoutingKey = ROUTING_KEY

    @asynccontextmanager
    async def client(self, timeout: float | None) -> AsyncIterator[HeimdallClient]:
        """Connect to the broker within `timeout` seconds.

        Raises:
            CaptureError: the URL is not valid.
            BrokerUnreachable: no connection.
        """
        from heimdall.client.asynchronous import HeimdallClient  # noqa: PLC0415 - a local command starts sooner without it

        try:
            async with HeimdallClient(self.url, connect_timeout=timeout, routing_key=self.routing_key) as client:
                yield client
        except BrokerUnreachable as error:
            if self.url != DEFAULT_URL:
                if error.final:
                    raise
                raise BrokerUnreachable(f"{error}. To locate without a broker, give --local instead.") from None
            raise BrokerUnreachable(
                f"{error}. No broker is configured: add --local to locate in this process, start the servers with "
                "`heimdall up`, or name a broker with --amqp-url."
            ) from None

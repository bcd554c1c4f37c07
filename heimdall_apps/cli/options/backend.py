"""Choose whether a command's jobs are located by remote workers or in this process."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from heimdall.client.local import load_here
from heimdall.client.steps.locate import Backend, Here, Workers
from heimdall.errors import BrokerUnreachable, CaptureError, ModelRejected
from heimdall.wire.job import ROUTING_KEY
from heimdall_apps.cli.options.parameters import DEFAULT_URL, RoutingKey, Url, option

if TYPE_CHECKING:
    from heimdall.client.asynchronous import HeimdallClient


@dataclass(frozen=True, slots=True)
class BackendOptions:
    """The options that choose between local computation and remote workers."""

    url: Url = DEFAULT_URL
    routing_key: RoutingKey = ROUTING_KEY
    local: Annotated[bool, option("--local", "Locate without a broker; needs the extra `local`.")] = False
    model: Annotated[
        Path | None,
        option("--model FILE", "An ONNX model file with its contract. Default: the built-in model. Implies --local."),
    ] = None

    @property
    def is_local(self) -> bool:
        """Whether jobs are located in this process."""
        return self.local or self.model is not None

    @contextmanager
    def opened(self, timeout: float | None) -> Iterator[Backend]:
        """Open the backend: load the local model, or connect to the broker within `timeout` seconds.

        Raises:
            CaptureError: the model cannot be used, or the URL is not valid.
            BrokerUnreachable: no connection.
        """
        with nullcontext(self._here()) if self.is_local else Workers.connected(self._client(timeout)) as backend:
            yield backend

    def open(self, timeout: float | None) -> AbstractAsyncContextManager[HeimdallClient | Here]:
        """Load the local model or connect to the broker, for a command that runs its own event loop."""
        return nullcontext(self._here()) if self.is_local else self._client(timeout)

    @asynccontextmanager
    async def _client(self, timeout: float | None) -> AsyncIterator[HeimdallClient]:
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

    def _here(self) -> Here:
        try:
            return load_here(self.model)
        except ModelRejected as error:
            raise CaptureError(f"{'the built-in model' if self.model is None else '--model'} {error}") from None

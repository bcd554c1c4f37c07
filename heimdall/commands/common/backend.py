"""Where a command's jobs are located: by workers, or in this process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, Unpack

import typer

from heimdall.capture import Capture
from heimdall.commands.common.parameters import DEFAULT_URL, Url
from heimdall.errors import BrokerUnreachable, CaptureError, ModelRejected
from heimdall.locating.local import Locator
from heimdall.options import JobOptions, Requester
from heimdall.wire.job import Arrivals
from heimdall.wire.result import JobResult

_PANEL: Final = "Without a broker"


@dataclass(frozen=True, slots=True)
class Backend:
    """The options that choose it."""

    url: Url = DEFAULT_URL
    local: Annotated[
        bool, typer.Option("--local", help="Locate in this process; needs the extra `local`.", rich_help_panel=_PANEL)
    ] = False
    model: Annotated[
        Path | None,
        typer.Option(
            "--model",
            metavar="FILE",
            help="An ONNX model with a contract; default: the built-in one. Implies --local.",
            rich_help_panel=_PANEL,
        ),
    ] = None

    @property
    def is_local(self) -> bool:
        """Whether jobs are located in this process."""
        return self.local or self.model is not None

    def locator(self) -> Locator:
        """Load the model.

        Raises:
            CaptureError: it cannot be used.
        """
        try:
            return Locator(self.model)
        except ModelRejected as error:
            raise CaptureError(f"{'the built-in model' if self.model is None else '--model'} {error}") from None

    @asynccontextmanager
    async def open(self, timeout: float) -> AsyncIterator[Requester]:
        """Load the model, or connect within `timeout` seconds.

        Raises:
            CaptureError: the model cannot be used, or the URL is not valid.
            BrokerUnreachable: no connection.
        """
        if self.is_local:
            yield _InProcess(self.locator())
            return
        from heimdall.client import HeimdallClient  # noqa: PLC0415 - a local command starts sooner without it

        try:
            async with HeimdallClient(self.url, connect_timeout=timeout) as client:
                yield client
        except BrokerUnreachable as error:
            if self.url != DEFAULT_URL:
                raise
            raise BrokerUnreachable(
                f"{error}. No broker is configured: add --local to locate in this process, start the servers with "
                "`heimdall up`, or name a broker with --amqp-url."
            ) from None


@dataclass(frozen=True, slots=True)
class _InProcess:
    locator: Locator

    async def request(self, capture: Capture | Arrivals, **options: Unpack[JobOptions]) -> JobResult:
        """Locate one job; the command has nothing else to do meanwhile."""
        await asyncio.sleep(0)  # Ctrl-C cancels a command only where it waits.
        return self.locator.request(capture, **options)

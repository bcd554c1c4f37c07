"""The options that choose the models for `heimdall evaluate`: the workers', or one or two in this process."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from heimdall.errors import CaptureError
from heimdall.evaluation.locate import Client
from heimdall.inference.model.addresses import CONTRACT_HELP
from heimdall_apps.cli.commands.backend import MODEL_HELP, ModelOptions
from heimdall_apps.cli.options.parameters import option

_COMPARED: Final = 2
"""A comparison has a baseline and a candidate."""


@dataclass(frozen=True, slots=True)
class EvaluatedModels(ModelOptions):
    """The models to evaluate. By default, it is the one that the workers serve."""

    model: Annotated[
        list[str] | None, option("--model MODEL", f"{MODEL_HELP} Give it twice to compare the second with the first.")
    ] = None
    contract: Annotated[
        list[Path] | None,
        option("--contract FILE", f"{CONTRACT_HELP} In a comparison, a single one is the candidate's."),
    ] = None

    @property
    def is_local(self) -> bool:
        """Whether the models run in this process."""
        return self.local or bool(self.model)

    @property
    def is_comparison(self) -> bool:
        """Whether there are two models."""
        return len(self.model or ()) == _COMPARED

    def check(self) -> None:
        """Raise CaptureError if there are too many models or contracts."""
        if len(self.model or ()) > _COMPARED:
            raise CaptureError("--model can be given at most twice: first the baseline, and then the candidate")
        if len(self.contract or ()) > max(len(self.model or ()), 1):
            raise CaptureError("--contract is given more often than --model")

    def open(self, timeout: float) -> AbstractAsyncContextManager[Sequence[Client]]:
        """Load the models, or connect to the broker within `timeout` seconds.

        Raises:
            CaptureError: a model cannot be used, or a URL is not valid.
            BrokerUnreachable: no connection.
        """
        if not self.is_local:
            return self._workers(timeout)
        addresses: Sequence[str | None] = self.model or [None]
        given = self.contract or []
        # With the candidate's contract, the baseline would give wrong fixes, and lose.
        contracts = [*[None] * (len(addresses) - len(given)), *given]
        return nullcontext(self.load_all(list(zip(addresses, contracts, strict=True))))

    @asynccontextmanager
    async def _workers(self, timeout: float) -> AsyncIterator[Sequence[Client]]:
        async with self.client(timeout) as client:
            yield [client]

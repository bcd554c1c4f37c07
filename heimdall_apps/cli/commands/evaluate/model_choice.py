"""The options that choose the model for `heimdall evaluate`: the workers', a file, or a model in MLflow."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass

from heimdall.evaluation.locate import Client
from heimdall_apps.cli.commands.backend import BackendOptions


@dataclass(frozen=True, slots=True)
class EvaluatedModel(BackendOptions):
    """The model to evaluate. By default, it is the one that the workers serve."""

    def open(self, timeout: float) -> AbstractAsyncContextManager[Sequence[Client]]:
        """Load the model, or connect to the broker within `timeout` seconds. Raises as `opened` does."""
        return nullcontext([self._here()]) if self.is_local else self._workers(timeout)

    @asynccontextmanager
    async def _workers(self, timeout: float) -> AsyncIterator[Sequence[Client]]:
        async with self.client(timeout) as client:
            yield [client]

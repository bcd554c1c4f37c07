"""The options that choose the model for `heimdall evaluate`: the workers', a file, or a model in MLflow."""

from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.steps.locate import Here
from heimdall_apps.cli.commands.backend import BackendOptions


@dataclass(frozen=True, slots=True)
class EvaluatedModel(BackendOptions):
    """The model to evaluate. By default, it is the one that the workers serve."""

    def open(self, timeout: float) -> AbstractAsyncContextManager[HeimdallClient | Here]:
        """Load the model, or connect to the broker within `timeout` seconds. Raises as `opened` does."""
        return nullcontext(self._here()) if self.is_local else self.client(timeout)

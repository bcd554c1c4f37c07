"""The options that choose the model for `heimdall evaluate`: the workers', a file, or a model in MLflow."""

from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.local import load_here
from heimdall.client.steps.locate import Here
from heimdall.errors import CaptureError, ModelRejected
from heimdall.inference.model.addresses import ADDRESS_HELP, CONTRACT_HELP, MLFLOW_SCHEMES, names_builtin
from heimdall.wire.job import ROUTING_KEY
from heimdall_apps.cli.options.backend import BackendOptions
from heimdall_apps.cli.options.parameters import DEFAULT_URL, RoutingKey, Url, option
from heimdall_apps.shadowing import why_worker_is_hidden


@dataclass(frozen=True, slots=True)
class EvaluatedModel:
    """The model to evaluate. By default, it is the one that the workers serve."""

    url: Url = DEFAULT_URL
    routing_key: RoutingKey = ROUTING_KEY
    local: Annotated[bool, option("--local", "Run the built-in model here; needs the extra `local`.")] = False
    model: Annotated[str | None, option("--model MODEL", f"{ADDRESS_HELP} Implies --local.")] = None
    contract: Annotated[Path | None, option("--contract FILE", CONTRACT_HELP)] = None
    tracking_uri: Annotated[
        str | None,
        option(
            "--tracking-uri URI",
            "URL of MLflow, if --model names a model stored there.",
            envvar="HEIMDALL_MLFLOW_TRACKING_URI",
        ),
    ] = None

    @property
    def is_local(self) -> bool:
        """Whether the model runs in this process."""
        return self.local or self.model is not None

    def open(self, timeout: float) -> AbstractAsyncContextManager[HeimdallClient | Here]:
        """Load the model, or connect to the broker within `timeout` seconds.

        Raises:
            CaptureError: the model cannot be used, or a URL is not valid.
            BrokerUnreachable: no connection.
        """
        if not self.is_local:
            return BackendOptions(self.url, self.routing_key).open(timeout)
        try:
            return nullcontext(self._load())
        except ModelRejected as error:
            raise CaptureError(f"{'the built-in model' if self.model is None else '--model'} {error}") from None

    def _load(self) -> Here:
        if self.model is None or names_builtin(self.model):
            return load_here(None, self.contract)
        if not self.model.startswith(MLFLOW_SCHEMES):
            return load_here(self.model, self.contract)
        with _from_mlflow(self.model, self.tracking_uri) as (model, own_contract):
            return load_here(model, self.contract or own_contract, self.model)


def _from_mlflow(address: str, tracking_uri: str | None) -> AbstractContextManager[tuple[Path, Path | None]]:
    if reason := why_worker_is_hidden():
        raise CaptureError(reason)
    try:
        from heimdall_apps.cli.commands.evaluate.download import downloaded  # noqa: PLC0415 - needs an extra
    except ImportError as error:
        raise CaptureError(
            f'a model in MLflow needs the extra `worker` ({error}): in Heimdall\'s folder, run pip install ".[worker]"'
        ) from None
    return downloaded(address, tracking_uri)

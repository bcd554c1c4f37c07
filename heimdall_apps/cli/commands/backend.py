"""Choose what locates the jobs of `locate` and `evaluate`: the workers, or a model in this process."""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from heimdall.client.local import load_here
from heimdall.client.steps.locate import Backend, Here, Workers
from heimdall.errors import CaptureError, GoldenMismatch, ModelRejected
from heimdall.inference.model.addresses import ADDRESS_HELP, CONTRACT_HELP, MLFLOW_SCHEMES, names_builtin
from heimdall_apps.cli.options.parameters import option
from heimdall_apps.cli.options.workers import WorkerOptions
from heimdall_apps.shadowing import why_worker_is_hidden
from heimdall_apps.stack.up_state import URI_VARIABLES

MODEL_HELP: Final = f"{ADDRESS_HELP} Implies --local."
_FOREIGN_VECTORS: Final = (
    "The golden vectors in --contract may be another model's: give a contract without them, or, for a registered "
    "version, --contract-from"
)


@dataclass(frozen=True, slots=True)
class ModelOptions(WorkerOptions):
    """The options that apply to every model that `--model` names."""

    local: Annotated[bool, option("--local", "Locate without a broker; needs the extra `local`.")] = False
    contract_from: Annotated[
        int | None,
        option(
            "--contract-from VERSION",
            "Give a registered version without a contract that of this version. Their fixes need not agree.",
            ge=1,
        ),
    ] = None
    tracking_uri: Annotated[
        str | None,
        option(
            "--tracking-uri URI",
            "URL of MLflow, if --model names a model stored there.",
            envvar=URI_VARIABLES,
        ),
    ] = None

    def load_all(self, choices: Sequence[tuple[str | None, Path | None]]) -> list[Here]:
        """Load models, each given by its address and any contract's file. None is the built-in model.

        Raises:
            CaptureError: a model cannot be used.
        """
        if self.contract_from is not None and not any((address or "").startswith("models:") for address, _ in choices):
            raise CaptureError("--contract-from applies only to a registered version, such as --model models:/NAME/8")
        return [self._load(address, contract) for address, contract in choices]

    def _load(self, address: str | None, contract: Path | None) -> Here:
        try:
            if address is None or not address.startswith(MLFLOW_SCHEMES):
                return load_here(address, contract)
            with self._from_mlflow(address, contract) as files:
                return load_here(*files, address)
        except ModelRejected as error:
            is_foreign = contract is not None and isinstance(error, GoldenMismatch)
            advice = f". {_FOREIGN_VECTORS}" if is_foreign else ""
            raise CaptureError(f"{'the built-in model' if address is None else '--model'} {error}{advice}") from None

    def _from_mlflow(self, address: str, contract: Path | None) -> AbstractContextManager[tuple[Path, Path | None]]:
        if reason := why_worker_is_hidden():
            raise CaptureError(reason)
        try:
            from heimdall_apps.cli.commands.model.download import downloaded  # noqa: PLC0415 - needs an extra
        except ImportError as error:
            raise CaptureError(
                f"a model in MLflow needs the extra `worker` ({error}): in Heimdall's folder, run pip install "
                '".[worker]"'
            ) from None
        return downloaded(address, self.tracking_uri, contract, self.contract_from)


@dataclass(frozen=True, slots=True)
class BackendOptions(ModelOptions):
    """The options that choose between the workers and one model in this process."""

    model: Annotated[str | None, option("--model MODEL", MODEL_HELP)] = None
    contract: Annotated[Path | None, option("--contract FILE", CONTRACT_HELP)] = None

    @property
    def is_local(self) -> bool:
        """Whether jobs are located in this process."""
        return self.local or self.model is not None

    @property
    def may_be_builtin(self) -> bool:
        """Whether the built-in model may get the jobs, here or at the workers."""
        return self.model is None or names_builtin(self.model)

    @contextmanager
    def opened(self, timeout: float | None) -> Iterator[Backend]:
        """Open the backend: load the local model, or connect to the broker within `timeout` seconds.

        Raises:
            CaptureError: the model cannot be used, or the URL is not valid.
            BrokerUnreachable: no connection.
        """
        if self.is_local:
            yield self.load_all([(self.model, self.contract)])[0]
            return
        with Workers.connected(self.client(timeout)) as workers:
            yield workers

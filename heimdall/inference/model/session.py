"""An ONNX Runtime session, and the check of its graph against the contract."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from itertools import compress, product
from pathlib import Path
from typing import Any, Final, Self

import numpy as np
import onnxruntime as ort
from numpy.typing import NDArray
from onnxruntime.datasets import get_example

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.graph import Tensor, differences

_DTYPES: Final = {
    "tensor(float)": "float32",
    "tensor(double)": "float64",
    "tensor(float16)": "float16",
    "tensor(int64)": "int64",
    "tensor(int32)": "int32",
    "tensor(bool)": "bool",
}
CPU: Final = "CPUExecutionProvider"
_CUDA: Final = "CUDAExecutionProvider"
_TF32: Final = "use_tf32"
_DEFAULT_OPTIONS: Final = {_CUDA: {_TF32: "0"}}
"""Provider options that differ from ONNX Runtime's defaults.

TF32 rounds the operands of products to 10 bits. That moves a fix by metres, so golden vectors from a CPU would fail.
"""
_MAX_TEXT: Final = 600
_SILENT: Final = 4  # Whatever fails is raised, too.
_PLACE_IN_SOURCE: Final = re.compile(
    r"/\S+\.(?:cc|h):\d+ [^()]*\((?:[^()]|\([^()]*\))*\)(?: const)? ?(?:\[with [^]]*\] )?"
)
"""Matches the C++ file, signature and template arguments in an ONNX Runtime error, which often dwarf the reason."""
_RUN_OPTIONS: Final[ContextVar[ort.RunOptions | None]] = ContextVar("run_options", default=None)


class Packing(Enum):
    """What a session does about packing, which rearranges a copy of the weights for the CPU's matrix kernels."""

    IN_MEMORY = auto()
    NONE = auto()
    """The model loads at once, and a small batch takes two or three times as long."""
    SAVE = auto()
    """The optimised graph is written to a file, and its packed weights beside it."""
    SAVED = auto()
    """The model is such a file. Its weights are mapped into memory, which all processes share."""


@dataclass(frozen=True, slots=True)
class SessionOptions:
    """Options of ONNX Runtime sessions.

    Attributes:
        providers: execution providers, preferred first.
        fallback: run without missing providers instead of refusing the model.
        intra_op_threads: threads per run. Always set, because the library's default is the number of the host's cores.
        provider_options: ONNX Runtime's options for each provider, by the provider's name.
    """

    providers: tuple[str, ...] = (CPU,)
    intra_op_threads: int = 1
    fallback: bool = False
    provider_options: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    packing: Packing = Packing.IN_MEMORY

    @property
    def is_cpu_only(self) -> bool:
        """Whether no other provider than the CPU's is configured."""
        return set(self.providers) <= {CPU}

    def options_of(self, provider: str) -> dict[str, str]:
        """Return a provider's options, with our defaults."""
        return {**_DEFAULT_OPTIONS.get(provider, {}), **self.provider_options.get(provider, {})}

    def for_child(self) -> dict[str, Any]:
        """Return the choice of providers as JSON values, for a child process that runs the model on one thread."""
        return {"providers": self.providers, "fallback": self.fallback, "provider_options": self.provider_options}

    @classmethod
    def in_child(cls, values: Mapping[str, Any]) -> Self:
        """Return the options that `for_child` has described. Any that are missing have their defaults."""
        return cls(**{**values, "providers": tuple(values.get("providers") or (CPU,))})


class Interrupter:
    """Lets another thread abort the ONNX runs of one task, without affecting other runs of the same session."""

    def __init__(self) -> None:
        self._options = ort.RunOptions()

    def call[ResultT](self, work: Callable[[], ResultT]) -> ResultT:
        """Call `work` in this thread, so that `interrupt` can abort the ONNX runs that it starts."""
        token = _RUN_OPTIONS.set(self._options)
        try:
            return work()
        finally:
            _RUN_OPTIONS.reset(token)

    def interrupt(self) -> None:
        """Abort the task's ONNX runs at their next operator. An operator that has already started will finish."""
        self._options.terminate = True


class OnnxSession:
    """A loaded graph. Thread-safe.

    Args:
        path: the verified model file. Loading from bytes instead would block the caller ten times longer.
        save_to: where to write the optimised graph, with `Packing.SAVE`.

    Attributes:
        start_error: why the session could not start on all available providers, or None if it could.
        after_run: called after each run, before its outputs or its error are passed on.

    Raises:
        ModelRejected: the runtime cannot load it, or cannot start a configured provider.
    """

    def __init__(self, path: Path, options: SessionOptions, save_to: Path | None = None) -> None:
        self._options = options
        start = partial(_start, path, options=options, save_to=save_to)
        self._session, self.start_error = _start_on_best(start, _available(options), fallback=options.fallback)
        self.after_run: Callable[[], None] = lambda: None
        self.providers: tuple[str, ...] = tuple(self._session.get_providers())
        """Providers in use, preferred first."""
        self.missing_providers = tuple(name for name in options.providers if name not in self.providers)
        """Configured providers that are not in use."""
        self.unused_options = tuple(name for name in self.missing_providers if options.provider_options.get(name))
        """Those of them for which options were given."""
        if options.fallback:
            self._session.enable_fallback()
        else:
            self._session.disable_fallback()  # Otherwise a failed run on the device would move the session to the CPU.
            self._refuse_missing()
        self.full_batch_s = float("inf")
        """Seconds that inference takes at the maximum batch size, as measured during the model's warm-up."""
        self.metadata: dict[str, str] = dict(self._session.get_modelmeta().custom_metadata_map)

    @property
    def is_cpu_only(self) -> bool:
        """Whether the model runs on the CPU's provider alone."""
        return self.providers == (CPU,)

    @property
    def rounding_advice(self) -> str | None:
        """A sentence on an option that makes the outputs differ from those on a CPU, if one is in use."""
        if _CUDA not in self.providers or self._options.options_of(_CUDA)[_TF32].lower() in {"0", "false"}:
            return None
        return (
            f"The likely cause is {_TF32} in HEIMDALL_PROVIDER_OPTIONS, which rounds the operands of products to 10 "
            "bits: remove it, or widen the tolerances with `heimdall model golden --atol … --rtol …`"
        )

    def _refuse_missing(self) -> None:
        # The runtime only prints this to standard error, and uses the CPU.
        if self.missing_providers:
            raise ModelRejected(
                f"the execution provider {list(self.missing_providers)} could not be started, so the model would run "
                f"on {list(self.providers)}: install the provider's libraries and driver, or set "
                "HEIMDALL_PROVIDER_FALLBACK=true to serve without it"
            )

    def run(self, outputs: Sequence[str], feed: Tensors) -> dict[str, NDArray[np.generic]]:
        """Run the graph.

        Returns:
            The named outputs.

        Raises:
            RuntimeError: the graph failed on this input.
        """
        try:
            values = self._session.run(list(outputs), feed, _RUN_OPTIONS.get())
        except Exception as error:
            raise RuntimeError(f"the model failed: {_brief(error)}") from error
        finally:
            self.after_run()
        return dict(zip(outputs, values, strict=True))

    def check(self, contract: ModelContract) -> None:
        """Compare the graph with the contract.

        Raises:
            ModelRejected: names the first difference, and what to change.
        """
        inputs, outputs = (
            [_tensor(node) for node in nodes] for nodes in (self._session.get_inputs(), self._session.get_outputs())
        )
        for first in differences(inputs, outputs, contract):
            raise ModelRejected(f"{first.found}: {first.remedy}")


def sample_session(options: SessionOptions) -> OnnxSession:
    """Start the providers on a small graph that comes with ONNX Runtime. Raises as `OnnxSession` does."""
    return OnnxSession(Path(get_example("sigmoid.onnx")), options)


def start_providers(options: SessionOptions) -> None:
    """Load the libraries of the configured devices into this process. Loading a model reports any that fails."""
    if not options.is_cpu_only:
        with suppress(ModelRejected):
            sample_session(options)


def _start_on_best(
    start: Callable[[list[str]], ort.InferenceSession], providers: list[str], *, fallback: bool
) -> tuple[ort.InferenceSession, str | None]:
    """Create a session. If that fails and the fallback is allowed, leave out only the providers that cannot start.

    Returns:
        The session, and the error of the first attempt if it failed.
    """
    try:
        return start(providers), None
    except ModelRejected as error:
        if not fallback or providers == [CPU]:
            raise
        reason = error.reason
    # The error does not say which provider failed. This order keeps the preferred ones for as long as possible.
    devices = [name for name in providers if name != CPU]
    _, *fewer, _ = product((True, False), repeat=len(devices))
    for is_kept in fewer:
        kept = {CPU, *compress(devices, is_kept)}
        with suppress(ModelRejected):
            return start([name for name in providers if name in kept]), reason
    return start([CPU]), reason


def _start(path: Path, providers: list[str], options: SessionOptions, save_to: Path | None) -> ort.InferenceSession:
    """Create a session on these providers, each with its options. Raise ModelRejected if that fails."""
    settings = ort.SessionOptions()
    settings.intra_op_num_threads = options.intra_op_threads
    settings.inter_op_num_threads = 1
    settings.log_severity_level = _SILENT
    # Spinning threads would occupy the core that decodes the next batch.
    settings.add_session_config_entry("session.intra_op.allow_spinning", "0")
    _set_packing(settings, options.packing, save_to)
    with_options = [(name, options.options_of(name)) for name in providers]
    try:
        # With its own fallback, ONNX Runtime would only print why a provider fails, such as for a misspelt option.
        return ort.InferenceSession(str(path), settings, providers=with_options, enable_fallback=False)
    except Exception as error:
        where = "" if providers == [CPU] else f" on {', '.join(providers)}"
        raise ModelRejected(f"onnxruntime cannot load the model{where}: {_brief(error)}") from error


def _set_packing(settings: ort.SessionOptions, packing: Packing, save_to: Path | None) -> None:
    if packing is Packing.NONE:
        settings.add_session_config_entry("session.disable_prepacking", "1")
    elif packing is Packing.SAVED:
        settings.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    elif packing is Packing.SAVE:
        settings.optimized_model_filepath = str(save_to)
        settings.add_session_config_entry("session.optimized_model_external_initializers_file_name", "weights")
        settings.add_session_config_entry("session.save_external_prepacked_constant_initializers", "1")


def _available(options: SessionOptions) -> list[str]:
    """Select the available providers, and load CUDA's libraries if they were installed as wheels."""
    known = ort.get_available_providers()
    missing = [name for name in options.providers if name not in known]
    if missing and not options.fallback:
        raise ModelRejected(
            f"the installed onnxruntime lacks the execution providers {sorted(missing)}; it offers {known}: "
            "name only those in HEIMDALL_PROVIDERS"
        )
    requested = [name for name in options.providers if name in known]
    if _CUDA in requested:
        ort.preload_dlls()
    return requested or [CPU]


def _tensor(node: ort.NodeArg) -> Tensor:
    """Describe an input or output of the ONNX graph. The size of a dynamic axis is given as its name or None."""
    return Tensor(node.name, _DTYPES.get(node.type, node.type), tuple(node.shape))


def _brief(error: Exception) -> str:
    return _PLACE_IN_SOURCE.sub("", " ".join(str(error).split()))[:_MAX_TEXT]

"""Prove a model version in a child process first, where a crash or a hang does no harm."""

from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import onnxruntime as ort

from heimdall.errors import ModelRejected
from heimdall.model.features import FEATURES_VERSION
from heimdall.model.session import SessionOptions
from worker.child import Line, Tell, run_child
from worker.errors import Unavailable
from worker.rollout.loading import LoadOptions, load_version
from worker.rollout.plan import VersionRecord
from worker.rollout.versions import ModelVersion

_MARKER: Final = "proven"


def prove_in_child(directory: Path, record: VersionRecord, options: LoadOptions) -> None:
    """Load, check and run a version in a child process: digest, contract, graph, golden vectors, largest batch.

    Args:
        directory: with the version's files.
        options: for loading it, with the limits of the child.

    Raises:
        ModelRejected: a check failed, the child crashed, or it exceeded a limit.
        Unavailable: the proof was cancelled, or a file cannot be read.
        OSError: no child can be started.
    """
    order = {
        "directory": str(directory),
        "record": asdict(record),
        "max_batch_size": options.max_batch_size,
        "require_golden": options.require_golden,
        "providers": options.session.providers,
        "fallback": options.session.fallback,
    }
    ended = run_child(__name__, order, options.proof)
    if ended.death is not None:
        raise ModelRejected(f"the model {ended.death}")
    for reason in ended.lines:
        raise ModelRejected(reason["rejected"]) if "rejected" in reason else Unavailable(reason["unavailable"])


def load_proven(directory: Path, record: VersionRecord, options: LoadOptions) -> ModelVersion:
    """Prove a version in a child process, then load it here.

    The proof is recorded beside the version's files. It is not repeated on the same processor with the same runtime and
    options.

    Raises:
        ModelRejected: it must not serve; the message says why.
        Unavailable, OSError: it cannot be proven or loaded now.
    """
    marker, conditions = directory / _MARKER, _conditions(options)
    if not (marker.is_file() and marker.read_text("utf-8") == conditions):
        prove_in_child(directory, record, options)
    version = load_version(directory, record, options)
    with suppress(OSError):  # Then the next start proves the version again.
        marker.write_text(conditions, "utf-8")
    return version


def _conditions(options: LoadOptions) -> str:
    """Describe the processor, runtime and options that a proof holds for. Skipping it saves half a second at start."""
    processor = Path("/proc/cpuinfo")
    described = processor.read_text("utf-8", "replace").partition("\n\n")[0] if processor.is_file() else ""
    flags = [line for line in described.splitlines() if line.startswith(("model name", "flags", "Features"))]
    return repr((ort.__version__, FEATURES_VERSION, flags, options))


def work(order: Line, tell: Tell) -> None:
    """Run in the child process: send the reason if the version is refused, or cannot be read."""
    session = SessionOptions(tuple(order["providers"]), fallback=order["fallback"])
    options = LoadOptions(order["max_batch_size"], order["require_golden"], session)
    try:
        load_version(Path(order["directory"]), VersionRecord(**order["record"]), options)
    except ModelRejected as error:
        tell({"rejected": error.reason})
    except OSError as error:
        tell({"unavailable": str(error)})

"""Validate a model version in a child process before loading it, so that a crash or hang cannot harm the worker."""

from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import onnxruntime as ort

from heimdall.errors import ModelRejected
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall.inference.model.session import SessionOptions
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.plan import VersionRecord
from worker.rollout.versions import ModelVersion
from worker.runtime.child import Line, Tell, run_child
from worker.runtime.errors import Unavailable

_MARKER: Final = "proven"


def prove_in_child(directory: Path, record: VersionRecord, options: LoadOptions) -> None:
    """Validate a version in a child process by loading it and running its golden vectors and a full batch.

    Args:
        directory: folder that contains the version's files.
        options: how to load the version, including the child's resource limits.

    Raises:
        ModelRejected: a check failed, the child crashed, or it exceeded a limit.
        Unavailable: validation was cancelled, or a file cannot be read.
        OSError: no child can be started.
    """
    order = {
        "directory": str(directory),
        "record": asdict(record),
        "max_batch_size": options.max_batch_size,
        "require_golden": options.require_golden,
        "providers": options.session.providers,
        "provider_options": options.session.provider_options,
        "fallback": options.session.fallback,
    }
    ended = run_child(__name__, order, options.proof)
    if ended.death is not None:
        raise ModelRejected(f"the model {ended.death}")
    if ended.lines:  # The child reports only failures.
        failure = ended.lines[0]
        if "rejected" in failure:
            raise ModelRejected(failure["rejected"])
        raise Unavailable(failure["unavailable"])


def load_proven(directory: Path, record: VersionRecord, options: LoadOptions) -> ModelVersion:
    """Validate a version in a child process, then load it into this process.

    Success is recorded in a marker file. The child process is then skipped as long as the CPU, runtime and options stay
    the same, which saves half a second at start-up.

    Raises:
        ModelRejected: the version is invalid. The message says why.
        Unavailable, OSError: the version cannot be validated or loaded at the moment.
    """
    marker, conditions = directory / _MARKER, _conditions(options)
    if not (marker.is_file() and marker.read_text("utf-8") == conditions):
        prove_in_child(directory, record, options)
    version = load_version(directory, record, options)
    with suppress(OSError):  # Then the next start validates the version again.
        marker.write_text(conditions, "utf-8")
    return version


def _conditions(options: LoadOptions) -> str:
    """Return a string that identifies the CPU, runtime and options under which a version is validated."""
    processor = Path("/proc/cpuinfo")
    described = processor.read_text("utf-8", "replace").partition("\n\n")[0] if processor.is_file() else ""
    flags = [line for line in described.splitlines() if line.startswith(("model name", "flags", "Features"))]
    return repr((ort.__version__, FEATURES_VERSION, flags, options))


def work(order: Line, tell: Tell) -> None:
    """Load the version in the child process, and report any rejection or read error to the parent."""
    session = SessionOptions(
        tuple(order["providers"]), fallback=order["fallback"], provider_options=order["provider_options"]
    )
    options = LoadOptions(order["max_batch_size"], order["require_golden"], session)
    try:
        load_version(Path(order["directory"]), VersionRecord(**order["record"]), options)
    except ModelRejected as error:
        tell({"rejected": error.reason})
    except OSError as error:
        tell({"unavailable": str(error)})

"""Validate a model version in a child process before loading it, so that a crash or hang cannot harm the worker.

The result is noted in the version's folder. Other processes, and later starts, then run only the golden vectors, as
long as the files, the processor, the runtime and the options are the same.
"""

from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

import onnxruntime as ort
import orjson

from heimdall.errors import ModelRejected
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall.inference.model.loading import check_golden
from heimdall.inference.model.session import SessionOptions, start_providers
from heimdall.infra.whole_files import replace_whole
from worker.rollout.load.loading import LoadOptions, open_model, validate, version_of
from worker.rollout.load.mapped_files import MappedFiles
from worker.rollout.load.packing import pack, packed_digests, packed_files, packed_graph
from worker.rollout.load.warm_up import COSTLY_S, warm_up
from worker.rollout.plan import VersionRecord
from worker.rollout.room import explain_death, explain_failure
from worker.rollout.version_files import NOTES, stored_bytes, stored_files, verify
from worker.rollout.versions import ModelVersion
from worker.runtime.child import Line, Tell, run_child
from worker.runtime.errors import Unavailable
from worker.runtime.memory import peak_bytes, trim

_NOTE: Final = f"{NOTES}/proof.json"


@dataclass(frozen=True, slots=True)
class Proof:
    """What a successful validation has found.

    Attributes:
        full_batch_s: the time of a full batch on one thread.
        memory_bytes: the most memory that the child process has needed.
        packed: the digest of each packed file; see `worker.rollout.load.packing`.
    """

    full_batch_s: float
    memory_bytes: int
    packed: dict[str, str] = field(default_factory=dict)


def prove_in_child(directory: Path, record: VersionRecord, options: LoadOptions) -> Proof:
    """Verify a version's files, and validate it in a child process; see `worker.rollout.load.loading.validate`.

    Args:
        directory: folder that contains the version's files.
        options: how to load the version, including the child's resource limits.

    Raises:
        ModelRejected: a check failed, the child crashed, or it exceeded a limit.
        Unavailable: validation was cancelled, or the child cannot read a file.
        OSError: a file cannot be read, or no child can be started.
    """
    verify(directory, record)
    order = {
        "directory": str(directory),
        "max_batch_size": options.max_batch_size,
        "require_golden": options.require_golden,
        "session": options.session.for_child(),
        "packs": options.state_dir is not None and directory.is_relative_to(options.state_dir),
    }
    ended = run_child(__name__, order, options.proof)
    if ended.death is not None:
        raise ModelRejected(explain_death(ended))
    (line,) = ended.lines
    if "unavailable" in line:
        raise Unavailable(line["unavailable"])
    if "rejected" in line:
        raise ModelRejected(explain_failure(line, stored_bytes(directory), options.proof))
    return Proof(**line)


def load_proven(directory: Path, record: VersionRecord, options: LoadOptions) -> ModelVersion:
    """Validate a version in a child process unless this machine has done so, then load it into this process.

    Raises:
        ModelRejected: the version is invalid. The message says why.
        Unavailable, OSError: the version cannot be validated or loaded at the moment.
    """
    proof, mapped = _noted(directory, record, options) or _proven_anew(directory, record, options)
    digest = verify(directory, record)
    model, contract = open_model(directory, options.session, packed_graph(directory) if proof.packed else None)
    if (file := mapped.changed()) is not None:
        raise Unavailable(f"the file {file.name} of version {record.version} was changed while it was loaded")
    check_golden(model)
    if warm_up(model, model.contract.limited(options.max_batch_size), COSTLY_S):
        model.session.full_batch_s = proof.full_batch_s / options.session.intra_op_threads
    model.session.after_run = mapped.exit_if_changed
    return replace(version_of(record, digest, model, contract), validation_bytes=proof.memory_bytes)


def _noted(directory: Path, record: VersionRecord, options: LoadOptions) -> tuple[Proof, MappedFiles] | None:
    """Return the noted proof with the files that it covers, or None if it does not hold here and now."""
    with suppress(OSError, ValueError, TypeError, LookupError, Unavailable):
        note = orjson.loads((directory / _NOTE).read_bytes())
        if note["conditions"] == _conditions(record, options):
            return (proof := Proof(**note["proof"])), _mapped_files(directory, record, proof)
    return None


def _proven_anew(directory: Path, record: VersionRecord, options: LoadOptions) -> tuple[Proof, MappedFiles]:
    proof = prove_in_child(directory, record, options)
    with suppress(OSError):  # Then the next start validates the version again.
        (directory / NOTES).mkdir(exist_ok=True)
        note = {"conditions": _conditions(record, options), "proof": asdict(proof)}
        replace_whole(directory / _NOTE, orjson.dumps(note))
    return proof, _mapped_files(directory, record, proof)


def _mapped_files(directory: Path, record: VersionRecord, proof: Proof) -> MappedFiles:
    """Watch the files that a session will map. Raise Unavailable if the packed ones are not those of the proof."""
    if not proof.packed:
        _, *weights = stored_files(directory)  # The graph's own file is read into memory.
        return MappedFiles(record.version, weights)
    mapped = MappedFiles(record.version, packed_files(directory))
    if mapped.digests != proof.packed:
        raise Unavailable(f"the packed weights of version {record.version} have changed since their validation")
    return mapped


def _conditions(record: VersionRecord, options: LoadOptions) -> str:
    """Return a string that identifies the files, CPU, runtime and options with which a version is validated."""
    processor = Path("/proc/cpuinfo")
    described = processor.read_text("utf-8", "replace").partition("\n\n")[0] if processor.is_file() else ""
    flags = [line for line in described.splitlines() if line.startswith(("model name", "flags", "Features"))]
    return repr((record.content, ort.__version__, FEATURES_VERSION, flags, replace(options, state_dir=None)))


def prepare(order: Line) -> None:
    """Load the providers' libraries in the child process, before its limits apply."""
    start_providers(SessionOptions.in_child(order["session"]))


def work(order: Line, tell: Tell) -> None:
    """Pack and validate the version in the child process. Report the proof, or else the rejection or read error."""
    directory, session = Path(order["directory"]), SessionOptions.in_child(order["session"])
    try:
        is_packed = order["packs"] and pack(directory, session)
        trim()  # The memory of the packing would otherwise count beside the mapped weights.
        digests = packed_digests(directory) if is_packed else {}
        model, _ = open_model(directory, session, packed_graph(directory) if is_packed else None)
        validate(model, order["max_batch_size"], require_golden=order["require_golden"])
    except ModelRejected as error:
        tell({"rejected": error.reason, "is_runtime_error": error.__cause__ is not None})
    except OSError as error:
        tell({"unavailable": str(error)})
    else:
        tell(asdict(Proof(model.session.full_batch_s, peak_bytes(), digests)))

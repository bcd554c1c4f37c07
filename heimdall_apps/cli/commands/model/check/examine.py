"""Run all model checks in dependency order, on files that are already available locally."""

import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Final

import numpy as np
from shapely.errors import ShapelyError

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import LogMelInput
from heimdall.inference.model.admission import Admission
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME, file_digest
from heimdall.inference.model.graph import differences, names
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.numerics.signal.spectrogram.log_mel import LogMel, empty_filters
from heimdall_apps.cli.commands.model.check.answers import check_answers
from heimdall_apps.cli.commands.model.check.document import read_document
from heimdall_apps.cli.commands.model.check.golden import check_golden
from heimdall_apps.cli.commands.model.check.interior import check_interior
from heimdall_apps.cli.commands.model.check.report import INTERIOR, Report
from heimdall_apps.cli.commands.model.check.synthetic import Batch, batch_of, run_batch, synthetic_recordings
from heimdall_apps.cli.commands.model.inputs import Candidate
from heimdall_apps.cli.console.finding import State
from worker.rollout.load.loading import LoadOptions, batch_buckets, load_version
from worker.rollout.onnx_file import OnnxFile, external_data, read_onnx
from worker.rollout.plan import VersionRecord
from worker.rollout.version_files import find_change, stored_digest
from worker.runtime.child import Line, Tell

_REPEATS: Final = 3
_CHECKS: Final = ("file", "contract", "graph", "runtime", "features", "golden", "answers", "batch", "timing", "worker")
_MEBIBYTE: Final = 1024 * 1024


def examine(candidate: Candidate, max_batch: int, report: Report, begin: Callable[[str], None]) -> None:
    """Run every check whose prerequisites passed.

    Args:
        candidate: the model's files and registry entry.
        max_batch: largest batch that a worker would run.
        begin: called with the name of each check before it runs the model, which may crash the process.
    """
    file = _check_file(candidate, report)
    inside = file.metadata if file else {}
    read = read_document(inside, candidate.contract, report) if file or candidate.contract else None
    if file and read:
        _check_graph(file, read[0], report)
    begin("runtime")
    session = _load(candidate, file, report)
    computable = read is not None and _check_features(read[0], report)
    if file and session and read and computable and not _failed(report, "graph"):
        model = Model.of(read[0], session)
        begin("golden")
        check_golden(model, report)
        if read[0].max_batch == 1:
            found = "the contract's max_batch is 1, so jobs are not batched, but run one by one"
            report.warn("batching", found, "export the model with a dynamic batch axis, and remove max_batch")
        _time(model, read[0].limited(max_batch), report, begin)
        begin("answers")
        check_answers(model, file, read[0].limited(max_batch), report)
        begin("worker")
        _as_a_worker(candidate, read[1], max_batch, report)
        begin(INTERIOR)  # Last, so that the verdict is complete even if this step exceeds a limit.
        check_interior(model, candidate.model, report, golden_fails=bool(read[0].golden) and _failed(report, "golden"))
    mentioned = {finding.what for finding in report.findings}
    for check in _CHECKS:
        if check not in mentioned:
            report.skip(check, "not run: it depends on a failed check")


def _failed(report: Report, check: str) -> bool:
    return any(finding.what == check and finding.state is State.WRONG for finding in report.findings)


def _check_file(candidate: Candidate, report: Report) -> OnnxFile | None:
    digest, as_stored = file_digest(candidate.model), stored_digest(candidate.model)
    size = candidate.model.stat().st_size
    report.facts = {"bytes": size, "digest": as_stored if candidate.version else digest}
    if candidate.version is not None:
        _check_version(candidate.version, candidate.model, report)
    try:
        file = read_onnx(candidate.model)
    except ValueError as error:
        report.fail(
            "file",
            f"not an ONNX model: {error}",
            "it is incomplete or in another format: export it to ONNX, for example with torch.onnx.export",
        )
        return None
    report.facts |= {"opset": file.opset, "ir_version": file.ir_version, "producer": file.producer}
    if file.external:
        report.fail("file", external_data(file), "export it as one file")
        return file
    is_embedded = candidate.embedded or as_stored != digest
    weights = "weights in external files, which Heimdall will embed" if is_embedded else "weights inside"
    report.ok("file", f"{_megabytes(size)}, opset {file.opset}, IR {file.ir_version}, {weights}")
    return file


def _megabytes(size: int) -> str:
    return f"{size / _MEBIBYTE:.1f} MiB" if size >= _MEBIBYTE else f"{size / 1024:.1f} KiB"


def _check_version(record: VersionRecord, model: Path, report: Report) -> None:
    if record.digest is None:
        report.ok("digest", "none is recorded yet; the first validation will do that")
    elif found := find_change(model.parent, record):
        report.fail("digest", found, "restore the files, or register them again as a new version")
    else:
        report.ok("digest", "matches the registry")


def _check_graph(file: OnnxFile, contract: ModelContract, report: Report) -> None:
    mismatches = list(differences(file.inputs, file.outputs, contract))
    for mismatch in mismatches:
        report.fail("graph", mismatch.found, mismatch.remedy)
    if not mismatches:
        report.ok("graph", f"it matches the contract; inputs: {names(file.inputs)}; outputs: {names(file.outputs)}")


def _load(candidate: Candidate, file: OnnxFile | None, report: Report) -> OnnxSession | None:
    if file is None or file.external:
        return None  # Loading would read the external files.
    try:
        session = OnnxSession(candidate.model, SessionOptions())
    except ModelRejected as error:
        report.fail(
            "runtime", str(error), "export with an opset that this ONNX Runtime supports, and without custom operators"
        )
        return None
    report.ok("runtime", "ONNX Runtime loads it")
    return session


def _check_features(contract: ModelContract, report: Report) -> bool:
    before = len(report.findings)
    for name, bound in contract.inputs.items():
        if isinstance(bound, LogMelInput):
            try:
                LogMel(bound.spec)
            except ValueError as error:
                report.fail("features", f"inputs/{name}: {error}", "use the values from training")
                continue
            if empty := empty_filters(bound.spec):
                report.warn(
                    "features",
                    f"inputs/{name}: {len(empty)} of {bound.n_mels} mel filters contain no frequency bin (the first "
                    f"is number {empty[0]}), so their output is constant, as in librosa",
                    "if training had the same empty filters, no action is needed; otherwise, compare n_mels, n_fft, "
                    "mel_scale and sample_rate with training",
                    empty_filters=empty,
                )
    try:
        Admission(contract)
    except (ValueError, ShapelyError) as error:
        report.fail(
            "features",
            f"area is not a polygon: {error}",
            "write a GeoJSON Polygon whose last point repeats the first, with longitude before latitude",
        )
    if _failed(report, "features"):
        return False
    if len(report.findings) == before:
        report.ok("features", f"{', '.join(sorted({i.feature for i in contract.inputs.values()}))} can be computed")
    return True


def _time(model: Model, max_batch: int, report: Report, begin: Callable[[str], None]) -> None:
    """Measure the time for feature computation, and the inference time for each of a worker's warm-up batch sizes."""
    recordings = synthetic_recordings(model.contract, max_batch)
    started = time.perf_counter()
    batch, _ = batch_of(model, recordings)
    features_ms = (time.perf_counter() - started) * 1e3 / len(recordings)
    if not len(batch):
        return
    runs: dict[int, float] = {}
    for size in batch_buckets(max_batch):
        part = batch.part([row % len(batch) for row in range(size)])
        begin(f"timing, a batch of {size}")
        try:
            runs[size] = _median_ms(model, part)
        except (RuntimeError, ValueError) as error:
            report.fail(
                "timing",
                f"a batch of {size} fails: {error}",
                "lower both --max-batch and the workers' HEIMDALL_MAX_BATCH_SIZE, or export the model again with a "
                "dynamic batch axis",
            )
            return
    shown = ", ".join(f"{size}: {ms:.3g} ms" for size, ms in runs.items())
    report.ok(
        "timing",
        f"features take {features_ms:.3g} ms per item; ONNX run time by batch size, on one thread: {shown}",
        features_ms=features_ms,
        run_ms={str(size): ms for size, ms in runs.items()},
    )


def _median_ms(model: Model, batch: Batch) -> float:
    run_batch(model, batch)  # The first run of a size allocates memory.
    taken = []
    for _ in range(_REPEATS):
        started = time.perf_counter()
        run_batch(model, batch)
        taken.append(time.perf_counter() - started)
    return float(np.median(taken)) * 1e3


def _as_a_worker(candidate: Candidate, contract: bytes, max_batch: int, report: Report) -> None:
    """Load the model exactly as a worker does, from the same files."""
    with tempfile.TemporaryDirectory(prefix="heimdall-check-") as name:
        directory = Path(name)
        if sys.platform == "win32":  # Only administrators may create links there.
            shutil.copyfile(candidate.model, directory / MODEL_NAME)
        else:
            (directory / MODEL_NAME).symlink_to(candidate.model.resolve())
        (directory / CONTRACT_NAME).write_bytes(contract)
        record = VersionRecord("", "", "", file_digest(candidate.model), "", None, 0)
        if candidate.version is not None and _failed(report, "digest"):
            record = candidate.version
        try:
            load_version(directory, record, LoadOptions(max_batch))
        except ModelRejected as error:
            report.fail("worker", f"a worker would reject the model: {error}", "see the checks above")
            return
    if report.passed:
        report.ok("worker", f"a worker can load the model, with HEIMDALL_MAX_BATCH_SIZE={max_batch}")
    else:
        report.skip("worker", "no verdict: a worker's own validation does not include the checks that failed")


def work(order: Line, tell: Tell) -> None:
    """Run the checks in the child process, and report each check's start and each finding to the parent."""
    version = VersionRecord(**order["version"]) if order["version"] else None
    contract = Path(order["contract"]) if order["contract"] else None
    report = Report(order["name"], on_finding=lambda finding: tell({"finding": asdict(finding)}))
    examine(
        Candidate(order["name"], Path(order["model"]), contract, version, embedded=order["embedded"]),
        order["max_batch"],
        report,
        lambda check: tell({"begins": check, "facts": report.facts}),
    )
    tell({"facts": report.facts})

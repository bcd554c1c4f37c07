"""Run all model checks in dependency order, on files that are already available locally."""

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
from heimdall.inference.model.graph import differences, names
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions, start_providers
from heimdall.numerics.signal.spectrogram.log_mel import LogMel, empty_filters
from heimdall_apps.cli.commands.model.check.answers import check_answers
from heimdall_apps.cli.commands.model.check.document import read_document
from heimdall_apps.cli.commands.model.check.golden import check_golden
from heimdall_apps.cli.commands.model.check.interior import check_interior
from heimdall_apps.cli.commands.model.check.report import INTERIOR, Report
from heimdall_apps.cli.commands.model.check.synthetic import Batch, batch_of, run_batch, synthetic_recordings
from heimdall_apps.cli.commands.model.inputs import Candidate
from heimdall_apps.cli.console.finding import State
from worker.rollout.load.loading import validate
from worker.rollout.load.warm_up import batch_buckets
from worker.rollout.onnx_file import OnnxFile, read_onnx
from worker.rollout.plan import VersionRecord
from worker.rollout.version_files import find_change, hashing_once, model_files, stored_digest, verify
from worker.runtime.child import Line, Tell

_REPEATS: Final = 3
_SLOW_RUN_S: Final = 0.1
"""Duration from which one run is timed well enough, because allocating its memory no longer matters."""
_ON_CPU: Final = SessionOptions()
_CHECKS: Final = ("file", "contract", "graph", "runtime", "features", "golden", "answers", "batch", "timing", "worker")
_MEBIBYTE: Final = 1024 * 1024


def examine(
    candidate: Candidate,
    max_batch: int,
    report: Report,
    begin: Callable[[str], None],
    options: SessionOptions = _ON_CPU,
) -> None:
    """Run every check whose prerequisites passed.

    Args:
        candidate: the model's files and registry entry.
        max_batch: largest batch that a worker would run.
        begin: called with the name of each check before it runs the model, which may crash the process.
        options: the execution providers.
    """
    file = _check_file(candidate, report)
    inside = file.metadata if file else {}
    read = read_document(inside, candidate.contract, report) if file or candidate.contract else None
    if file and read:
        _check_graph(file, read[0], report)
    begin("runtime")
    session = _load(candidate, options, report) if file else None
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
        _as_a_worker(model, candidate, max_batch, report)
        begin(INTERIOR)  # Last, so that the verdict is complete even if this step exceeds a limit.
        check_interior(model, candidate.model, report, golden_fails=bool(read[0].golden) and _failed(report, "golden"))
    mentioned = {finding.what for finding in report.findings}
    for check in _CHECKS:
        if check not in mentioned:
            report.skip(check, "not run: it depends on a failed check")


def _failed(report: Report, check: str) -> bool:
    return any(finding.what == check and finding.state is State.WRONG for finding in report.findings)


def _check_file(candidate: Candidate, report: Report) -> OnnxFile | None:
    size = sum(file.stat().st_size for file in model_files(candidate.model, candidate.weights).values())
    digest = stored_digest(candidate.model.parent) if candidate.version else candidate.digest
    report.facts = {"bytes": size, "digest": digest}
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
    weights = "weights in external files" if file.weights else "weights inside"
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


def _load(candidate: Candidate, options: SessionOptions, report: Report) -> OnnxSession | None:
    try:
        session = OnnxSession(candidate.model, options)
    except ModelRejected as error:
        remedy = "export with an opset that this ONNX Runtime supports, and without custom operators"
        report.fail("runtime", str(error), remedy if options.is_cpu_only else f"check --providers, or {remedy}")
        return None
    report.ok(
        "runtime", "ONNX Runtime loads it" + ("" if options.is_cpu_only else f" on {', '.join(session.providers)}")
    )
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
    where = "on one thread" if model.session.is_cpu_only else f"on {model.session.providers[0]}"
    shown = ", ".join(f"{size}: {ms:.3g} ms" for size, ms in runs.items())
    report.ok(
        "timing",
        f"features take {features_ms:.3g} ms per item; ONNX run time by batch size, {where}: {shown}",
        features_ms=features_ms,
        run_ms={str(size): ms for size, ms in runs.items()},
    )


def _median_ms(model: Model, batch: Batch) -> float:
    first_s = _run_s(model, batch)  # It allocates memory, and on a GPU it also chooses the kernels.
    is_enough = model.session.is_cpu_only and len(batch) > 1 and first_s >= _SLOW_RUN_S
    return 1e3 * (first_s if is_enough else float(np.median([_run_s(model, batch) for _ in range(_REPEATS)])))


def _run_s(model: Model, batch: Batch) -> float:
    started = time.perf_counter()
    run_batch(model, batch)
    return time.perf_counter() - started


def _as_a_worker(model: Model, candidate: Candidate, max_batch: int, report: Report) -> None:
    """Validate the model exactly as a worker does."""
    try:
        if candidate.version is not None and _failed(report, "digest"):
            verify(candidate.model.parent, candidate.version)
        model.session.check(model.contract)
        validate(model, max_batch)
    except ModelRejected as error:
        report.fail("worker", f"a worker would reject the model: {error}", "see the checks above")
        return
    if report.passed:
        report.ok("worker", f"a worker can load the model, with HEIMDALL_MAX_BATCH_SIZE={max_batch}")
    else:
        report.skip("worker", "no verdict: a worker's own validation does not include the checks that failed")


def prepare(order: Line) -> None:
    """Load the providers' libraries in the child process, before its limits apply."""
    start_providers(SessionOptions.in_child(order["session"]))


@hashing_once()
def work(order: Line, tell: Tell) -> None:
    """Run the checks in the child process, and report each check's start and each finding to the parent."""
    version = VersionRecord(**order["version"]) if order["version"] else None
    contract = Path(order["contract"]) if order["contract"] else None
    report = Report(order["name"], on_finding=lambda finding: tell({"finding": asdict(finding)}))
    examine(
        Candidate(order["name"], Path(order["model"]), contract, version, weights=tuple(order["weights"])),
        order["max_batch"],
        report,
        lambda check: tell({"begins": check, "facts": report.facts}),
        SessionOptions.in_child(order["session"]),
    )
    tell({"facts": report.facts})

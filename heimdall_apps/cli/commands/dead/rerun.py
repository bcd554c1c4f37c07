"""Rerun a dead-lettered job step by step. This module runs in a child process, because the job may crash it.

Each step is announced before it starts and reported afterwards. If the process dies, the last announced step is the one
that killed it.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from pydantic import ValidationError

from heimdall.errors import ModelRejected
from heimdall.errors.jobs import InferenceFailed, JobError, MalformedEnvelope
from heimdall.inference.features.receiver_rows import AssignedCapture
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.fixes import JobSpec, LocatedItem, RawOutput, read_fixes
from heimdall.inference.misleading import refuse_if_misleading
from heimdall.inference.model.model import Model, Outputs
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.inference.parsing.recording import JobDataset
from heimdall.wire.job import JOB_ID, JSON_CONTENT_TYPE, JobHeaders
from heimdall.wire.validation import explain
from worker.jobs.encoding import TYPES, decode_body, encoding_of, media_type
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.plan import VersionRecord
from worker.rollout.versions import ModelVersion
from worker.runtime.child import Line, Tell

_BROKEN: Final = "broken"


class StepFailed(Exception):
    """Raised to stop the rerun after a failed step has been reported to the parent process."""


@dataclass(slots=True)
class Rerun:
    """Reruns one job and reports each step.

    Args:
        order: the request built by `heimdall_apps.cli.commands.dead.explain`.
        tell: sends a line to the parent process.
    """

    order: Line
    tell: Tell
    sample: int | None = None
    body: bytes = field(init=False)

    def __post_init__(self) -> None:
        self.body = Path(self.order["body"]).read_bytes()

    def run(self) -> None:
        """Run the steps in order, stopping at the first failure.

        Raises:
            StepFailed: a step failed.
        """
        headers = self._step(
            "envelope", self._check_envelope, lambda _: f"{self.order['content_type']}, {len(self.body)} bytes"
        )
        recording = self._step("metadata", self._read, _describe_recording)
        version = self._step("model", self._load, lambda v: f"version {v.label}, {v.digest}, validated")
        self._step(
            "admission", lambda: version.model.admission.check(recording), lambda _: "the model accepts this recording"
        )
        job = JobSpec.of(self.order["job_id"], recording, headers, digest="", publisher=None)
        for index in range(len(recording.ranges)):
            self.sample = index if recording.batch else None
            self._locate(version.model, job, index)

    def _locate(self, model: Model, job: JobSpec, index: int) -> None:
        item = self._step("decode", lambda: model.item(job.recording, index), _describe_item)
        tensors = self._step("features", lambda: model.features(item), _describe_tensors)
        outputs = self._step("inference", lambda: _infer(model, tensors), _describe_outputs)
        self._step("fix", lambda: _read_fix(model, job, index, item, tensors | outputs), _describe_fix)

    def _step[ResultT](self, name: str, work: Callable[[], ResultT], describe: Callable[[ResultT], str]) -> ResultT:
        where = {"step": name} | ({} if self.sample is None else {"sample": self.sample})
        self.tell(where | {"begins": True})
        started = time.perf_counter()
        with self._reporting_failure(where, started):
            answer = work()
            found = describe(answer)
        self.tell(where | {"ok": True, "found": found, "took_ms": _since(started)})
        return answer

    @contextmanager
    def _reporting_failure(self, where: Line, started: float) -> Iterator[None]:
        try:
            yield
        except JobError as error:
            detail, code = error.detail, str(error.code)
        except ModelRejected as error:
            detail, code = error.reason, _BROKEN
        except MemoryError:
            detail, code = "more memory is needed than this process may use", _BROKEN
        except Exception as error:  # A bug, which a worker would answer as `internal`.
            detail, code = f"{type(error).__name__}: {error}", "internal"
        else:
            return
        self.tell(where | {"ok": False, "code": code, "found": detail, "took_ms": _since(started)})
        raise StepFailed

    def _check_envelope(self) -> JobHeaders:
        job_id, content_type = self.order["job_id"], media_type(self.order["content_type"])
        if not job_id or not JOB_ID.fullmatch(job_id):
            raise MalformedEnvelope(f"the job id {job_id!r:.140} is not valid")
        if content_type not in TYPES:
            raise MalformedEnvelope(f"content_type {content_type!r:.140} is not supported")
        if (encoding := encoding_of(self.order["content_encoding"])) is not None:
            self.body = decode_body(self.body, encoding, self.order["max_decoded_bytes"])
        try:
            return JobHeaders.model_validate(self.order["headers"])
        except ValidationError as error:
            raise MalformedEnvelope(f"headers: {explain(error, 5)}") from None

    def _read(self) -> JobDataset:
        if "claim" in self.order["headers"]:
            raise ModelRejected(
                f"the dataset is stored elsewhere and is not fetched here: {self.order['headers']['claim']}"
            )
        if media_type(self.order["content_type"]) == JSON_CONTENT_TYPE:
            return read_json(self.body)
        return read_sigmf(self.order["headers"].get("sigmf"), self.body)

    def _load(self) -> ModelVersion:
        if self.order["record"] is None:
            raise ModelRejected(self.order["no_model"])
        record = VersionRecord(**self.order["record"])
        return load_version(Path(self.order["directory"]), record, LoadOptions(max_batch_size=1, require_golden=False))


def _infer(model: Model, tensors: Tensors) -> Outputs:
    try:
        return model.run(tensors)
    except RuntimeError as error:
        raise InferenceFailed(str(error)) from error


def _read_fix(model: Model, job: JobSpec, index: int, item: AssignedCapture, values: Outputs) -> LocatedItem:
    refuse_if_misleading(model, values, 0, item)
    row = {name: values[name][0] for name in (*model.contract.outputs, *model.plan.measures)}
    output = RawOutput(item.rows, row, item.capture.clipped)
    (located,) = read_fixes(model, [(job, index, output)])
    if isinstance(located, JobError):
        raise located
    return located


def _describe_recording(recording: JobDataset) -> str:
    if recording.arrivals is not None:
        return f"times of arrival at {recording.channels} receivers"
    rate = "the model's rate" if recording.sample_rate is None else f"{recording.sample_rate:g} Hz"
    datatype = recording.datatype.name if recording.datatype else "numbers as JSON"
    count = len(recording.ranges)
    return f"{datatype}, {recording.channels} receivers, {recording.ranges[0][1]} samples each, {rate}" + (
        f"; {count} windows to locate" if recording.batch else ""
    )


def _describe_item(item: AssignedCapture) -> str:
    samples = item.capture.samples
    ignored = "".join(f"; {receiver} ignored: {why}" for receiver, why in item.rows.ignored)
    if not samples.size:
        return f"{len(samples)} times of arrival{ignored}"
    greatest = abs(samples).max()
    peak = f"{greatest:.3g} of full scale" if item.capture.level == "dbfs" else f"{greatest**2:.3g} mW"
    return f"{samples.shape[0]} x {samples.shape[1]} samples, peak {peak}{ignored}"


def _describe_tensors(tensors: Tensors) -> str:
    return ", ".join(f"{name} {list(t.shape)} from {t.min():.4g} to {t.max():.4g}" for name, t in tensors.items())


def _describe_outputs(outputs: Outputs) -> str:
    return ", ".join(f"{name} {values[0].tolist()}" for name, values in outputs.items())


def _describe_fix(located: LocatedItem) -> str:
    fix = located.estimate
    sigma = [fix.covariance_m2[axis][axis] ** 0.5 for axis in (0, 1)]
    return f"{fix.latitude_deg:.5f}, {fix.longitude_deg:.5f}; 1 sigma {sigma[0]:.0f} m east, {sigma[1]:.0f} m north"


def _since(started: float) -> float:
    return round(1000 * (time.perf_counter() - started), 3)


def work(order: Line, tell: Tell) -> None:
    """Rerun the requested job. This is the entry point of the child process."""
    with suppress(StepFailed):
        Rerun(order, tell).run()

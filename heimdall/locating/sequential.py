"""Answer one job in the calling thread, a sample at a time, with the steps that the worker applies to a batch."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from blake3 import blake3

from heimdall.capture import Capture
from heimdall.dsp.progress import reporting_progress
from heimdall.errors import LocalizationError, ModelRejected
from heimdall.job_errors import InferenceFailed, JobError
from heimdall.jobs.digests import input_digest
from heimdall.jobs.reading import read_json
from heimdall.jobs.recording import JobDataset
from heimdall.locating.captures import read_capture
from heimdall.locating.fixes import JobSpec, LocatedSample, read_fixes
from heimdall.locating.loading import check_golden, file_digest, load_model
from heimdall.locating.results import (
    STALE_AFTER_S,
    LocatedJob,
    encode_result,
    fatal_error,
    problem_members,
    result_members,
    sample_at_fault,
)
from heimdall.locating.runs import Run, Sample, StepTimes, samples_of
from heimdall.model.session import SessionOptions
from heimdall.wire.job import JSON_CONTENT_TYPE, Arrivals, JobHeaders
from heimdall.wire.problems import Problem

Progress = Callable[[float], None]

_LOCAL: Final = "local"


class FileModel:
    """A model file that has reproduced its golden vectors.

    Raises:
        ModelRejected: the message names the file, and what is wrong with it.
    """

    def __init__(self, path: Path) -> None:
        try:
            self.reference = {"name": path.stem, "version": _LOCAL, "digest": file_digest(path), "alias": _LOCAL}
            self.model, _ = load_model(path, SessionOptions())
            check_golden(self.model)
        except OSError as error:
            raise ModelRejected(f"{error.filename or path}: {error.strerror}") from None
        except ModelRejected as error:
            raise ModelRejected(f"{path}: {error.reason}") from None

    def answer(self, job: Capture | Arrivals, job_id: str, headers: JobHeaders, progress: Progress | None) -> bytes:
        """The JSON of the job's result.

        Raises:
            LocalizationError: with the problem that a worker would send.
        """
        started, times = time.monotonic(), StepTimes()
        try:
            recording, digest = read_capture(job) if isinstance(job, Capture) else _read_arrivals(job)
        except JobError as error:
            raise _refusal(error.problem(job_id) | {"session_id": headers.session_id}) from None
        spec = JobSpec.of(job_id, recording, headers, digest, None)
        try:
            self.model.admission.check(recording)
        except JobError as error:
            raise _refusal(problem_members(error, spec.identity)) from None
        located = self._locate_each(samples_of(spec, times), progress or (lambda _: None))
        if (fatal := fatal_error(located, headers)) is not None:
            raise _refusal(problem_members(fatal, spec.identity, sample_at_fault(spec, located, fatal)))
        drawing = time.perf_counter()
        (members,) = result_members([LocatedJob(spec, self.reference, located)], STALE_AFTER_S)
        times.geometry = time.perf_counter() - drawing
        return encode_result(members, times.seconds, time.monotonic() - started)

    def _locate_each(self, samples: list[Sample], progress: Progress) -> list[LocatedSample | JobError]:
        located: list[LocatedSample | JobError] = []
        for sample in samples:
            with reporting_progress(lambda fraction: progress((len(located) + fraction) / len(samples))):
                located.append(self._locate(sample))
            progress(len(located) / len(samples))
        return located

    def _locate(self, sample: Sample) -> LocatedSample | JobError:
        run = Run.allocate(self.model, [sample])
        run.fill(range(1))
        for failure in run.errors.values():
            if isinstance(failure, JobError):
                return failure
            raise failure
        started = time.perf_counter()
        try:
            (output,) = run.compute()
        except RuntimeError as error:
            return InferenceFailed(str(error))
        sample.times.inference += time.perf_counter() - started
        try:
            return read_fixes(self.model, [(sample.job, output)])[0]
        except ValueError as error:  # A worker finds this out in its warm-up.
            raise ModelRejected(f"the model's outputs do not match its contract: {error}") from error


def _refusal(problem: dict[str, object]) -> LocalizationError:
    return LocalizationError(Problem.model_validate(problem))


def _read_arrivals(job: Arrivals) -> tuple[JobDataset, str]:
    body = job.model_dump_json(exclude_none=True).encode()
    return read_json(body), input_digest(None, JSON_CONTENT_TYPE, None, blake3(body).digest())

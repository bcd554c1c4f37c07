"""Run jobs through an ONNX model file in the calling thread, with the same processing steps as a worker."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from heimdall.client.in_process.captures import read_job
from heimdall.client.in_process.cores import using_all_cores
from heimdall.errors import LocalizationError, ModelRejected
from heimdall.errors.jobs import JobError
from heimdall.inference.fields.json_fields import Members
from heimdall.inference.fixes import JobSpec, LocatedItem, RawOutput, read_fixes
from heimdall.inference.model.files import file_digest
from heimdall.inference.model.loading import check_golden, load_model
from heimdall.inference.model.session import SessionOptions
from heimdall.inference.parsing.digests import digest_with
from heimdall.inference.results import (
    STALE_AFTER_S,
    add_timings,
    fatal_error,
    item_at_fault,
    problem_members,
    result_members,
)
from heimdall.inference.run_plan import RunLimits, plan_runs
from heimdall.inference.runner import compute
from heimdall.inference.runs import Item, StepTimes, items_of
from heimdall.inputs.job.capture import Capture
from heimdall.numerics.signal.progress import reporting_progress
from heimdall.wire.job import Arrivals, JobHeaders
from heimdall.wire.problems import Problem

Progress = Callable[[float], None]
LocalJob = tuple[Capture | Arrivals, str]
"""A capture or times of arrival, paired with the job id."""
Located = dict[Item, LocatedItem | JobError]

_LOCAL: Final = "local"
_RUN_LIMITS: Final = RunLimits(items=256, iq_count=1 << 22, memory_bytes=1 << 26)
"""Runs are large enough to amortise their overhead, and hold at most 32 MiB of decoded samples or of features."""


class FileModel:
    """A model that is loaded from an ONNX file and validated against its golden test vectors.

    Args:
        contract: a contract file to use instead of the model's own.
        name: the model's name in results and messages, if its file is only a temporary copy.

    Raises:
        ModelRejected: the message names the file, and what is wrong with it.
    """

    def __init__(self, path: Path, contract: Path | None = None, name: str | None = None) -> None:
        try:
            digest = file_digest(path)
            self.reference = {"name": name or path.stem, "version": _LOCAL, "digest": digest, "alias": _LOCAL}
            self.model, _ = load_model(path, SessionOptions(), contract)
            check_golden(self.model)
        except OSError as error:
            raise ModelRejected(f"{error.filename or path}: {error.strerror}") from None
        except ModelRejected as error:
            raise type(error)(f"{name or path}: {error.reason}") from None

    def answer(
        self, jobs: Sequence[LocalJob], headers: JobHeaders, progress: Progress | None = None
    ) -> list[Members | LocalizationError]:
        """Locate the jobs, and return for each its result as a dict, or the error that a worker would report."""
        started = time.monotonic()
        admitted = [self._admit(job, headers) for job in jobs]
        items = [item for entry in admitted if isinstance(entry, list) for item in entry]
        with using_all_cores():
            located = self._locate_all(items, progress or (lambda _: None))
        outcomes = [_checked(entry, located) if isinstance(entry, list) else entry for entry in admitted]
        drawing = time.perf_counter()
        sound = [outcome for outcome in outcomes if isinstance(outcome, list)]
        results = result_members(
            [(items[0].job, self.reference, [located[item] for item in items]) for items in sound], STALE_AFTER_S
        )
        geometry_s, total_s = (time.perf_counter() - drawing) / max(len(results), 1), time.monotonic() - started
        for (item, *_), members in zip(sound, results, strict=True):
            item.times.geometry = geometry_s
            add_timings(members, item.times.seconds, total_s)
        written = iter(results)
        return [next(written) if isinstance(outcome, list) else outcome for outcome in outcomes]

    def _admit(self, job: LocalJob, headers: JobHeaders) -> list[Item] | LocalizationError:
        """Read a job and check that the model accepts it. Return its items to locate, or the error."""
        content, job_id = job
        try:
            recording, digest = read_job(content)
        except JobError as error:
            return _refusal(error.problem(job_id) | {"session_id": headers.session_id, "context": headers.context})
        spec = JobSpec.of(job_id, recording, headers, digest_with(digest, headers.within), None)
        try:
            self.model.admission.check(recording)
        except JobError as error:
            return _refusal(problem_members(error, spec.identity))
        return items_of(spec, StepTimes())

    def _locate_all(self, items: Sequence[Item], progress: Progress) -> Located:
        located: Located = {}

        def advance(count: int, fraction: float) -> None:
            progress((len(located) + fraction * count) / len(items))

        # Neighbours with the same number of receivers get their features in one call.
        in_order = sorted(items, key=lambda item: item.job.recording.channels)
        for planned in plan_runs(self.model, in_order, _RUN_LIMITS):
            with reporting_progress(partial(advance, len(planned))):
                located.update(self._locate(planned))
            progress(len(located) / len(items))
        return located

    def _locate(self, items: Sequence[Item]) -> Located:
        compute(self.model, items)
        errors: Located = {}
        outputs: dict[Item, RawOutput] = {}
        for item in items:
            if isinstance(item.output, RawOutput):
                outputs[item] = item.output
            elif isinstance(item.output, JobError):
                errors[item] = item.output
            elif item.output is not None:
                raise item.output
        try:
            fixes = read_fixes(self.model, [(item.job, item.index, output) for item, output in outputs.items()])
        except ValueError as error:  # A worker finds this out in its warm-up.
            raise ModelRejected(f"the model's outputs do not match its contract: {error}") from error
        return errors | dict(zip(outputs, fixes, strict=True))


def _checked(items: list[Item], located: Located) -> list[Item] | LocalizationError:
    """Return a job's items, or the error that fails the whole job."""
    spec, fixes = items[0].job, [located[item] for item in items]
    if (fatal := fatal_error(fixes, spec.headers)) is not None:
        return _refusal(problem_members(fatal, spec.identity, item_at_fault(spec, fixes, fatal)))
    return items


def _refusal(problem: dict[str, object]) -> LocalizationError:
    return LocalizationError(Problem.model_validate(problem))

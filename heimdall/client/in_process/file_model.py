"""Run jobs through an ONNX model file in the calling thread, with the same processing steps as a worker."""

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from heimdall.client.in_process.captures import read_job
from heimdall.client.in_process.cores import using_all_cores
from heimdall.errors import LocalizationError, ModelRejected
from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.fields.json_fields import Members
from heimdall.inference.fixes import JobSpec, LocatedItem, read_fixes
from heimdall.inference.model.files import file_digest
from heimdall.inference.model.loading import check_golden, load_model
from heimdall.inference.model.session import SessionOptions
from heimdall.inference.parsing.digests import digest_with
from heimdall.inference.results import (
    STALE_AFTER_S,
    LocatedJob,
    add_timings,
    fatal_error,
    item_at_fault,
    problem_members,
    result_members,
)
from heimdall.inference.runs import Item, Run, StepTimes, items_of, split
from heimdall.inputs.job.capture import Capture
from heimdall.numerics.signal.progress import reporting_progress
from heimdall.wire.job import Arrivals, JobHeaders
from heimdall.wire.problems import Problem

Progress = Callable[[float], None]
LocalJob = tuple[Capture | Arrivals, str]
"""A capture or times of arrival, paired with the job id."""
Located = dict[Item, LocatedItem | JobError]

_LOCAL: Final = "local"
_RUN_SIZE: Final = 256
"""Maximum number of jobs per ONNX run: enough to amortise its overhead, few enough to fit the CPU cache."""
_RUN_BYTES: Final = 1 << 25
"""Maximum size of the decoded samples or features in one ONNX run. A larger recording runs alone."""
_DECODED_BYTES: Final = 8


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
            raise ModelRejected(f"{name or path}: {error.reason}") from None

    def answer(
        self, jobs: Sequence[LocalJob], headers: JobHeaders, progress: Progress | None = None
    ) -> list[Members | LocalizationError]:
        """Locate the jobs, and return for each its result as a dict, or the error that a worker would report."""
        started = time.monotonic()
        admitted = [self._admit(job, headers) for job in jobs]
        items = [item for entry in admitted if isinstance(entry, list) for item in entry]
        with using_all_cores():
            located = self._locate_all(items, progress or (lambda _: None))
        outcomes = [self._outcome(entry, located) if isinstance(entry, list) else entry for entry in admitted]
        drawing = time.perf_counter()
        results = result_members([outcome for outcome in outcomes if isinstance(outcome, LocatedJob)], STALE_AFTER_S)
        geometry_s, total_s = (time.perf_counter() - drawing) / max(len(results), 1), time.monotonic() - started
        answers: list[Members | LocalizationError] = []
        written = iter(results)
        for job_items, outcome in zip(admitted, outcomes, strict=True):
            if isinstance(outcome, LocalizationError):
                answers.append(outcome)
                continue
            assert isinstance(job_items, list)
            times, members = job_items[0].times, next(written)
            times.geometry = geometry_s
            add_timings(members, times.seconds, total_s)
            answers.append(members)
        return answers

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

    def _outcome(self, items: Sequence[Item], located: Located) -> LocatedJob | LocalizationError:
        spec, fixes = items[0].job, [located[item] for item in items]
        if (fatal := fatal_error(fixes, spec.headers)) is not None:
            return _refusal(problem_members(fatal, spec.identity, item_at_fault(spec, fixes, fatal)))
        return LocatedJob(spec, self.reference, fixes)

    def _locate_all(self, items: Sequence[Item], progress: Progress) -> Located:
        located: Located = {}

        def advance(count: int, fraction: float) -> None:
            progress((len(located) + fraction * count) / len(items))

        for together in self._runs(items):
            with reporting_progress(partial(advance, len(together))):
                located.update(self._locate(together))
            progress(len(located) / len(items))
        return located

    def _runs(self, items: Sequence[Item]) -> Iterator[Sequence[Item]]:
        """Group the items to locate into inference batches, sorted by number of receivers.

        Each batch is limited in size, and its items all have the same feature shape.
        """
        plan, most = self.model.plan, self.model.contract.limited(_RUN_SIZE)
        kinds: dict[tuple[bool, tuple[int, ...]], list[Item]] = {}
        for item in sorted(items, key=lambda item: item.job.recording.channels):
            kinds.setdefault((item.length > 0, plan.shape_key(item.length)), []).append(item)
        for alike in kinds.values():
            least = max(_RUN_BYTES // most, plan.item_bytes(alike[0].length))
            for part in split([max(least, _DECODED_BYTES * item.iq_count) for item in alike], _RUN_BYTES):
                yield alike[part.start : part.stop]

    def _locate(self, items: Sequence[Item]) -> Located:
        run = Run.allocate(self.model, items)
        run.fill(range(len(items)))
        located: Located = {}
        for item, failure in run.errors.items():
            if not isinstance(failure, JobError):
                raise failure
            located[item] = failure
        return located | self._compute(run.without_errors()) if run.decoded else located

    def _compute(self, run: Run) -> Located:
        started = time.perf_counter()
        try:
            outputs = run.compute()
        except RuntimeError as error:
            if len(run.items) == 1:
                return {run.items[0]: InferenceFailed(str(error))}
            singly = (self._compute(run.part([row])) for row in range(len(run.items)))  # Find the one at fault.
            return {item: fix for located in singly for item, fix in located.items()}
        took_s = time.perf_counter() - started
        for times in {item.times for item in run.items}:  # The items of a batch job share theirs.
            times.inference += took_s
        try:
            pairs = zip(run.items, outputs, strict=True)
            fixes = read_fixes(self.model, [(item.job, item.index, output) for item, output in pairs])
        except ValueError as error:  # A worker finds this out in its warm-up.
            raise ModelRejected(f"the model's outputs do not match its contract: {error}") from error
        return dict(zip(run.items, fixes, strict=True))


def _refusal(problem: dict[str, object]) -> LocalizationError:
    return LocalizationError(Problem.model_validate(problem))

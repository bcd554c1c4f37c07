"""Locate in this process: no broker, no worker, no limit on the size of a recording."""

import logging
import os
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final, Unpack, cast

from pydantic import ValidationError

from heimdall.capture import Capture
from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.geo.local_frame import LocalFrame
from heimdall.locating.members import Members, add_ignored, parse_members
from heimdall.options import JobOptions, check_options
from heimdall.solver import BUILTIN
from heimdall.stamps.dates import date_of
from heimdall.stamps.transmission import Transmission
from heimdall.wire.job import JOB_ID, Arrivals, JobHeaders
from heimdall.wire.problems import model_rate
from heimdall.wire.result import IgnoredReceiver, JobResult, LocalizationResult
from heimdall.wire.validation import explain

if TYPE_CHECKING:
    from heimdall.files.reading import ReadOptions
    from heimdall.locating.inputs import Files, GivenReceivers

logger = logging.getLogger(__name__)

ModelPath = str | os.PathLike[str]
Locatable = Capture | Arrivals | Transmission
BATCH_JOBS: Final = 256
_EXTRA: Final = ("onnxruntime", "pyproj", "shapely", "blake3")


class Locator:
    """Locates jobs with one model, which is loaded and checked once. Synchronous and thread-safe.

    Args:
        model: an ONNX file with its contract inside, or in `contract.json` beside it; default: the built-in model.

    Raises:
        ModelRejected: the file cannot be loaded, has no valid contract, or does not reproduce its golden vectors.
        CaptureError: the extra `local` is not installed.

    Example:
        >>> locator = Locator()
        >>> results = [locator.request(capture) for capture in captures]  # doctest: +SKIP
    """

    def __init__(self, model: ModelPath | None = None) -> None:
        if missing := [name for name in _EXTRA if find_spec(name) is None]:
            raise CaptureError(
                f"locating in this process needs {', '.join(missing)}: "
                'in Heimdall\'s folder, run pip install ".[local]"'
            )
        from heimdall.locating.file_model import FileModel  # noqa: PLC0415 - this module imports without the extra

        self._model = FileModel(BUILTIN if model is None else Path(model))

    def request(
        self,
        job: Capture | Arrivals,
        *,
        progress: Callable[[float], None] | None = None,
        **options: Unpack[JobOptions],
    ) -> JobResult:
        """Locate a capture or times of arrival. A capture with `windows` gives a `BatchResult`.

        Args:
            job: what to locate.
            progress: called with the fraction of the work that is done, from 0 to 1.
            **options: see `JobOptions`. Those about timeouts and the cache have no effect here.

        Raises:
            CaptureError: the job or an option is not valid.
            LocalizationError: the job cannot be located; the error says why.
        """
        (answer,) = self.answers([(job, _job_id(options.get("job_id")))], progress=progress, **options)
        if isinstance(answer, LocalizationError):
            raise answer
        return parse_members(answer)

    def locate_many(
        self, jobs: Iterable[Locatable], **options: Unpack[JobOptions]
    ) -> Iterator[LocalizationResult | HeimdallError]:
        """Locate many jobs, and yield each one's result or error in their order.

        Time stamps are solved hundreds at once, which is several times as fast as one by one. So `jobs` is read that
        far ahead; for a live stream, call this with what has arrived.

        Args:
            jobs: captures without `windows`, times of arrival, or the transmissions of `read_arrivals`.
            **options: as for `request`, but each job gets a new id. `compact=True` saves drawing their GeoJSON.

        Raises:
            CaptureError: an option is not valid.

        Example:
            >>> fixes = list(Locator().locate_many(read_arrivals("arrivals.csv", "receivers.csv")))  # doctest: +SKIP
        """
        if options.get("job_id") is not None:
            raise CaptureError("job_id names one job: use Locator.request")
        for batch in _batches(jobs):
            contents = [one.job if isinstance(one, Transmission) else _single(one) for one in batch]
            valid = [(one, _job_id(None)) for one in contents if not isinstance(one, CaptureError)]
            answers = iter(self.answers(valid, **options))
            for job, content in zip(batch, contents, strict=True):
                answer = content if isinstance(content, CaptureError) else next(answers)
                if isinstance(answer, HeimdallError):
                    yield answer
                elif isinstance(job, Transmission):
                    assert isinstance(content, Arrivals)
                    answer["capture_time"] = date_of(content)
                    yield _completed(answer, job.ignored, job.frame)
                else:
                    yield _completed(answer)

    def answers(
        self,
        jobs: Sequence[tuple[Capture | Arrivals, str]],
        *,
        progress: Callable[[float], None] | None = None,
        **options: Unpack[JobOptions],
    ) -> list[Members | LocalizationError]:
        """Locate jobs with their ids together, and give the members of each result's JSON, without parsing it."""
        check_options(options, JobOptions.__annotations__)
        for job, _ in jobs:
            if not isinstance(job, Capture | Arrivals):
                raise TypeError(f"the job must be a Capture or Arrivals, not {type(job).__name__}")
        headers = _headers(options)
        answers = self._model.answer(jobs, headers, progress)
        for index, ((job, job_id), answer) in enumerate(zip(jobs, answers, strict=True)):
            if not (isinstance(answer, LocalizationError) and isinstance(job, Capture) and options.get("resample")):
                continue
            if (rate := model_rate(answer.problem)) is not None:
                logger.info("the model takes %.12g S/s, not %.12g: resampled", rate, job.sample_rate)
                (answers[index],) = self._model.answer([(job.resampled(rate), job_id)], headers, progress)
        return answers


def locate(  # noqa: PLR0913
    capture: "Capture | Arrivals | Files",
    model: ModelPath | None = None,
    *,
    receivers: "GivenReceivers | None" = None,
    time_sigma_ns: float | None = None,
    reading: "ReadOptions | None" = None,
    progress: Callable[[float], None] | None = None,
    **options: Unpack[JobOptions],
) -> LocalizationResult:
    """Locate the transmitter in recorded files, in a capture, or from times of arrival, in this process.

    The result is the one that a worker gives with the same model. See `Locator` for the other arguments and the errors;
    use one to locate many captures with a model file, which this function loads at every call.

    Args:
        capture: what to locate. Files are read as by the command `heimdall locate --local`, in their whole length.
        model: an ONNX file; default: the built-in model.
        receivers: for files: the receivers, or the path of their table.
        time_sigma_ns: for files: standard deviation of the clocks of receivers that state none.
        reading: for files: what else they do not state, such as the sample rate of raw IQ.
        progress: called with the fraction of the work that is done, from 0 to 1.
        **options: see `JobOptions`.

    Example:
        >>> locate(["a.wav", "b.wav", "c.wav"], receivers="receivers.csv").position  # doctest: +SKIP
    """
    ignored: Sequence[IgnoredReceiver] = ()
    frame = None
    if not isinstance(capture, Capture | Arrivals):
        from heimdall.locating.inputs import read_scene  # noqa: PLC0415 - captures need no readers of files

        capture, ignored, frame = read_scene(capture, receivers, time_sigma_ns, reading)
        options.setdefault("resample", True)
    elif any(one is not None for one in (receivers, time_sigma_ns, reading)):
        raise TypeError(f"receivers, time_sigma_ns and reading describe files; {type(capture).__name__} has its own")
    locator = _builtin() if model is None else Locator(model)
    (answer,) = locator.answers([(_single(capture), _job_id(options.get("job_id")))], progress=progress, **options)
    if isinstance(answer, LocalizationError):
        raise answer
    return _completed(answer, ignored, frame)


def _completed(
    fix: Members, ignored: Sequence[IgnoredReceiver] = (), frame: LocalFrame | None = None
) -> LocalizationResult:
    """A single fix, with what only the reader of its input knows."""
    add_ignored(fix, ignored)
    return cast(LocalizationResult, parse_members(frame.added_to(fix) if frame else fix))


@lru_cache(maxsize=1)
def _builtin() -> Locator:
    return Locator()


def _single(job: Capture | Arrivals) -> Capture | Arrivals:
    if isinstance(job, Capture) and job.windows:
        raise CaptureError("the capture names several samples to locate: use Locator.request")
    return job


def _batches(jobs: Iterable[Locatable]) -> Iterator[list[Locatable]]:
    """Lists of jobs in their order. A capture ends its list, so that only one is in memory."""
    batch: list[Locatable] = []
    for job in jobs:
        batch.append(job)
        if isinstance(job, Capture) or len(batch) == BATCH_JOBS:
            yield batch
            batch = []
    if batch:
        yield batch


def _job_id(given: str | None) -> str:
    if given is not None and JOB_ID.fullmatch(given) is None:
        raise CaptureError(f"job id {given!r}: it must be 1-128 of A-Z a-z 0-9 . _ -")
    return given or uuid.uuid4().hex


def _headers(options: JobOptions) -> JobHeaders:
    given = {name: options.get(name) for name in ("session_id", "confidence", "continue_on_error")}
    given["answer"] = "compact" if options.get("compact") else None
    try:
        return JobHeaders.model_validate({name: value for name, value in given.items() if value is not None})
    except ValidationError as error:
        raise CaptureError(explain(error)) from None

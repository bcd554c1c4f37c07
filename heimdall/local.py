"""Locate in this process: no broker, no worker, no limit on the size of a recording."""

import logging
import os
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final, Unpack, cast

from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.files.reading import ReadOptions
from heimdall.locating.members import Members
from heimdall.options import JobOptions, check_options
from heimdall.solver import BUILTIN
from heimdall.steps.cut import batches_of
from heimdall.steps.locate import Here, Progress, locate_batch
from heimdall.steps.pipeline import refuse_shared_job_id
from heimdall.steps.prepare import Locatable, transmission_of
from heimdall.steps.queue import is_batch
from heimdall.steps.read import Files, GivenReceivers, read_recording
from heimdall.steps.review import Review
from heimdall.steps.search import Search
from heimdall.transmission import Job, Transmission
from heimdall.wire.result import JobResult, LocalizationResult

if TYPE_CHECKING:
    from heimdall.band.transmitters import Transmitters

logger = logging.getLogger(__name__)

ModelPath = str | os.PathLike[str]
"""The path of an ONNX file."""
_EXTRA: Final = ("onnxruntime", "pyproj", "shapely", "blake3")


def load_here(model: ModelPath | None) -> Here:
    """Load and check a model. Arguments and errors are those of `Locator`."""
    if missing := [name for name in _EXTRA if find_spec(name) is None]:
        raise CaptureError(
            f'locating in this process needs {", ".join(missing)}: in Heimdall\'s folder, run pip install ".[local]"'
        )
    from heimdall.locating.file_model import FileModel  # noqa: PLC0415 - this module imports without the extra

    return Here(FileModel(BUILTIN if model is None else Path(model)))


class Locator:
    """Locates jobs with one model, which is loaded and checked once. Synchronous and thread-safe.

    Args:
        model: an ONNX file with its contract inside, or in `contract.json` beside it; default: the built-in model.

    Raises:
        ModelRejected: the file cannot be loaded, has no valid contract, or does not reproduce its golden vectors.
        CaptureError: the extra `local` is not installed.

    Examples:
        >>> locator = heimdall.Locator()
        >>> result = locator.locate(heimdall.load("examples/scene.sigmf-meta"))
        >>> round(result.position.latitude, 2), round(result.position.longitude, 2)
        (45.11, 7.53)
    """

    def __init__(self, model: ModelPath | None = None) -> None:
        self._here = load_here(model)

    def locate(
        self, capture: Locatable, *, progress: Progress | None = None, **options: Unpack[JobOptions]
    ) -> LocalizationResult:
        """Locate the transmitter in a capture, or from its times of arrival.

        Args:
            capture: what to locate. For a capture with `windows`, use `request`.
            progress: called with the fraction of the work that is done, from 0 to 1.
            **options: see `JobOptions`. Those about timeouts and the cache, and `truth`, have no effect here.

        Raises:
            CaptureError: the capture or an option is not valid.
            LocalizationError: it cannot be located; the error says why.
        """
        return cast(LocalizationResult, self._here.result(_single(capture), options, progress))

    def request(
        self,
        job: Locatable,
        *,
        progress: Progress | None = None,
        **options: Unpack[JobOptions],
    ) -> JobResult:
        """Locate a capture or times of arrival. A capture with `windows` gives a `BatchResult`.

        Args:
            job: what to locate.
            progress: called with the fraction of the work that is done, from 0 to 1.
            **options: see `JobOptions`. Those about timeouts and the cache, and `truth`, have no effect here.

        Raises:
            CaptureError: the job or an option is not valid.
            LocalizationError: the job cannot be located; the error says why.
        """
        return self._here.result(job, options, progress)

    def locate_many(
        self, jobs: Iterable[Locatable], **options: Unpack[JobOptions]
    ) -> Iterator[LocalizationResult | HeimdallError]:
        """Locate many jobs, and yield each one's result or error in their order.

        Time stamps are solved hundreds at once, which is several times as fast as one by one. So `jobs` is read that
        far ahead; for a live stream, call this with what has arrived. Rounded stamps, and a sigma that the stamps
        contradict, are noticed as by the command.

        Args:
            jobs: captures without `windows`, times of arrival, or the transmissions of `read_arrivals`.
            **options: as for `locate`, without `job_id`. `compact=True` saves drawing their GeoJSON.

        Raises:
            CaptureError: an option is not valid.

        Examples:
            >>> table, receivers = "examples/tables/arrivals.csv", "examples/tables/receivers.csv"
            >>> transmissions = heimdall.read_arrivals(table, receivers, time_sigma_ns=100)
            >>> [len(fix.receivers_used) for fix in heimdall.Locator().locate_many(transmissions)]
            [5, 5, 5]
        """
        refuse_shared_job_id(options)
        review = Review()
        for batch in batches_of(map(_single, jobs), ahead=isinstance(jobs, Sequence)):
            for one in locate_batch(self._here, batch, options, review=review):
                yield one.error or cast(LocalizationResult, one.result)
        for note in review.notes():
            logger.warning("%s", note)

    def answers(
        self,
        jobs: Sequence[tuple[Job, str]],
        *,
        progress: Progress | None = None,
        **options: Unpack[JobOptions],
    ) -> list[Members | LocalizationError]:
        """Locate jobs with their ids together, and give the members of each result's JSON, without parsing it."""
        batch = [replace(transmission_of(job), job_id=job_id) for job, job_id in jobs]
        outcomes = locate_batch(self._here, batch, options, progress)
        return [one.error if isinstance(one.error, LocalizationError) else one.members for one in outcomes]


def locate(  # noqa: PLR0913
    capture: Locatable | Files,
    model: ModelPath | None = None,
    *,
    receivers: GivenReceivers | None = None,
    time_sigma_ns: float | None = None,
    reading: ReadOptions | None = None,
    progress: Progress | None = None,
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

    Examples:
        >>> result = heimdall.locate("examples/scene.sigmf-meta", confidence=0.95)
        >>> round(result.position.latitude, 2), round(result.position.longitude, 2)
        (45.11, 7.53)
        >>> result.ellipse.semi_major_m < 100
        True
    """
    transmission = _single(_given(capture, receivers, time_sigma_ns, reading))
    options.setdefault("resample", not isinstance(capture, Locatable))
    here = _builtin() if model is None else load_here(model)
    return cast(LocalizationResult, here.result(transmission, options, progress))


def locate_all(  # noqa: PLR0913
    capture: Locatable | Files,
    model: ModelPath | None = None,
    *,
    receivers: GivenReceivers | None = None,
    time_sigma_ns: float | None = None,
    reading: ReadOptions | None = None,
    min_snr_db: float | None = None,
    progress: Progress | None = None,
    **options: Unpack[JobOptions],
) -> "Transmitters":
    """Locate every transmitter that three receivers hear. Finding none gives an empty list.

    Args:
        capture: a capture or files, of any length. A band that they state limits the search.
        model: an ONNX file; default: the built-in model.
        receivers: for files: the receivers, or the path of their table.
        time_sigma_ns: for files: standard deviation of the clocks of receivers that state none.
        reading: for files: what else they do not state, such as the sample rate of raw IQ.
        min_snr_db: emissions that are weaker at the third best receiver are left out; default: none that is detected.
        progress: called with the fraction of the work that is done, from 0 to 1.
        **options: see `JobOptions`; `job_id` begins the id of each emission's job.

    Raises:
        CaptureError: the capture or an option is not valid.
        LocalizationError: the model refuses the recording, for example for lack of the clocks' accuracy.

    Examples:
        >>> for found in heimdall.locate_all("examples/scene.sigmf-meta"):
        ...     print(found.transmitter, found.kind, round(found.position.latitude, 2))
        t1 continuous 45.11
    """
    check_options(options, JobOptions.__annotations__)
    here = _builtin() if model is None else load_here(model)
    recording = replace(_given(capture, receivers, time_sigma_ns, reading), job_id=options.get("job_id"))
    searched = Search(recording, options, min_snr_db).run(here, progress)
    if searched.error:
        raise copy(searched.error)
    return searched.transmitters


def _given(
    given: Locatable | Files, receivers: GivenReceivers | None, time_sigma_ns: float | None, reading: ReadOptions | None
) -> Transmission:
    if not isinstance(given, Locatable):
        return read_recording(given, receivers, time_sigma_ns, reading)
    if any(one is not None for one in (receivers, time_sigma_ns, reading)):
        raise TypeError(f"receivers, time_sigma_ns and reading describe files; {type(given).__name__} has its own")
    return transmission_of(given)


@lru_cache(maxsize=1)
def _builtin() -> Here:
    return load_here(None)


def _single(given: Locatable) -> Transmission:
    transmission = transmission_of(given)
    if is_batch(transmission.job):
        raise CaptureError("the capture names several samples to locate: use Locator.request")
    return transmission

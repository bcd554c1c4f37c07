"""Locate transmitters in the calling process, without a broker or worker. Recordings may be of any size."""

import os
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final, Unpack, cast

from heimdall.client.options import JobOptions, check_options
from heimdall.client.steps.cut import batches_of
from heimdall.client.steps.locate import Here, Progress, locate_batch
from heimdall.client.steps.pipeline import refuse_shared_job_id
from heimdall.client.steps.pool import with_pool
from heimdall.client.steps.prepare import Locatable, transmission_of
from heimdall.client.steps.queue import is_batch
from heimdall.client.steps.read import Files, GivenReceivers, read_recording
from heimdall.client.steps.review import Review
from heimdall.client.steps.search import Search
from heimdall.errors import CaptureError, HeimdallError, LocalizationError, ModelRejected
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.fields.json_fields import Members
from heimdall.inference.model.addresses import MLFLOW_SCHEMES, names_builtin
from heimdall.inputs.files.reading import ReadOptions, options_or_default
from heimdall.inputs.job.omissions import InputReport, reporting
from heimdall.inputs.job.transmission import Job, Transmission
from heimdall.wire.result import JobResult, LocalizationResult

if TYPE_CHECKING:
    from heimdall.client.band.transmitters import Transmitters

ModelPath = str | os.PathLike[str]
"""The path of an ONNX file, or `builtin`."""
_EXTRA: Final = ("onnxruntime", "pyproj", "shapely", "blake3")


def require_extra(purpose: str) -> None:
    """Raise CaptureError, which names the purpose, unless the extra `local` is installed."""
    if missing := [name for name in _EXTRA if find_spec(name) is None]:
        raise CaptureError(f'{purpose} needs {", ".join(missing)}: in Heimdall\'s folder, run pip install ".[local]"')


def load_here(model: ModelPath | None, contract: Path | None = None, name: str | None = None) -> Here:
    """Load and validate a model for in-process use. See `Locator` for `model` and the errors, and `FileModel`."""
    require_extra("locating in this process")
    from heimdall.client.in_process.file_model import FileModel  # noqa: PLC0415 - this module imports without the extra

    address = "" if model is None else os.fspath(model)
    if address.startswith(MLFLOW_SCHEMES):
        raise ModelRejected(
            f"{address}: only the commands load a model from MLflow, as `heimdall locate --model` does. In "
            "Python, give the path of an ONNX file"
        )
    return Here(FileModel(BUILTIN if model is None or names_builtin(address) else Path(model), contract, name))


class Locator:
    """Locates transmitters in this process with a model that is loaded once. It is synchronous and thread-safe.

    Args:
        model: an ONNX file, with its contract embedded or in `contract.json` beside it. The default is the built-in
            model.
        contract: a contract's file to use instead of the model's own.

    Raises:
        ModelRejected: the file cannot be loaded, has no valid contract, or does not reproduce its golden vectors.
        CaptureError: the extra `local` is not installed.

    Examples:
        >>> locator = heimdall.Locator()
        >>> result = locator.locate(heimdall.load("examples/scene.sigmf-meta"))
        >>> round(result.position.latitude, 2), round(result.position.longitude, 2)
        (45.11, 7.53)
    """

    def __init__(self, model: ModelPath | None = None, *, contract: ModelPath | None = None) -> None:
        self._here = load_here(model, None if contract is None else Path(contract))

    def locate(
        self, capture: Locatable, *, progress: Progress | None = None, **options: Unpack[JobOptions]
    ) -> LocalizationResult:
        """Locate the transmitter in a capture, or from its times of arrival.

        Args:
            capture: the recording or times of arrival. For a capture with `windows`, use `request`.
            progress: called with the fraction of the work that is done, from 0 to 1.
            **options: see `JobOptions`. The timeout, cache and `truth` options have no effect here.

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
            job: the recording or times of arrival.
            progress: called with the fraction of the work that is done, from 0 to 1.
            **options: see `JobOptions`. The timeout, cache and `truth` options have no effect here.

        Raises:
            CaptureError: the job or an option is not valid.
            LocalizationError: the job cannot be located; the error says why.
        """
        return self._here.result(job, options, progress)

    def locate_many(
        self, jobs: Iterable[Locatable], **options: Unpack[JobOptions]
    ) -> Iterator[LocalizationResult | HeimdallError]:
        """Locate many jobs, and yield each one's result or error in their order.

        Times of arrival are solved in batches of a few hundred, which is several times faster than one by one. `jobs`
        is therefore read ahead. For a live stream, call this repeatedly with the jobs that have arrived. Like the
        command, this method detects rounded timestamps, and a timing sigma that the data contradict.

        Args:
            jobs: captures without `windows`, times of arrival, or the transmissions of `read_arrivals`.
            **options: as for `locate`, without `job_id`. `compact=True` skips building the GeoJSON.

        Raises:
            CaptureError: an option is not valid.

        Examples:
            >>> table, receivers = "examples/tables/arrivals.csv", "examples/tables/receivers.csv"
            >>> transmissions = heimdall.read_arrivals(table, receivers, time_sigma_ns=100)
            >>> [len(fix.receivers_used) for fix in heimdall.Locator().locate_many(transmissions)]
            [5, 5, 5]
        """
        refuse_shared_job_id(options)
        with reporting(options.get("report")) as report:
            review = Review(report)
            options = with_pool(options) | {"report": report}
            for batch in batches_of(map(_single, jobs), ahead=isinstance(jobs, Sequence)):
                for outcome in locate_batch(self._here, batch, options, review=review):
                    yield outcome.error or cast(LocalizationResult, outcome.result)

    def answers(
        self,
        jobs: Sequence[tuple[Job, str]],
        *,
        progress: Progress | None = None,
        **options: Unpack[JobOptions],
    ) -> list[Members | LocalizationError]:
        """Locate (job, job id) pairs as one batch, and return each result as a plain dict, or its error."""
        batch = [replace(transmission_of(job), job_id=job_id) for job, job_id in jobs]
        outcomes = locate_batch(self._here, batch, with_pool(options), progress)
        return [
            outcome.error if isinstance(outcome.error, LocalizationError) else outcome.members for outcome in outcomes
        ]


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

    The result is the same as a worker's with the same model, and the errors are those of `Locator`. This function
    loads a custom model on every call, so use a `Locator` to locate many captures with one.

    Args:
        capture: files, a capture or times of arrival. Files are read in full, as `heimdall locate --local` reads them.
        model: an ONNX file. The default is the built-in model.
        receivers: the receivers, or the path of a receiver table. Only for files.
        time_sigma_ns: the clock standard deviation of receivers that specify none. Only for files.
        reading: metadata that the files lack, such as the sample rate of raw IQ. Only for files.
        progress: called with the fraction of the work that is done, from 0 to 1.
        **options: see `JobOptions`.

    Examples:
        >>> result = heimdall.locate("examples/scene.sigmf-meta", confidence=0.95)
        >>> round(result.position.latitude, 2), round(result.position.longitude, 2)
        (45.11, 7.53)
        >>> result.ellipse.semi_major_m < 100
        True
    """
    transmission = _single(_as_transmission(capture, receivers, time_sigma_ns, reading, options.get("report")))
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
    """Locate every transmitter that at least three receivers detect. The list is empty if there is none.

    Args:
        capture: a capture or files, of any length. If they specify a band, only that band is searched.
        model: an ONNX file. The default is the built-in model.
        receivers: the receivers, or the path of a receiver table. Only for files.
        time_sigma_ns: the clock standard deviation of receivers that specify none. Only for files.
        reading: metadata that the files lack, such as the sample rate of raw IQ. Only for files.
        min_snr_db: skip emissions whose SNR at the third-best receiver is lower. By default, all are located.
        progress: called with the fraction of the work that is done, from 0 to 1.
        **options: see `JobOptions`. `job_id` is used as the prefix of each emission's job id.

    Raises:
        CaptureError: the capture or an option is not valid.
        LocalizationError: the model rejects the recording, for example because the clock accuracy is not specified.

    Examples:
        >>> for found in heimdall.locate_all("examples/scene.sigmf-meta"):
        ...     print(found.transmitter, found.kind, round(found.position.latitude, 2))
        t1 continuous 45.11
    """
    check_options(options, JobOptions.__annotations__)
    here = _builtin() if model is None else load_here(model)
    if not isinstance(capture, Locatable):
        reading = options_or_default(reading).beyond_annotations()
    recording = _as_transmission(capture, receivers, time_sigma_ns, reading, options.get("report"))
    recording = replace(recording, job_id=options.get("job_id"))
    searched = Search(recording, options, min_snr_db).run(here, progress)
    if searched.error:
        raise copy(searched.error)
    return searched.transmitters


def _as_transmission(
    source: Locatable | Files,
    receivers: GivenReceivers | None,
    time_sigma_ns: float | None,
    reading: ReadOptions | None,
    report: InputReport | None,
) -> Transmission:
    if not isinstance(source, Locatable):
        return read_recording(source, receivers, time_sigma_ns, reading, report)
    if any(argument is not None for argument in (receivers, time_sigma_ns, reading)):
        raise TypeError(
            "receivers, time_sigma_ns and reading apply only to files: set these values on the "
            f"{type(source).__name__} itself"
        )
    return transmission_of(source)


@lru_cache(maxsize=1)
def _builtin() -> Here:
    return load_here(None)


def _single(source: Locatable) -> Transmission:
    transmission = transmission_of(source)
    if is_batch(transmission.job):
        raise CaptureError("the capture has windows: use Locator.request, which locates each of them")
    return transmission

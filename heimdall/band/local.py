"""Find every transmitter of a recording in this process."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Unpack

from heimdall.capture import Capture
from heimdall.errors import LocalizationError
from heimdall.locating.local import Locator, ModelPath
from heimdall.options import JobOptions, check_options

if TYPE_CHECKING:
    from heimdall.band.transmitters import Transmitters


def locate_all(
    capture: Capture,
    model: ModelPath | None = None,
    *,
    min_snr_db: float | None = None,
    progress: Callable[[float], None] | None = None,
    **options: Unpack[JobOptions],
) -> "Transmitters":
    """Locate every transmitter that three receivers hear. Finding none gives an empty list.

    Args:
        capture: of any length. The band of its `transmitter` limits the search.
        model: as for `Locator`.
        min_snr_db: emissions that are weaker at the third best receiver are left out; default: none that is detected.
        progress: called with the fraction of the work that is done, from 0 to 1.
        **options: see `JobOptions`; `job_id` begins the id of each emission's job.

    Raises:
        CaptureError: the capture or an option is not valid.
        LocalizationError: the model refuses the recording, for example for lack of the clocks' accuracy.

    Example:
        >>> for found in locate_all(capture):  # doctest: +SKIP
        ...     print(found.band_hz, found.kind, found.position)
    """
    check_options(options, JobOptions.__annotations__)
    locator = Locator(model)
    from heimdall.band.search import BandSearch  # noqa: PLC0415 - `Locator` has checked for the extra that it needs

    search = BandSearch(capture, options, min_snr_db)
    for jobs in search.batches():
        for job in jobs:
            own: JobOptions = {"job_id": job.emission.job_id, "compact": True, "resample": True}
            try:
                search.add(job, locator.request(job.capture, **options | own))
            except LocalizationError as error:
                if search.add(job, error):
                    raise
        if progress is not None:
            progress(search.searched)
    return search.transmitters()

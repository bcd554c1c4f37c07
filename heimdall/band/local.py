"""Find every transmitter of a recording in this process."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Unpack

from heimdall.capture import Capture
from heimdall.errors import LocalizationError
from heimdall.files.reading import ReadOptions
from heimdall.locating.inputs import Files, GivenReceivers, Scene, read_scene
from heimdall.locating.local import Locator, ModelPath
from heimdall.options import JobOptions, check_options

if TYPE_CHECKING:
    from heimdall.band.transmitters import Transmitters


def locate_all(  # noqa: PLR0913
    capture: Capture | Files,
    model: ModelPath | None = None,
    *,
    receivers: GivenReceivers | None = None,
    time_sigma_ns: float | None = None,
    reading: ReadOptions | None = None,
    min_snr_db: float | None = None,
    progress: Callable[[float], None] | None = None,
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

    Example:
        >>> for found in locate_all(["a.wav", "b.wav", "c.wav"], receivers="receivers.csv"):  # doctest: +SKIP
        ...     print(found.band_hz, found.kind, found.position)
    """
    check_options(options, JobOptions.__annotations__)
    locator = Locator(model)
    from heimdall.band.search import BandSearch  # noqa: PLC0415 - `Locator` has checked for the extra that it needs

    if isinstance(capture, Capture) and any(one is not None for one in (receivers, time_sigma_ns, reading)):
        raise TypeError("receivers, time_sigma_ns and reading describe files; a Capture has its own")
    scene = (
        Scene(capture, (), None)
        if isinstance(capture, Capture)
        else read_scene(capture, receivers, time_sigma_ns, reading)
    )
    search = BandSearch(scene.capture, options, min_snr_db, scene.ignored)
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
    found = search.transmitters()
    if scene.frame is not None:
        found[:] = [one.model_validate(scene.frame.added_to(one.model_dump())) for one in found]
    return found

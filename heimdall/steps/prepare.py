"""Make what has been cut ready to be located: only now is the time known at which its clocks must be read."""

from collections.abc import Iterable
from copy import copy
from dataclasses import replace
from functools import lru_cache

from heimdall.calibration.lapses import calibrated_channels
from heimdall.capture import Capture, as_ci16
from heimdall.errors import CaptureError, HeimdallError
from heimdall.files.reading import Loaded
from heimdall.geo.local_frame import LocalFrame
from heimdall.options import Circle
from heimdall.quantities import parse_within
from heimdall.transmission import Job, Transmission, frame_of_job
from heimdall.wire.geo import Point
from heimdall.wire.job import Arrivals
from heimdall.wire.transmitter import Within

Locatable = Job | Loaded | Transmission
"""What can be located: a `Capture`, `Arrivals`, or what `load` and `read_arrivals` return."""


def transmission_of(given: Locatable) -> Transmission:
    """What a caller wants located, in the form that the steps take. Raises TypeError for anything else."""
    if isinstance(given, Transmission):
        return given
    if isinstance(given, Loaded):
        return Transmission(given.name, given.capture, ignored=given.ignored, start_s=given.start_s)
    if not isinstance(given, Capture | Arrivals):
        raise TypeError(f"the job must be a Capture or Arrivals, not {type(given).__name__}")
    return Transmission("", given)


def prepared(one: Transmission, *, ci16: bool = False) -> Transmission:
    """Apply a recording's calibrated clocks; twice is the same as once.

    A receiver whose clock does not hold is left out; if too few remain, that is the recording's error.
    Stamps need no cutting, so their readers have applied the clocks.

    Args:
        one: as it will be located.
        ci16: send the samples as 16-bit integers.
    """
    if not isinstance(one.job, Capture):
        return one
    capture, lapsed = calibrated_channels(one.job)
    try:
        capture = capture.corrected()
    except CaptureError as error:
        return replace(one, job=error.with_traceback(None))
    capture = as_ci16(capture) if ci16 and capture.datatype != "ci16_le" else capture
    return replace(one, job=capture, ignored=(*one.ignored, *lapsed))


def within_of(given: Circle | None, one: Transmission) -> Within | None:
    """The option `within` for a transmission, in its receivers' coordinates. Raises CaptureError if it is invalid."""
    if given is None:
        return None
    what = "--within"
    if not isinstance(given, Within | str):
        given, what = ",".join(map(str, given)) if isinstance(given, Iterable) else str(given), "within"
    return _within(given, one.frame or frame_of_job(one.job), one.middle, what)


@lru_cache(maxsize=64)
def _within(given: Within | str, frame: LocalFrame | None, middle: Point | None, what: str) -> Within:
    within = parse_within(given, what, frame) if isinstance(given, str) else given
    return Within(radius_m=within.radius_m, centre=within.centre or middle)


def check_within(text: str | None) -> None:
    """Raise CaptureError if `--within` is no circle, whether the receivers turn out to be in degrees or in metres."""
    if text is None:
        return
    try:
        parse_within(text, "--within", LocalFrame())
    except CaptureError:
        parse_within(text, "--within", None)


def job_of(one: Transmission) -> Job:
    """The job of a transmission that must have one. Raises its error, with the name of its file."""
    if isinstance(one.job, Capture | Arrivals):
        return one.job
    raise named_error(one, one.job)


def named_error(one: Transmission, error: HeimdallError) -> HeimdallError:
    """A copy of an error; one of the input begins with the transmission's name."""
    return CaptureError(f"{one.name}: {error}") if one.name and isinstance(error, CaptureError) else copy(error)

"""Prepare inputs for locating: apply clock calibration, and parse the search area (the `within` option).

This step runs after recordings are split into time windows, because the clock correction depends on each window's time.
"""

from collections.abc import Iterable
from copy import copy
from dataclasses import replace
from functools import lru_cache
from os import PathLike

from heimdall.client.options import Circle
from heimdall.errors import CaptureError, HeimdallError, option
from heimdall.errors.message import Message
from heimdall.inputs.calibration.lapses import calibrated_channels, valid_channels
from heimdall.inputs.files.reading import Loaded
from heimdall.inputs.job.capture import Capture, as_ci16
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Job, Transmission, frame_of_job
from heimdall.inputs.text.quantities import parse_within
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.geo import Point
from heimdall.wire.job import Arrivals
from heimdall.wire.transmitter import Within

Locatable = Job | Loaded | Transmission
"""Any input that can be located: a `Capture`, `Arrivals`, or a result of `load` or `read_arrivals`."""


def transmission_of(given: Locatable) -> Transmission:
    """Convert any locatable input to a `Transmission`. Raise TypeError for other types."""
    if isinstance(given, Transmission):
        return given
    if isinstance(given, Loaded):
        return Transmission(
            given.name, given.capture, ignored=given.ignored, start_s=given.start_s, assumed=given.assumed
        )
    if isinstance(given, str | PathLike):
        raise TypeError(
            "the job must be a Capture or Arrivals, not a path: read the file with heimdall.load(path) first"
        )
    if not isinstance(given, Capture | Arrivals):
        raise TypeError(f"the job must be a Capture or Arrivals, not {type(given).__name__}")
    return Transmission("", given)


def prepared(
    transmission: Transmission, report: InputReport | None = None, *, ci16: bool = False, is_repeat: bool = False
) -> Transmission:
    """Apply the receivers' clock calibration to a recording. This is idempotent.

    A receiver whose calibration has expired is excluded. If too few remain, the returned transmission holds the error.
    Times of arrival are returned unchanged, because they were corrected when they were read.

    Args:
        report: counts the excluded receivers.
        ci16: whether to send the samples as 16-bit integers.
        is_repeat: whether the recording was prepared before, so that excluded receivers are already counted.
    """
    if not isinstance(transmission.job, Capture):
        return transmission
    capture, lapsed = valid_channels(transmission.job) if is_repeat else calibrated_channels(transmission.job, report)
    try:
        capture = capture.corrected()
    except CaptureError as error:
        return replace(transmission, job=error.with_traceback(None))
    if ci16 and capture.datatype != "ci16_le":
        capture = as_ci16(capture)
    return replace(transmission, job=capture, ignored=(*transmission.ignored, *lapsed))


def within_of(given: Circle | None, transmission: Transmission) -> Within | None:
    """Parse the search area (the `within` option) in the coordinate system of a transmission's receivers.

    Raises:
        CaptureError: the search area is not valid.
    """
    if given is None:
        return None
    if not isinstance(given, Within | str):
        given = ",".join(map(str, given)) if isinstance(given, Iterable) else str(given)
    return _within(given, transmission.frame or frame_of_job(transmission.job), transmission.middle)


@lru_cache(maxsize=64)
def _within(given: Within | str, frame: LocalFrame | None, middle: Point | None) -> Within:
    within = parse_within(given, option.WITHIN, frame) if isinstance(given, str) else given
    return Within(radius_m=within.radius_m, centre=within.centre or middle)


def check_within(text: str | None) -> None:
    """Raise CaptureError unless the text of `--within` is a valid circle, in either degrees or local metres."""
    if text is None:
        return
    try:
        parse_within(text, option.WITHIN, LocalFrame())
    except CaptureError:
        parse_within(text, option.WITHIN, None)


def job_of(transmission: Transmission) -> Job:
    """Return a transmission's capture or arrivals. If it holds an error instead, raise that error."""
    if isinstance(transmission.job, Capture | Arrivals):
        return transmission.job
    raise named_error(transmission, transmission.job)


def named_error(transmission: Transmission, error: HeimdallError) -> HeimdallError:
    """Return a copy of an error. The message of a `CaptureError` is prefixed with the transmission's name."""
    if transmission.name and isinstance(error, CaptureError):
        return CaptureError(Message(f"{transmission.name}: ", error))
    return copy(error)

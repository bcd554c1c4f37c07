"""Exclude receivers whose calibration is not valid at the time of a job, provided that enough receivers remain."""

import logging
from collections.abc import Iterable, Mapping

from heimdall.errors import CaptureError
from heimdall.inputs.job.capture import Capture, middle_ns
from heimdall.inputs.job.channels import with_channels
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.receivers.clock import Clock
from heimdall.inputs.receivers.listed import clock_of
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.geo import Receiver
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import printable

logger = logging.getLogger(__name__)

Lapsed = tuple[IgnoredReceiver, ...]


def calibrated_channels(capture: Capture, report: InputReport | None = None) -> tuple[Capture, Lapsed]:
    """Drop the channels whose calibration has expired. Return the capture and the excluded receivers.

    Args:
        report: counts the dropped channels. A receiver is logged only the first time that it is counted there.
    """
    capture, lapsed = valid_channels(capture)
    report = report or InputReport()
    for receiver in lapsed:
        if report.add(f"channels of {receiver.id}", f"at {capture.capture_time}: {receiver.reason}"):
            logger.warning("%s", printable(f"{receiver.id} is left out: {receiver.reason}"))
    return capture, lapsed


def valid_channels(capture: Capture) -> tuple[Capture, Lapsed]:
    """Do as `calibrated_channels`, for a recording whose dropped channels have been reported before."""
    if capture.capture_time is None or not any(map(clock_of, capture.receivers)):
        return capture, ()
    time_ns = middle_ns(capture)
    rows, lapsed = _sorted_out((receiver, clock_of(receiver), time_ns) for receiver in capture.receivers)
    if not lapsed:
        return capture, ()
    return with_channels(capture, rows), lapsed


def calibrated_arrivals(job: Arrivals, clocks: Mapping[str, Clock]) -> tuple[Arrivals, Lapsed]:
    """Drop the arrivals whose clock calibration has expired. Return the job and the excluded receivers."""
    rows, lapsed = _sorted_out((arrival, clocks.get(arrival.id), arrival.arrival_ns) for arrival in job.receivers)
    return (job.model_copy(update={"receivers": [job.receivers[row] for row in rows]}) if lapsed else job), lapsed


def _sorted_out(readings: Iterable[tuple[Receiver, Clock | None, float]]) -> tuple[list[int], Lapsed]:
    """Return the indices of the readings with a valid calibration, and the receivers to exclude.

    No receiver is excluded if too few would remain for an unambiguous fix.
    """
    rows, lapsed = [], []
    for row, (receiver, clock, stamp_ns) in enumerate(readings):
        try:
            if clock:
                clock.stated(receiver, stamp_ns)
        except CaptureError as error:
            lapsed.append(IgnoredReceiver(id=receiver.id, reason=str(error)))
        else:
            rows.append(row)
    return rows, tuple(lapsed) if len(rows) >= FEWEST_RECEIVERS else ()

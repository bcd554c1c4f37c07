"""Split recordings into windows that give one fix each, and group jobs into batches."""

import logging
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.notes import count_notes
from heimdall.inputs.files.windows import Windows, covered_s, cut
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.timestamps.table import BATCH

logger = logging.getLogger(__name__)

_TRACK_WINDOW_S: Final = 1.0
_LEAST_TRACK_FIXES: Final = 10
_BATCH_SAMPLES: Final = 1 << 22
"""Total number of IQ samples (32 MiB) at which a batch of recordings is full."""
_BATCH_RECORDINGS: Final = 32


def track_window_s(recordings: Sequence[Transmission]) -> float | None:
    """Return the default window length for tracking within a single recording.

    Return None if there are several recordings, which give one fix each, or if the input needs no splitting.
    """
    first = recordings[0].job
    if len(recordings) > 1 or not isinstance(first, Capture) or first.windows:
        return None
    window_s = min(_TRACK_WINDOW_S, first.duration_s / _LEAST_TRACK_FIXES)
    logger.info(
        "computing one fix per %.4g ms of the recording; choose another window length with --window-ms", 1000 * window_s
    )
    return window_s


def count_windows(recording: Transmission, window_s: float) -> int:
    """Return the number of windows in a recording. Raise CaptureError if it is shorter than one window."""
    assert isinstance(recording.job, Capture)
    count = Windows(window_s).count(covered_s(recording.job))
    if not count:
        raise CaptureError(
            f"{recording.name}: the recording lasts only {1000 * recording.job.duration_s:g} ms, which is shorter "
            "than one window: reduce --window-ms"
        )
    return count


def windows_of(
    recording: Transmission, window_s: float, *, named: bool, report: InputReport | None = None
) -> Iterator[Transmission]:
    """Yield each window of a recording as a transmission, named after its start time.

    Args:
        named: whether to prefix each window's name with the recording's name.
        report: counts the end of the recording, if it does not fill a window.

    Raises:
        CaptureError: the recording is shorter than one window.
    """
    assert isinstance(recording.job, Capture)
    count = count_windows(recording, window_s)
    if report:
        count_notes(report, Windows(window_s).rest_notes(recording.name, covered_s(recording.job)))
    if recording.receipt:
        recording.receipt.replace_one(count)
    for index, window in enumerate(cut(recording.job, window_s=window_s)):
        start_s = recording.start_s + index * window_s
        name = f"at {round(start_s, 4):.10g} s"
        if named:
            name = f"{recording.name} {name}"
        job_id = recording.job_id and f"{recording.job_id}-{index}"
        yield replace(recording, name=name, job=window, job_id=job_id, start_s=start_s, reread=None)


def batches_of(transmissions: Iterable[Transmission], *, ahead: bool = True) -> Iterator[list[Transmission]]:
    """Group transmissions into batches of bounded size, keeping their order.

    If reading stops with a CaptureError, those that were read before it are yielded first.

    Args:
        ahead: whether to keep reading after a recording. Pass False for live input, where the next recording may take
            long to arrive.
    """
    batch: list[Transmission] = []
    samples = 0
    try:
        for transmission in transmissions:
            batch.append(transmission)
            if isinstance(job := transmission.job, Capture):
                samples += max(job.length * job.num_channels, _BATCH_SAMPLES // _BATCH_RECORDINGS)
            is_full = len(batch) == BATCH or samples >= _BATCH_SAMPLES
            if is_full or (samples > 0 and not ahead):
                yield batch
                batch, samples = [], 0
    except CaptureError:
        if batch:
            yield batch
        raise
    if batch:
        yield batch

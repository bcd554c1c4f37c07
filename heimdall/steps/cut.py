"""Cut recordings into windows, such as the fixes of a track, and jobs into the batches that are located together."""

import logging
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from heimdall.capture import Capture
from heimdall.errors import CaptureError
from heimdall.files.windows import Windows, covered_s, cut
from heimdall.stamps.table import BATCH
from heimdall.transmission import Transmission

logger = logging.getLogger(__name__)

_TRACK_WINDOW_S: Final = 1.0
_LEAST_TRACK_FIXES: Final = 10
_BATCH_SAMPLES: Final = 1 << 22
"""Of all receivers, 32 MiB: recordings that are short enough to share a run of the model."""
_BATCH_RECORDINGS: Final = 32


def track_window_s(recordings: Sequence[Transmission]) -> float | None:
    """The windows that give a lone recording a track of enough fixes; None for several, which are a fix each."""
    first = recordings[0].job
    if recordings[1:] or not isinstance(first, Capture) or first.windows:
        return None
    window_s = min(_TRACK_WINDOW_S, first.duration_s / _LEAST_TRACK_FIXES)
    logger.info("a fix for every %.4g ms of the recording; --window-ms sets another length", 1000 * window_s)
    return window_s


def count_windows(recording: Transmission, window_s: float) -> int:
    """The number of a recording's windows. Raises CaptureError if it is shorter than one."""
    assert isinstance(recording.job, Capture)
    if not (count := Windows(window_s).count(covered_s(recording.job))):
        raise CaptureError(f"{recording.name}: its {1000 * recording.job.duration_s:g} ms are less than --window-ms")
    return count


def windows_of(recording: Transmission, window_s: float, *, named: bool) -> Iterator[Transmission]:
    """Each window of a recording; with the recording's name before its own if `named`. Raises as `count_windows`."""
    assert isinstance(recording.job, Capture)
    count = count_windows(recording, window_s)
    if recording.receipt:
        recording.receipt.replace_one(count)
    for index, window in enumerate(cut(recording.job, window_s=window_s)):
        start_s = recording.start_s + index * window_s
        name = f"{recording.name} " * named + f"at {round(start_s, 4):.10g} s"
        job_id = recording.job_id and f"{recording.job_id}-{index}"
        yield replace(recording, name=name, job=window, job_id=job_id, start_s=start_s, reread=None)


def batches_of(transmissions: Iterable[Transmission], *, ahead: bool = True) -> Iterator[list[Transmission]]:
    """Lists of transmissions, in order. Unless `ahead`, a recording ends its list: the next may be long in coming."""
    batch: list[Transmission] = []
    samples = 0
    for one in transmissions:
        batch.append(one)
        if isinstance(one.job, Capture):
            samples += max(one.job.length * one.job.num_channels, _BATCH_SAMPLES // _BATCH_RECORDINGS)
        if len(batch) == BATCH or samples >= (_BATCH_SAMPLES if ahead else 1):
            yield batch
            batch, samples = [], 0
    if batch:
        yield batch

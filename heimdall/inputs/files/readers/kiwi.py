"""KiwiSDR WAV files: a GNSS timestamp before each block of samples.

| bytes of the chunk `kiwi` | 0: seconds since the last fix | 1: - | 2-5: seconds of the GPS week | 6-9: nanoseconds |

The week comes from the file name or the user; GPS time minus the leap seconds is UTC. A straight line fitted to the
timestamps gives the true sample rate and the start time to the nanosecond; the residuals and the age of the fixes give
the clock's uncertainty. The first timestamps may be stale, left over from an earlier block. Blocks whose timestamps are
not consecutive are left out.

Without a GNSS fix, the server extrapolates timestamps from its last fix or its start-up. Source: `last_gps_solution`
in https://github.com/jks-prv/KiwiSDR/blob/master/rx/rx_sound.cpp
"""

import math
import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.readers.hints import hints_in_name
from heimdall.inputs.files.readers.riff import Chunk
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.recording import StoredCapture, with_notes
from heimdall.inputs.files.samples import FileBytes, Interleaved
from heimdall.wire.time import NANOSECONDS

_STAMP: Final = struct.Struct("<BBII")
_WEEK_NS: Final = 604_800 * NANOSECONDS
_GPS_EPOCH_NS: Final = 315_964_800 * NANOSECONDS  # 1980-01-06T00:00:00Z
_LEAP_SECONDS: Final = (
    (1_483_228_800, 18),
    (1_435_708_800, 17),
    (1_341_100_800, 16),
)
"""Leap-second table. Each entry has the Unix time at which it took effect, and GPS time minus UTC in seconds."""
_TOLERANCE: Final = 1e-3
"""Relative tolerance for the interval between consecutive timestamps.

It allows for the crystal's frequency error, and for rounding of the sample rate in the WAV header.
"""
_FEWEST_BLOCKS: Final = 2
_STALE_BLOCKS: Final = 3
"""Number of sample blocks at the start of a file in which outdated timestamps are tolerated.

Recordings from three real receivers each began with one or two such blocks.
"""
_NO_FIX_S: Final = 252
"""Age of the last GNSS fix at which a timestamp is considered invalid.

The age counter saturates at this value, or at 254 on old servers. 255 means no fix since the server started.
"""
NO_FIX: Final = "the receiver had no GNSS fix, so its time is unknown"
_FIX_SIGMA_NS: Final = 60.0
"""Standard deviation of the time given by one GNSS fix, as measured with three KiwiSDRs.

A recording's clock uncertainty is never set below this value. Timestamps that are extrapolated from the same fix share
its error, so their scatter in a short recording would underestimate the uncertainty.
"""
_DRIFT_NS_PER_S: Final = 10.0
"""Growth of the timing error per second since the last GNSS fix, as measured with three receivers."""


class UnknownWeek(CaptureError):
    """A file's timestamps count from the start of a GPS week, but the week is unknown."""


@dataclass(frozen=True, slots=True)
class Stamp:
    """The GNSS time of a block of samples.

    Attributes:
        week_ns: nanoseconds of the GPS week, or 0 if unknown.
        age_s: seconds since the receiver's last fix.
        length: samples in the block.
    """

    week_ns: int
    age_s: int
    length: int


@dataclass(frozen=True, slots=True)
class Blocks:
    """Timestamped blocks of samples.

    Attributes:
        samples: the samples of all blocks.
        stamps: one per block.
        about_ns: approximate Unix time of the start, to within some hours; None if unknown.
    """

    samples: Interleaved
    stamps: Sequence[Stamp]
    about_ns: int | None


@dataclass(frozen=True, slots=True)
class Line:
    """A straight line: time as a function of the sample number.

    Attributes:
        start_ns: time of the first sample, on the timestamps' clock.
        sample_rate: the measured sample rate, in hertz.
        sigma_ns: standard deviation of the start time.
    """

    start_ns: int
    sample_rate: float
    sigma_ns: float


def stamps(whole: FileBytes, found: Sequence[Chunk], frame_bytes: int, title: str) -> tuple[list[Stamp], list[str]]:
    """Return the timestamp of each block, and notes about blocks that lack a GNSS fix.

    The list of timestamps is empty if none is valid.
    """
    stamped, week_ns, age_s, without_fix = [], 0, 0, 0
    for chunk in found:
        if chunk.name == b"kiwi" and chunk.size >= _STAMP.size:
            age_s, _, seconds, nanoseconds = _STAMP.unpack(whole.read(chunk.first, _STAMP.size))
            fixed = age_s < _NO_FIX_S
            week_ns = seconds * NANOSECONDS + nanoseconds if fixed else 0
            without_fix += not fixed
        elif chunk.name == b"data" and chunk.size:
            stamped.append(Stamp(week_ns, age_s, chunk.size // frame_bytes))
            week_ns = 0
    notes = [f"{title}: ignoring {without_fix} timestamp(s) without a recent GNSS fix"] if without_fix else []
    return stamped if any(stamp.week_ns for stamp in stamped) else [], notes


def recordings(
    template: StoredCapture, blocks: Blocks, options: ReadOptions, notes: Sequence[str]
) -> list[StoredCapture]:
    """Split a KiwiSDR file at gaps in its timestamps, and return one recording per contiguous part.

    Raises:
        CaptureError: both the name and `options` give a time.
        UnknownWeek: neither the name nor `options` gives a time.
    """
    runs = _runs(blocks.stamps, template.sample_rate)
    if not runs:
        note = f"{template.title}: it has no two consecutive GNSS timestamps: {NO_FIX}"
        return with_notes([replace(template, clock_fault=NO_FIX)], [*notes, note])
    if options.capture_time is not None and hints_in_name(template.title).start_ns is not None:
        raise CaptureError(Message(f"{template.title}: the file has its own GNSS timestamps: omit ", option.TIME))
    if blocks.about_ns is None:
        raise UnknownWeek(
            Message(
                f"{template.title}: its GNSS timestamps give only the time of the week, and its name has no date: "
                "give the date with ",
                option.TIME,
                ", to within three days, such as 2020-08-13T12:00:00Z",
            )
        )
    captures = [_recording(template, blocks, run, blocks.about_ns) for run in runs]
    left = len(blocks.stamps) - sum(last - first for first, last in runs)
    several = len(captures) > 1
    note = f"{template.title}: skipping {left} block(s) with inconsistent timestamps"
    skipped = [note if several or left > _STALE_BLOCKS else Routine(note)] if left else []
    named = [
        replace(capture, name=f"{capture.name}.{index}" if several else capture.name, index=index)
        for index, capture in enumerate(captures)
    ]
    return with_notes(named, [*notes, *skipped])


def _runs(stamped: Sequence[Stamp], rate: float) -> list[tuple[int, int]]:
    """Return the (start, stop) block indices of each run of consecutive timestamps."""
    runs, first = [], 0
    for block in range(1, len(stamped) + 1):
        if block < len(stamped) and _follows(stamped[block - 1], stamped[block], rate):
            continue
        if block - first >= _FEWEST_BLOCKS:
            runs.append((first, block))
        first = block
    return runs


def _follows(earlier: Stamp, later: Stamp, rate: float) -> bool:
    step_ns, block_ns = (later.week_ns - earlier.week_ns) % _WEEK_NS, earlier.length / rate * NANOSECONDS
    return earlier.week_ns > 0 and abs(step_ns - block_ns) <= _TOLERANCE * block_ns


def _recording(template: StoredCapture, blocks: Blocks, run: tuple[int, int], about_ns: int) -> StoredCapture:
    first, last = run
    line = _line(blocks.stamps[first:last])
    content, frame = blocks.samples.data, blocks.samples.frame_bytes
    assert isinstance(content, FileBytes)
    before, length = (
        sum(stamp.length for stamp in part) for part in (blocks.stamps[:first], blocks.stamps[first:last])
    )
    note = (
        f"{template.title}: its GNSS timestamps give a sample rate of {line.sample_rate:.6f} S/s, and a timing "
        f"accuracy of {line.sigma_ns:.0f} ns"
    )
    return replace(
        template,
        samples=replace(blocks.samples, data=content.part(before * frame, length * frame)),
        sample_rate=line.sample_rate,
        start_ns=_utc_ns(line.start_ns, about_ns),
        time_sigma_ns=line.sigma_ns,
        notes=(Routine(note),),
    )


def _line(stamped: Sequence[Stamp]) -> Line:
    """Fit a line to the timestamps by least squares. Times are relative to the first, to preserve precision."""
    start_ns = stamped[0].week_ns
    begins = np.cumsum([0, *(stamp.length for stamp in stamped[:-1])]).astype(np.float64)
    since_ns: NDArray[np.float64] = np.array([(stamp.week_ns - start_ns) % _WEEK_NS for stamp in stamped], np.float64)
    centred = begins - begins.mean()
    slope = float((centred * since_ns).sum() / (centred**2).sum())
    offset = float(since_ns.mean() - slope * begins.mean())
    strays = since_ns - offset - slope * begins
    drift_ns = _DRIFT_NS_PER_S * max(stamp.age_s for stamp in stamped)
    sigma_ns = math.hypot(max(float(strays.std()), _FIX_SIGMA_NS), drift_ns)
    return Line(start_ns + round(offset), NANOSECONDS / slope, sigma_ns)


def _utc_ns(week_ns: int, about_ns: int) -> int:
    """Convert nanoseconds of a GPS week to Unix nanoseconds, in the week nearest to `about_ns`."""
    leap_ns = next((count for since_s, count in _LEAP_SECONDS if about_ns >= since_s * NANOSECONDS), 15) * NANOSECONDS
    weeks = round(Fraction(about_ns + leap_ns - _GPS_EPOCH_NS - week_ns, _WEEK_NS))
    return _GPS_EPOCH_NS + weeks * _WEEK_NS + week_ns - leap_ns

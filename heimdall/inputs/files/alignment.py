"""Align recordings of free-running receivers to one start time and one sample rate."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path
from typing import Final

from pydantic import JsonValue

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.notes import LeftOut, Routine
from heimdall.inputs.files.reading import MILLISECOND_NS, Loaded, ReadOptions, retuned
from heimdall.inputs.files.recording import SpanS, StoredCapture
from heimdall.inputs.files.spans import (
    Span,
    Stream,
    common_band,
    end_of,
    further_spans,
    rests_of,
    spans_of_all,
    start_of,
)
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.iq import CF32_BYTES
from heimdall.inputs.receivers.assumptions import Assumptions
from heimdall.inputs.receivers.listed import clock_of
from heimdall.inputs.text.instants import write_instant
from heimdall.numerics.geo.rounding import rounded_starts_ns, start_steps_ns
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.streamed import StreamedSamples
from heimdall.wire.geo import Receiver
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.sigmf import CLOCKS, Clock
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.warnings import WarningCode

_LARGE_ERROR_NS: Final = 100 * MILLISECOND_NS
"""Threshold above which a receiver's known clock error is removed from its start time before alignment."""
_ABSENT: Final = "it has no recording of this time and band"
_BY_ORDER: Final = (
    "the receivers disagree, perhaps because the files were assigned to them in order: put each receiver's name into "
    "its file's name"
)
_ROUNDED: Final = (
    "the start time of {} looks rounded to a millisecond, but was treated as exact: give it to the nanosecond, or "
    "measure the clocks with `heimdall calibrate`"
)
_LISTED: Final = 12
_ZONE_S: Final = 900
"""Granularity of time-zone offsets from UTC: a quarter of an hour."""
_FARTHEST_ZONE_S: Final = 14 * 3600
_TIME_SCALES: Final = {18: "GPS time", 37: "TAI"}
"""Maps an offset from UTC in seconds to the time scale that has it. The offsets are valid since 2017."""

_WriteTime = Callable[[int, str], str]
"""Writes a time in nanoseconds for a note. The second argument names the recording, in case that fails."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Aligned:
    """The recordings of several receivers over a common time span. Reading them aligns and resamples them.

    Attributes:
        name: the name used for display and session ids. It includes the span's number if there are several spans.
        title: the file name to use in messages.
        files: all files that the samples come from.
        streams: one single-channel recording per receiver, each with a start time.
        start_ns: start of the span, in Unix nanoseconds.
        end_ns: exclusive end of the span, in Unix nanoseconds.
        sample_rate: width in hertz of the band that all receivers recorded, so that no stream is upsampled.
        center_frequency: centre of that band in hertz, or None if unknown.
        transmitter: information about the transmitter, from the files or the user.
        ignored: the receivers that were excluded.
        is_further: whether this is an additional span, with fewer receivers than the best spans have.
        is_by_order: whether the files were matched with the user's receivers by their order, not by their names.
        is_dated: whether the times are known. If not, they count from the start of the files.
        start_steps_ns: the step to which each receiver's start times may be rounded, judged by all its recordings.
        notes: messages for the user about how the files were read.
    """

    name: str
    title: str
    files: tuple[Path, ...]
    streams: tuple[StoredCapture, ...]
    start_ns: int
    end_ns: int
    sample_rate: float
    center_frequency: float | None
    transmitter: Transmitter | None = None
    ignored: tuple[IgnoredReceiver, ...] = ()
    index: int = 0
    is_further: bool = False
    is_by_order: bool = False
    is_dated: bool = True
    start_steps_ns: Mapping[str, float] = field(default_factory=dict, hash=False)
    notes: tuple[str, ...] = ()

    @property
    def receivers(self) -> tuple[Receiver, ...]:
        """The receiver of each stream, including its clock uncertainty."""
        return tuple(stream.receivers[0].with_time_sigma(stream.time_sigma_ns) for stream in self.streams)

    @property
    def channels(self) -> int:
        """The number of streams, which is one per receiver."""
        return len(self.streams)

    @property
    def duration_s(self) -> float:
        """Length in seconds."""
        return (self.end_ns - self.start_ns) / NANOSECONDS

    @property
    def marked_s(self) -> tuple[SpanS, ...]:
        """The parts of this span that any stream's annotations mark as signals."""
        marked_s = set()
        for stream in self.streams:
            lead_s = (self.start_ns - start_of(stream)) / NANOSECONDS
            marked_s |= {(max(start - lead_s, 0), min(end - lead_s, self.duration_s)) for start, end in stream.marked_s}
        return tuple((start_s, end_s) for start_s, end_s in sorted(marked_s) if start_s < end_s)

    @property
    def assumed(self) -> Assumptions:
        """What is assumed in locating this span."""
        overridden_m: dict[str, float] = {}
        for stream in self.streams:
            overridden_m |= stream.assumed.overridden_m
        suspects = {WarningCode.ORDER_ASSUMED: _BY_ORDER} if self.is_by_order else {}
        rounded = [_id(stream) for stream in self._free_running if not has_exact_time(stream)]
        # Receivers that start at one and the same whole millisecond were triggered, and not rounded.
        if rounded and len({start_of(stream) for stream in self.streams}) > 1:
            suspects[WarningCode.START_ROUNDED] = _ROUNDED.format(", ".join(rounded))
        return Assumptions(overridden_m, suspects)

    @property
    def _free_running(self) -> list[StoredCapture]:
        """The streams whose sample rate has been neither measured nor calibrated."""
        return [each for each in self.streams if each.time_sigma_ns is None and clock_of(each.receivers[0]) is None]

    def _description(self) -> dict[str, JsonValue]:
        """Return what the job must state of its clocks, so that every reader of its fix gets the same ellipse."""
        starts_ns = {_id(stream): start_of(stream) for stream in self._free_running}
        steps_ns = rounded_starts_ns(starts_ns, self.start_steps_ns)
        clocks: dict[str, JsonValue] = {
            name: Clock(last_timestamp=write_instant(start_ns, self.title), step_ns=steps_ns.get(name)).model_dump(
                exclude_none=True
            )
            for name, start_ns in starts_ns.items()
        }
        return {CLOCKS: clocks} if clocks else {}

    def read(self, stretch: Stretch, rate: float | None, shift_hz: float = 0.0, *, streamed: bool = False) -> Capture:
        """Read the same time range from every stream.

        Args:
            stretch: the time range, relative to the start of the common span.
            rate: the output sample rate in hertz, or None for `sample_rate`.
            shift_hz: amount by which to raise the centre frequency.
            streamed: whether to leave the samples in the files until they are needed.

        Raises:
            CaptureError: a file is unreadable or real-valued, or the rate is out of range.
        """
        rate = rate or self.sample_rate
        duration_s = stretch.duration_s or self.duration_s - stretch.start_ns / NANOSECONDS
        capture = self._capture(self.start_ns + stretch.start_ns, rate, max(1, round(duration_s * rate)), shift_hz)
        return capture if streamed else capture.in_memory()

    def load(self, options: ReadOptions) -> Loaded:
        """Read `options.window`, resampled to `options.resample`.

        Raises:
            CaptureError: the window is outside the span; also whatever `read` raises.
        """
        rate = options.resample or self.sample_rate
        first, count, note = options.window.select(self.length_at(rate), rate, CF32_BYTES * self.channels, self.title)
        capture = self._capture(self.start_ns + round(first * NANOSECONDS / rate), rate, count, 0.0).in_memory()
        return Loaded(self.title, capture, (*self.notes_at(rate), *filter(None, [note])), self.ignored, first / rate)

    def length_at(self, rate: float) -> int:
        """Return the number of samples per channel at the given sample rate."""
        # Times are whole nanoseconds; without the extra one, rounding could lose the last sample.
        return int((self.end_ns - self.start_ns + 1) * rate / NANOSECONDS)

    def notes_at(self, rate: float) -> tuple[str, ...]:
        """Return the notes to show to the user when the streams are read at the given sample rate."""
        shared = f"{self.title}: {self.channels} streams overlap for {self.duration_s:.3f} s"
        if any(stream.sample_rate != rate for stream in self.streams):
            shared += f"; resampled to {rate:.6f} S/s"
        return (Routine(shared), *self.notes)

    def _capture(self, start_ns: int, rate: float, count: int, shift_hz: float) -> Capture:
        centre_hz = None if self.center_frequency is None else self.center_frequency + shift_hz
        samples, late_ns = _from_instant(self.streams, start_ns, rate, count, centre_hz)
        return Capture(
            samples=samples,
            sample_rate=rate,
            center_frequency=centre_hz,
            receivers=tuple(map(_late_by, self.receivers, late_ns, strict=True)),
            capture_time=write_instant(start_ns, self.title) if self.is_dated else None,
            description=self._description() if self.is_dated else {},
            transmitter=retuned(self.transmitter, shift_hz),
        )


def align(  # noqa: PLR0913
    name: str,
    title: str,
    files: tuple[Path, ...],
    streams: Sequence[Stream],
    notes: Sequence[str],
    *,
    may_be_undated: bool = False,
) -> list[Aligned]:
    """Find the time spans in which enough receivers record a common band, in chronological order.

    The spans with the most receivers get the lowest numbers. Their names therefore do not depend on the other spans,
    which matters because journals and `--capture` refer to them. Unused recordings are reported in the notes.

    Args:
        name: the scene's name for display and session ids.
        title: the scene's name in messages.
        files: all files of the scene.
        streams: the recordings of each receiver.
        notes: messages about the files, which are attached to the first span.
        may_be_undated: whether unbroken recordings that all lack a start time are taken to start together.

    Raises:
        CaptureError: too few streams have a start time, or they never overlap in time and frequency.
    """
    is_dated = not (may_be_undated and all(len(stream) == 1 and stream[0].start_ns is None for stream in streams))
    if not is_dated:
        streams = [[replace(capture, start_ns=0)] for (capture,) in streams]
        notes = [*notes, Routine(f"{title}: the files have no start time, and are taken to start together")]
    write_time = write_instant if is_dated else _write_offset
    timed, unclocked = _with_a_clock(streams)
    usable = [[_corrected(capture) for capture in stream if capture.start_ns is not None] for stream in timed]
    overlaps, apart = spans_of_all(usable), list[IgnoredReceiver]()
    if not any(common_band(span.streams) for span in overlaps):
        most, apart = _largest_group(title, usable, overlaps)
        overlaps = spans_of_all(most)
    best = [span for span in overlaps if common_band(span.streams)]
    spans = [*best, *further_spans(usable, best)]
    present = dict.fromkeys(_id(capture) for span in spans for capture in span.streams)
    ignored = [*unclocked, *(receiver for receiver in apart if receiver.id not in present)]
    notes = [
        *notes,
        *(LeftOut(f"{title}: {receiver.id} is left out: {receiver.reason}", "receivers") for receiver in ignored),
        *_untimed_notes([stream for stream in streams if _id(stream[0]) in present]),
        *_rest_notes([stream for stream in usable if _id(stream[0]) in present], spans, write_time),
        *_frequency_notes(title, [*overlaps, *spans[len(best) :]], write_time),
    ]
    steps_ns = start_steps_ns(
        {_id(stream[0]): list(map(start_of, stream)) for stream in usable if stream},
        {capture.sample_rate for stream in usable for capture in stream},
    )
    numbered = sorted(enumerate(spans), key=lambda pair: pair[1].start_ns)
    return [
        Aligned(
            name=f"{name}.{index}" if index or len(best) > 1 else name,
            title=title,
            files=files,
            streams=span.streams,
            start_ns=span.start_ns,
            end_ns=span.end_ns,
            sample_rate=width_hz,
            center_frequency=centre_hz,
            transmitter=_stated_transmitter(span.streams, centre_hz),
            ignored=(*ignored, *_absent(present, span)),
            index=index,
            is_further=index >= len(best),
            is_dated=is_dated,
            start_steps_ns=steps_ns,
            notes=tuple(notes if index == numbered[0][0] else ()),
        )
        for index, span in numbered
        for centre_hz, width_hz in filter(None, [common_band(span.streams)])
    ]


def overlap(first: StoredCapture, other: StoredCapture) -> bool:
    """Return whether two recordings have known start times and overlap by more than one sample."""
    if first.start_ns is None or other.start_ns is None:
        return False
    return min(end_of(first), end_of(other)) - max(first.start_ns, other.start_ns) > NANOSECONDS / first.sample_rate


def has_exact_time(recording: StoredCapture) -> bool:
    """Return whether a recording's start time appears to be precisely measured.

    A time in whole milliseconds may come from a file name, so it counts only if the clock's uncertainty is known.
    """
    finer = (recording.start_ns or 0) % MILLISECOND_NS != 0
    return recording.clock_fault is None and (finer or recording.time_sigma_ns is not None)


def other_time_scale(first: StoredCapture, other: StoredCapture) -> str | None:
    """Return a hint for the user if two start times seem to differ by a time zone or leap seconds, else None."""
    apart_s = abs(start_of(first) - start_of(other)) / NANOSECONDS
    zone_s = round(apart_s / _ZONE_S) * _ZONE_S
    if 0 < zone_s <= _FARTHEST_ZONE_S and abs(apart_s - zone_s) < max(first.duration_s, other.duration_s):
        return (
            f"{first.title} and {other.title} begin {zone_s / 3600:g} h apart: check whether one of them uses local "
            "time instead of UTC"
        )
    if scale := _TIME_SCALES.get(round(apart_s)):
        return (
            f"{first.title} and {other.title} begin {round(apart_s)} s apart: check whether one of them uses {scale} "
            "instead of UTC"
        )
    return None


def no_common_time(title: str, streams: Sequence[Stream]) -> CaptureError:
    """Build the error for recordings that do not overlap in time, listing their times and the likely cause."""
    questions = (other_time_scale(streams[0][0], stream[0]) for stream in streams[1:])
    cause = next((f". {question}" for question in questions if question), "")
    return CaptureError(f"{title}: the streams do not overlap in time: {_all_spans(streams)}{cause}")


def _with_a_clock(streams: Sequence[Stream]) -> tuple[list[Stream], list[IgnoredReceiver]]:
    """Return the streams that have a usable start time, and the receivers excluded for lacking one."""
    # If no receiver has GNSS time, the user relies on other clocks: on levels, or on a reference transmitter.
    some_exact = any(has_exact_time(capture) for stream in streams for capture in stream)
    faults = [_clock_fault(stream, some_exact=some_exact) for stream in streams]
    faulty = [(stream[0], fault) for stream, fault in zip(streams, faults, strict=True) if fault]
    if faulty and len(streams) - len(faulty) < FEWEST_RECEIVERS:
        first, fault = faulty[0]
        rest = "Without this recording, too few receivers remain"
        if len(faulty) > 1:
            rest = f"In all, {len(faulty)} of the {len(streams)} recordings have no usable start time"
        raise CaptureError(Message(f"{first.title}: ", fault, f". {rest}"))
    kept: list[Stream] = [
        [capture for capture in stream if capture.clock_fault is None] or stream
        for stream, fault in zip(streams, faults, strict=True)
        if not fault
    ]
    return kept, [IgnoredReceiver(id=first.receivers[0].id, reason=fault) for first, fault in faulty]


def _clock_fault(stream: Stream, *, some_exact: bool) -> str | None:
    if all(capture.start_ns is None for capture in stream):
        is_sigmf = stream[0].files[0].suffix.lower().startswith(".sigmf")
        return stream[0].clock_fault or (
            "core:datetime is missing"
            if is_sigmf
            else Message("its start time is unknown (give it with ", option.TIME, ", such as 2026-01-01T12:00:00Z)")
        )
    calibrated = stream[0].receivers[0].time_error_ns
    return (
        stream[0].clock_fault
        if some_exact and not calibrated and all(capture.clock_fault for capture in stream)
        else None
    )


def _corrected(recording: StoredCapture) -> StoredCapture:
    """Correct a recording's start time for a large known clock error.

    Only whole milliseconds are corrected. The remainder is kept as the receiver's clock error.
    """
    (receiver,) = recording.receivers
    error_ns = receiver.time_error_ns or 0.0
    if abs(error_ns) < _LARGE_ERROR_NS:
        return recording
    whole_ns = round(error_ns / MILLISECOND_NS) * MILLISECOND_NS
    rest = receiver.model_copy(update={"time_error_ns": error_ns - whole_ns})
    return replace(recording, start_ns=start_of(recording) - whole_ns, receivers=(rest,))


def _largest_group(
    title: str, streams: Sequence[Stream], overlaps: Sequence[Span]
) -> tuple[list[list[StoredCapture]], list[IgnoredReceiver]]:
    """Return the largest group of streams that overlap in time and frequency, and the excluded receivers."""
    best: dict[int, StoredCapture] = {}
    for anchor in (capture for stream in streams for capture in stream):
        group: dict[int, StoredCapture] = {}
        for index, stream in enumerate(streams):
            for capture in stream:
                running = start_of(capture) <= start_of(anchor) and overlap(capture, anchor)
                if running and common_band([anchor, capture, *group.values()]):
                    group[index] = capture
        best = max(best, group, key=len)
    kept = [list(streams[index]) for index in best]
    if len(best) < FEWEST_RECEIVERS or not any(common_band(span.streams) for span in spans_of_all(kept)):
        if overlaps:
            raise CaptureError(
                f"{title}: the streams are tuned to different frequencies, and their bands do not overlap: "
                f"{_frequencies(overlaps[0])}"
            )
        raise no_common_time(title, streams)
    others = [stream for index, stream in enumerate(streams) if index not in best]
    return kept, [
        IgnoredReceiver(id=stream[0].receivers[0].id, reason=_apart(stream, [*best.values()])) for stream in others
    ]


def _apart(stream: Stream, group: Sequence[StoredCapture]) -> str:
    if any(all(overlap(capture, other) for other in group) for capture in stream):
        return f"it is tuned to {stream[0].center_frequency} Hz, and shares no band with the others"
    reason = f"it shares no time with the others: it begins at {write_instant(start_of(stream[0]), stream[0].title)}"
    return "; ".join(filter(None, [reason, other_time_scale(stream[0], group[0])]))


def _id(capture: StoredCapture) -> str:
    return capture.receivers[0].id


def _absent(ids: Iterable[str], span: Span) -> list[IgnoredReceiver]:
    present = set(map(_id, span.streams))
    return [IgnoredReceiver(id=name, reason=_ABSENT) for name in ids if name not in present]


def _untimed_notes(streams: Sequence[Stream]) -> Iterator[LeftOut]:
    """Yield a note for each capture that is skipped because it has no start time or a faulty clock."""
    for stream in streams:
        has_good_clock = any(capture.clock_fault is None for capture in stream)
        for capture in stream:
            which = f"{capture.title}: capture {capture.index}"
            if capture.clock_fault and has_good_clock:
                yield LeftOut(f"{which} is left out: {capture.clock_fault}", "captures")
            elif capture.start_ns is None:
                yield LeftOut(f"{which} is left out, because it has no start time (core:datetime in SigMF)", "captures")


def _write_offset(time_ns: int, _title: str) -> str:
    return f"{time_ns / NANOSECONDS:.6g} s"


def _rest_notes(streams: Sequence[Stream], spans: Sequence[Span], write_time: _WriteTime) -> Iterator[LeftOut]:
    for rest in chain.from_iterable(rests_of(streams, spans)):
        title, duration_s = rest.capture.title, rest.duration_ns / NANOSECONDS
        part = f"the {duration_s:.3g} s starting at {write_time(rest.start_ns, title)}"
        yield LeftOut(f"{title}: {part} are left out: too few receivers recorded that time and band", "unmatched parts")


def _frequency_notes(title: str, overlaps: Sequence[Span], write_time: _WriteTime) -> Iterator[str]:
    differing = [span for span in overlaps if len({stream.center_frequency for stream in span.streams}) > 1]
    for span in differing[:_LISTED]:
        band = common_band(span.streams)
        what = "ignored" if band is None else f"shifted to {band[0]:.12g} Hz"
        when = write_time(span.start_ns, title)
        yield (
            f"{title}: from {when} on, the streams are tuned to different frequencies, and are {what}: "
            f"{_frequencies(span)}"
        )


def _stated_transmitter(streams: Sequence[StoredCapture], centre_hz: float | None) -> Transmitter | None:
    """Merge the transmitter metadata of all receivers' recordings. The merged band covers all of their bands."""
    shifted = (retuned(stream.transmitter, (centre_hz or 0.0) - (stream.center_frequency or 0.0)) for stream in streams)
    stated = [transmitter for transmitter in shifted if transmitter is not None]
    bands = [transmitter.band_hz for transmitter in stated if transmitter.band_hz is not None]
    if not bands:
        return stated[0] if stated else None
    return stated[0].model_copy(update={"band_hz": (min(low for low, _ in bands), max(high for _, high in bands))})


def _from_instant(
    streams: Sequence[StoredCapture], start_ns: int, rate: float, count: int, centre_hz: float | None
) -> tuple[StreamedSamples, list[float]]:
    """Select `count` samples from every stream, starting at the time `start_ns`.

    If no stream needs resampling, each starts at its nearest whole sample.

    Returns:
        The lazily read samples, and for each stream the nanoseconds from its first sample to `start_ns`.
    """
    whole = all(stream.sample_rate == rate and stream.length >= count for stream in streams)
    rows, late_ns = [], []
    for stream in streams:
        since_ns = start_ns - start_of(stream)
        first = since_ns * stream.sample_rate / NANOSECONDS
        if whole:
            first = max(0, min(round(first), stream.length - count))
        late_ns.append(since_ns - first * NANOSECONDS / rate if whole else 0.0)
        rows.append(stream.streams(first, (centre_hz or 0.0) - (stream.center_frequency or 0.0))[0])
    return StreamedSamples(tuple(rows), rate, count), late_ns


def _late_by(receiver: Receiver, late_ns: float) -> Receiver:
    """Return the receiver with `late_ns` added to its clock error, because its timestamps are that much too late."""
    error_ns = (receiver.time_error_ns or 0.0) + late_ns
    return receiver.model_copy(update={"time_error_ns": error_ns}) if error_ns else receiver


def _all_spans(streams: Sequence[Sequence[StoredCapture]]) -> str:
    return "; ".join(
        f"{capture.name} {write_instant(start_of(capture), capture.title)} to "
        f"{write_instant(end_of(capture), capture.title)}"
        for captures in streams
        for capture in captures[:_LISTED]
    )


def _frequencies(span: Span) -> str:
    return ", ".join(f"{stream.title} {stream.center_frequency}" for stream in span.streams)

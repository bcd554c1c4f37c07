"""Find the time intervals in which several receivers record the same band."""

import math
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from heimdall.inputs.files.recording import StoredCapture
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.time import NANOSECONDS

STUB_SHARE: Final = 0.25
"""Fraction of a recording's length below which a part of it is ignored as a fragment.

Fragments occur at the ends of recordings, and when a connection drops.
"""
_LONGEST_EDGE_NS: Final = 10 * NANOSECONDS
"""Largest expected difference between the start or end times of recorders that are run together."""
_NARROWEST: Final = 0.01
"""Minimum common bandwidth of differently tuned receivers, as a fraction of the lowest sample rate."""

Stream = Sequence[StoredCapture]
"""The single-channel captures of one receiver, each labelled with that receiver."""


@dataclass(frozen=True, slots=True)
class Span:
    """A time interval that several streams cover.

    Attributes:
        start_ns: the start, in Unix nanoseconds.
        end_ns: the exclusive end, in Unix nanoseconds.
        streams: the capture of each stream that covers the interval.
    """

    start_ns: int
    end_ns: int
    streams: tuple[StoredCapture, ...]


class Rest(NamedTuple):
    """A time interval of one receiver's recording that has not yet been matched with other receivers' recordings.

    Times are in Unix nanoseconds.
    """

    start_ns: int
    end_ns: int
    capture: StoredCapture

    @property
    def duration_ns(self) -> int:
        """The length of the interval, in nanoseconds."""
        return self.end_ns - self.start_ns

    def without(self, spans: Iterable[Span]) -> list[Rest]:
        """Remove the given spans from this interval, and return the remaining parts, except for short fragments."""
        cuts_ns = sorted(edge_ns for span in spans for edge_ns in (span.start_ns, span.end_ns))
        edges_ns = [self.start_ns, *cuts_ns, self.end_ns]
        shortest_ns = min(STUB_SHARE * self.capture.duration_s * NANOSECONDS, _LONGEST_EDGE_NS)
        parts = (Rest(start, end, self.capture) for start, end in zip(edges_ns[::2], edges_ns[1::2], strict=True))
        return [part for part in parts if part.duration_ns > shortest_ns]


def spans_of_all(streams: Sequence[Stream]) -> list[Span]:
    """Return the time spans that all streams cover, in chronological order and regardless of frequency.

    Spans shorter than one sample are omitted.
    """
    queues = [sorted(captures, key=start_of) for captures in streams]
    at, spans = [0] * len(queues), []
    while all(index < len(queue) for index, queue in zip(at, queues, strict=True)):
        current = tuple(queue[index] for index, queue in zip(at, queues, strict=True))
        span = Span(max(map(start_of, current)), min(map(end_of, current)), current)
        if _holds_a_sample(span):
            spans.append(span)
        first_to_end = min(range(len(current)), key=lambda stream: end_of(current[stream]))
        at[first_to_end] += 1
    return spans


def further_spans(streams: Sequence[Stream], taken: Sequence[Span]) -> Iterator[Span]:
    """Yield the time spans in which at least three receivers record a common band, excluding the spans in `taken`."""
    queues = [deque(own) for own in rests_of(streams, taken)]
    while len(queues := [queue for queue in queues if queue]) >= FEWEST_RECEIVERS:
        # The part that ends first can only overlap the first part of each other stream.
        earliest = min(queues, key=lambda queue: queue[0].end_ns)
        first, members = earliest[0], list[deque[Rest]]()
        for queue in queues:
            captures = [first.capture, *(member[0].capture for member in (*members, queue))]
            if first.end_ns - queue[0].start_ns >= STUB_SHARE * first.duration_ns and common_band(captures):
                members.append(queue)
        parts = [member[0] for member in members]
        span = Span(max(part.start_ns for part in parts), first.end_ns, tuple(part.capture for part in parts))
        if len(members) < FEWEST_RECEIVERS or not _holds_a_sample(span):
            earliest.popleft()
            continue
        yield span
        for member in members:
            member.extendleft(reversed(member.popleft().without([span])))


def rests_of(streams: Sequence[Stream], spans: Sequence[Span]) -> list[list[Rest]]:
    """Return the intervals of each receiver's recordings that lie outside the given spans, in chronological order."""
    used: dict[int, list[Span]] = defaultdict(list)
    for span in spans:
        for capture in span.streams:
            used[id(capture)].append(span)
    return [
        [
            rest
            for capture in sorted(stream, key=start_of)
            for rest in Rest(start_of(capture), end_of(capture), capture).without(used[id(capture)])
        ]
        for stream in streams
    ]


def common_band(captures: Sequence[StoredCapture]) -> tuple[float | None, float] | None:
    """Return the centre and width in hertz of the band that all captures recorded, or None if there is none."""
    lowest_rate = min(capture.sample_rate for capture in captures)
    if len({capture.center_frequency for capture in captures}) == 1:
        return captures[0].center_frequency, lowest_rate
    tuned = [(own.center_frequency, own.sample_rate / 2) for own in captures if own.center_frequency is not None]
    low, high = max(centre - half for centre, half in tuned), min(centre + half for centre, half in tuned)
    if len(tuned) < len(captures) or high - low < _NARROWEST * lowest_rate:
        return None
    return (low + high) / 2, high - low


def start_of(capture: StoredCapture) -> int:
    """Return a capture's start time in Unix nanoseconds. The start time must be known."""
    assert capture.start_ns is not None
    return capture.start_ns


def end_of(capture: StoredCapture) -> int:
    """Return a capture's exclusive end time, in Unix nanoseconds."""
    return start_of(capture) + math.floor(capture.length * NANOSECONDS / capture.sample_rate)


def _holds_a_sample(span: Span) -> bool:
    return span.end_ns - span.start_ns >= NANOSECONDS / min(capture.sample_rate for capture in span.streams)

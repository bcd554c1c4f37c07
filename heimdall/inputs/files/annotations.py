"""Choose the part of a recording that its annotations mark as the signal."""

from typing import Final, NamedTuple

from heimdall.errors import option
from heimdall.errors.message import Message
from heimdall.inputs.files.alignment import Aligned
from heimdall.inputs.files.formats import Source
from heimdall.inputs.files.notes import NotChosen
from heimdall.inputs.files.recording import SHORTEST_MARK, SpanS

_PART: Final = Message(option.START, " and ", option.DURATION)


class MarkedPart(NamedTuple):
    """A part of a recording in seconds, with a note that says so."""

    start_s: float
    duration_s: float
    notes: tuple[str, ...]


def marked_in(source: Source) -> MarkedPart | None:
    """Return the longest part that annotations mark, or None if they mark nothing or everything.

    What lies between two marked parts may be another transmitter, so only parts that overlap or touch are joined.
    A part that is too short to locate, such as a preamble or a symbol, is lengthened first.
    """
    if not isinstance(source, Aligned) and source.windows:  # A batch job names its parts itself.
        return None
    joined: list[SpanS] = []
    shortest_s = SHORTEST_MARK / source.sample_rate
    for marked_start_s, marked_end_s in sorted(source.marked_s):
        start_s = max(min(marked_start_s, source.duration_s - shortest_s), 0)
        end_s = min(max(marked_end_s, start_s + shortest_s), source.duration_s)
        if joined and start_s <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], end_s)
        else:
            joined.append((start_s, end_s))
    if joined in ([], [(0, source.duration_s)]):
        return None
    start_s, end_s = max(joined, key=lambda span_s: span_s[1] - span_s[0])
    span = f"from {start_s:.6g} to {end_s:.6g} s"
    if len(joined) == 1:
        note = Message(f"{source.title}: using the part that its annotations mark, {span}; choose another with ", _PART)
        return MarkedPart(start_s, end_s - start_s, (note,))
    note = Message(
        f"{source.title}: its annotations mark {len(joined)} parts. Using the longest, {span}; choose another with ",
        _PART,
    )
    return MarkedPart(start_s, end_s - start_s, (NotChosen(note, "annotated parts", len(joined) - 1),))

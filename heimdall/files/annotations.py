"""Choose the part of a recording that its annotations mark as the signal."""

from typing import NamedTuple

from heimdall.files.alignment import Aligned
from heimdall.files.notes import NotChosen
from heimdall.files.recording import SpanS
from heimdall.files.sources import Source
from heimdall.support import option
from heimdall.support.message import Message


class MarkedPart(NamedTuple):
    """A part of a recording in seconds, with a note if other marked parts are left out."""

    start_s: float
    duration_s: float
    notes: tuple[str, ...]


def marked_in(source: Source) -> MarkedPart | None:
    """Return the longest part that annotations mark, or None if they mark nothing or everything.

    What lies between two marked parts may be another transmitter, so only parts that overlap or touch are joined.
    """
    if not isinstance(source, Aligned) and source.windows:  # A batch job names its parts itself.
        return None
    joined: list[SpanS] = []
    for start_s, end_s in sorted(source.marked_s):
        if joined and start_s <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], end_s)
        else:
            joined.append((start_s, end_s))
    if joined in ([], [(0, source.duration_s)]):
        return None
    start_s, end_s = max(joined, key=lambda span_s: span_s[1] - span_s[0])
    note = Message(
        f"{source.title}: its annotations mark {len(joined)} parts. Using the longest, from {start_s:.6g} to "
        f"{end_s:.6g} s; choose another with ",
        option.START,
    )
    notes = (NotChosen(note, "annotated parts", len(joined) - 1),) if len(joined) > 1 else ()
    return MarkedPart(start_s, end_s - start_s, notes)

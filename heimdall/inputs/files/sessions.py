"""Work out which of many receivers' files were recorded together. Each such recording gives one fix."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from heimdall.errors import option
from heimdall.errors.message import Message
from heimdall.inputs.files.alignment import Aligned
from heimdall.inputs.files.notes import LeftOut
from heimdall.inputs.files.reading import Window
from heimdall.inputs.files.spans import STUB_SHARE
from heimdall.wire.time import NANOSECONDS

_PAUSE_S: Final = 60.0
"""Minimum pause between files that starts a new recording session."""

Recording = list[Aligned]
"""The time spans in which a recording's receivers overlap, in order. Only one span is used for the fix."""


def recordings_of(spans: Sequence[Aligned], window: Window, *, as_one: bool) -> list[Recording]:
    """Group time spans into recordings, each made of files that were recorded together.

    The first recording carries all notes, including the notes about skipped spans.

    Args:
        spans: all time spans that the files have in common, in chronological order.
        window: the part of each recording that will be located.
        as_one: whether the caller accepts only one recording. A session then counts as one recording, and sessions that
            some receivers missed are skipped.
    """
    recordings: list[Recording] = []
    for session in _divided(spans, _is_new_session):
        found = [] if as_one else _separate_recordings(session, window)
        recordings += found or ([] if all(span.is_further for span in session) else [session])
    kept = {span.index for recording in recordings for span in recording}
    why = "only one capture is located" if as_one else "it is too short"
    notes = [
        *spans[0].notes,
        *(
            LeftOut(
                Message(
                    f"{_title(span)}: capture {span.index} is left out, because {why}; to use it, choose it with ",
                    option.CAPTURE,
                ),
                "captures",
            )
            for span in spans
            if span.index not in kept
        ),
    ]
    if len(recordings) > 1:
        recordings = [[replace(span, title=_title(recording[0])) for span in recording] for recording in recordings]
    recordings[0][0] = replace(recordings[0][0], notes=tuple(notes))
    return recordings


def _separate_recordings(session: Recording, window: Window) -> list[Recording]:
    """Split a recording session (files without a long pause between them) into separate recordings.

    The session is split only if a receiver missed one of the resulting recordings entirely. Otherwise the result is an
    empty list, and the session counts as a single recording with interruptions.
    """
    recordings = _long_enough(_divided(session, _is_new_recording), window)
    return recordings if any(all(span.is_further for span in recording) for recording in recordings) else []


def _is_new_session(last: Aligned, span: Aligned) -> bool:
    return span.start_ns - last.end_ns >= _PAUSE_S * NANOSECONDS


def _is_new_recording(last: Aligned, span: Aligned) -> bool:
    """Return whether `span` starts a new recording, because the receivers change or the gap before it is long.

    A short gap is only a dropout, as when recorders are slow to open their next files.
    """
    return span.ignored != last.ignored or span.start_ns - last.end_ns >= STUB_SHARE * last.duration_s * NANOSECONDS


def _divided(spans: Sequence[Aligned], is_new: Callable[[Aligned, Aligned], bool]) -> list[Recording]:
    """Split a sequence of time spans into groups.

    A span starts a new group if it shares no file with the current group and `is_new(previous, span)` is true.
    """
    parts, files = [[spans[0]]], set(spans[0].files)
    for span in spans[1:]:
        if files.isdisjoint(span.files) and is_new(parts[-1][-1], span):
            parts.append([])
            files.clear()
        parts[-1].append(span)
        files.update(span.files)
    return parts


def _long_enough(recordings: Sequence[Recording], window: Window) -> list[Recording]:
    """Return the recordings that cover the requested time window and are not far below the median duration."""
    longest = [max(recording, key=lambda span: span.duration_s) for recording in recordings]
    typical_s = sorted(span.duration_s for span in longest)[len(longest) // 2]
    return [
        recording
        for recording, span in zip(recordings, longest, strict=True)
        if span.duration_s >= STUB_SHARE * typical_s and window.fits(span.duration_s, span.sample_rate)
    ]


def _title(span: Aligned) -> str:
    return f"{span.streams[0].title} and {span.channels - 1} more"

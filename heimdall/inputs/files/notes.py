"""Categories of the notes that tell the user how files were read.

A note is a string. If it has none of these classes, it describes an assumption that could make the fix wrong, and is
always shown.
"""

import logging
from collections.abc import Iterable
from typing import Final, Self

from heimdall.errors.message import Message, joined
from heimdall.inputs.job.omissions import InputReport, Omission

UNREADABLE: Final = "unreadable files"
"""The kind of skipped input that makes a command fail, although it has used the other files."""


class Routine(Message):
    """A purely informational note, which does not affect the reliability of the fix."""

    __slots__ = ()


class Reduced(Message):
    """A note that a recording was made smaller than the caller asked for."""

    __slots__ = ()


class Implausible(Message):
    """A note that the sample values are implausible for a real receiver."""

    __slots__ = ()


class AboutTiming(Message):
    """A note that matters only to a model that uses times of arrival."""

    __slots__ = ()


class LeftOut(Message):
    """A note that some input was skipped. It records the kind of input, such as "files", and the count."""

    __slots__ = ("omission",)
    omission: Omission

    def __new__(cls, text: str, kind: str = "captures", number: int = 1) -> Self:
        """Create the note. A summary of skipped input may later quote its text as an example."""
        note = super().__new__(cls, text)
        note.omission = Omission(kind, text, number)
        return note


class NotChosen(LeftOut):
    """A message that tells the user that only one of a recording's usable parts was read."""

    __slots__ = ()


def unreadable(error: Exception) -> LeftOut:
    """Return the note for a file that is skipped because of this error."""
    return LeftOut(Message(error, "; the file is left out"), UNREADABLE)


def count_notes(report: InputReport, notes: Iterable[str]) -> None:
    """Add the input that the notes say was skipped to a report."""
    for note in dict.fromkeys(notes):
        if isinstance(note, LeftOut):
            report.add(*note.omission)


def log_notes(logger: logging.Logger, notes: Iterable[str], report: InputReport | None = None) -> None:
    """Log routine notes at DEBUG level and all others at INFO, merging identical notes about different files.

    Skipped input is counted in `report`, if one is given.
    """
    notes = list(dict.fromkeys(notes))
    if report:
        count_notes(report, notes)
    for level, routine in ((logging.DEBUG, True), (logging.INFO, False)):
        for note in merged_notes(note for note in notes if isinstance(note, Routine) is routine):
            logger.log(level, "%s", Message(note).escaped())


def merged_notes(notes: Iterable[str]) -> list[str]:
    """Merge identical notes about different files, keeping their order: `a: x` and `b: x` become `a, b: x`."""
    groups: dict[tuple[bool, str], list[str]] = {}
    for note in dict.fromkeys(notes):
        _, colon, text = note.partition(": ")
        groups.setdefault((True, text) if colon else (False, note), []).append(note)
    # The last note of a group stays whole, and so keeps its options.
    return [joined(", ", [*(note.partition(": ")[0] for note in others), last]) for *others, last in groups.values()]

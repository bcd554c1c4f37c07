"""Kinds of notes about how files were read.

A note is text. A plain one states an assumption that could make the fix wrong, and is always shown.
"""

import logging
from collections.abc import Iterable
from typing import Self

from heimdall.omissions import Omission, log_omissions


class Routine(str):
    """A note that casts no doubt on the fix."""

    __slots__ = ()


class Reduced(str):
    """A note that a recording was made smaller than the caller asked for."""

    __slots__ = ()


class Implausible(str):
    """A note that samples have a level that no receiver gives."""

    __slots__ = ()


class LeftOut(str):
    """A note that so many of a kind of input, such as "files", are not used."""

    __slots__ = ("omission",)
    omission: Omission

    def __new__(cls, text: str, kind: str = "captures", number: int = 1) -> Self:
        """Make the note, with its text as the example of its kind."""
        note = super().__new__(cls, text)
        note.omission = Omission(kind, text, number)
        return note


class NotChosen(LeftOut):
    """A note that a recording has usable captures besides the one that was read."""

    __slots__ = ()


def log_notes(logger: logging.Logger, notes: Iterable[str]) -> None:
    """Log routine notes at the level DEBUG and the others at INFO, those that say the same of several files as one."""
    notes = list(dict.fromkeys(notes))
    for level, routine in ((logging.DEBUG, True), (logging.INFO, False)):
        chosen = [note for note in notes if isinstance(note, Routine) is routine]
        omissions = [note.omission for note in chosen if isinstance(note, LeftOut)]
        for note in merged_notes(chosen):
            log_omissions(logger, note, omissions, level)
            omissions = []  # The first message carries them all.


def merged_notes(notes: Iterable[str]) -> list[str]:
    """Join notes that say the same of several files, in the place of the first: `a: x` and `b: x` give `a, b: x`."""
    files_of: dict[tuple[bool, str], list[str]] = {}
    for note in dict.fromkeys(notes):
        file, colon, text = note.partition(": ")
        files_of.setdefault((True, text) if colon else (False, note), []).append(file)
    return [f"{', '.join(files)}: {text}" if named else text for (named, text), files in files_of.items()]

"""Kinds of notes about how files were read.

A note is text. A plain one states an assumption that could make the fix wrong, and is always shown.
"""

import logging
from collections.abc import Iterable

from heimdall.wire.text import printable


class Routine(str):
    """A note that casts no doubt on the fix."""

    __slots__ = ()


class Reduced(str):
    """A note that a recording was made smaller than the caller asked for."""

    __slots__ = ()


class Implausible(str):
    """A note that samples have a level that no receiver gives."""

    __slots__ = ()


def log_notes(logger: logging.Logger, notes: Iterable[str]) -> None:
    """Log routine notes at the level DEBUG and the others at INFO, those that say the same of several files as one."""
    notes = list(notes)
    for level, routine in ((logging.DEBUG, True), (logging.INFO, False)):
        for note in merged_notes(one for one in notes if isinstance(one, Routine) is routine):
            logger.log(level, "%s", printable(note))


def merged_notes(notes: Iterable[str]) -> list[str]:
    """Join notes that say the same of several files, in the place of the first: `a: x` and `b: x` give `a, b: x`."""
    files_of: dict[tuple[bool, str], list[str]] = {}
    for note in dict.fromkeys(notes):
        file, colon, text = note.partition(": ")
        files_of.setdefault((True, text) if colon else (False, note), []).append(file)
    return [f"{', '.join(files)}: {text}" if named else text for (named, text), files in files_of.items()]

"""Kinds of notes about how files were read.

A note is text. A plain one states an assumption that could make the fix wrong, and is always shown.
"""

import logging
from collections.abc import Iterable

from heimdall.output.notes import merged_notes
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

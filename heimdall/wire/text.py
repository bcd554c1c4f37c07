"""Make text safe to display in terminals, logs and HTML."""

import re
from collections.abc import Iterable
from typing import Annotated, Final

from pydantic import Field

# The upper ranges are characters, not escapes, because \u is no escape in the patterns of Go, Rust and PHP.
_UNSHOWABLE: Final = "\\x00-\\x1f\\x7f-\\x9f\u2028-\u202e\u2066-\u2069"
"""The characters that are unsafe to display: controls, line separators and bidirectional overrides.

Such characters can move the cursor, forge a table row, or make one name look like another.
"""
_NEEDS_ESCAPING: Final = re.compile(f"[{_UNSHOWABLE}\ud800-\udfff\ufffe\uffff]")
"""Matches a character that must be escaped for display: an unsafe one, a surrogate, or one that XML forbids."""

SHOWN_PATTERN: Final = f"^[^{_UNSHOWABLE}]*$"
ShownText = Annotated[str, Field(pattern=SHOWN_PATTERN)]
"""A string without control characters, line separators or bidirectional overrides."""


def printable(text: str) -> str:
    """Make untrusted text safe to display: unsafe characters are escaped as in JSON strings."""
    return _NEEDS_ESCAPING.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def printable_lines(text: str) -> str:
    """Make text safe to display as `printable` does, but keep its line breaks."""
    return "\n".join(map(printable, text.split("\n")))


def abridged(names: Iterable[str], most: int = 3) -> str:
    """List the first `most` names, and count the others."""
    shown = list(map(printable, names))
    more = f" and {len(shown) - most} more" if len(shown) > most else ""
    return ", ".join(shown[:most]) + more

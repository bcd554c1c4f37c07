"""Turn saved JSON into one line for each object, without ever parsing the whole file at once."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from heimdall.stamps.lines import LONGEST_LINE, Piece

_BETWEEN_VALUES: Final = re.compile(r"[\s,\[\]]*")
_LINE_BREAK: Final = re.compile(r"[\r\n]\s*")
_INDENTED_OR_ARRAY: Final = re.compile(r"\s*(?:\[|\{[^\r\n]*(?<![}\s])[ \t]*[\r\n])")
_WINDOWS: Final = (1 << 14, 1 << 17, 8 * LONGEST_LINE)
"""Characters within which a value's end is looked for. The last allows for indenting the longest line."""
_PIECE: Final = 1 << 20
"""Characters that are handed on at once."""
_DECODER: Final = json.JSONDecoder()


def pieces_of_saved(text: str) -> Iterator[Piece]:
    """The lines of a file that holds an array, as servers' consoles save it, indented objects, or lines of JSON.

    From the first fault on, the text is given as it is, so that each of its lines gets an answer or an error.
    """
    start, lines, size = 0, list[str](), 0
    if _INDENTED_OR_ARRAY.match(text):
        while end := _end_of_value(text, start := _next_value(text, start)):
            lines.append(_LINE_BREAK.sub("", text[start:end]) + "\n")
            start, size = end, size + end - start
            if size >= _PIECE:
                yield Piece("".join(lines).encode())
                lines, size = [], 0
        yield Piece("".join(lines).encode())
    for first in range(start, len(text), _PIECE):
        yield Piece(text[first : first + _PIECE].encode())


def _next_value(text: str, start: int) -> int:
    between = _BETWEEN_VALUES.match(text, start)
    assert between is not None, "the pattern also matches nothing"
    return between.end()


def _end_of_value(text: str, start: int) -> int | None:
    for window in _WINDOWS:
        with suppress(ValueError, RecursionError):
            return start + _DECODER.raw_decode(text[start : start + window])[1]
    return None

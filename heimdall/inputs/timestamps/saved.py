"""Convert a saved JSON file to one object per line, without parsing the whole file at once."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from heimdall.inputs.timestamps.lines import LONGEST_LINE, Piece

_BETWEEN_VALUES: Final = re.compile(r"[\s,\[\]]*")
_LINE_BREAK: Final = re.compile(r"[\r\n]\s*")
_INDENTED_OR_ARRAY: Final = re.compile(r"\s*(?:\[|\{[^\r\n]*(?<![}\s])[ \t]*[\r\n])")
_WINDOWS: Final = (1 << 14, 1 << 17, 8 * LONGEST_LINE)
"""Lengths of text, in characters, that are tried in turn to find the end of a JSON value.

The last is enough for the largest possible job, even with indentation.
"""
_PIECE: Final = 1 << 20
"""Approximate number of characters in each yielded chunk."""
_DECODER: Final = json.JSONDecoder()


def pieces_of_saved(text: str) -> Iterator[Piece]:
    """Yield a JSON array, a series of indented objects, or JSON Lines as chunks with one object per line.

    After the first syntax error, the text is passed on unchanged, so that each line gets its own result or error.
    """
    start, lines, size = 0, list[str](), 0
    if _INDENTED_OR_ARRAY.match(text):
        while True:
            start = _next_value(text, start)
            end = _end_of_value(text, start)
            if end is None:
                break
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

"""The lines of a pipe as they come, and the pauses between them."""

import codecs
import io
import queue
import time
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from threading import Thread
from typing import Final, NamedTuple

from heimdall.errors import CaptureError
from heimdall.text.tables import refuse_binary
from heimdall.wire.job import MAX_JSON_BODY_BYTES

LONGEST_LINE: Final = MAX_JSON_BODY_BYTES
"""Characters; a line may hold any job that the wire takes."""
_READ_BYTES: Final = 1 << 16
"""What a pipe holds on Linux."""
_READ_AHEAD: Final = 4
"""Pieces that are read before they are needed; beyond that, the writer has to wait."""
_TICK_S: Final = 0.1
"""A silent pipe is reported this often."""


class Piece(NamedTuple):
    """Bytes from a pipe, perhaps none, and how long they were waited for."""

    data: bytes
    waited_s: float = 0.0


class Line(NamedTuple):
    """A line without its end. Its text is None if it is longer than `LONGEST_LINE`."""

    number: int
    text: str | None


class Pause(NamedTuple):
    """All lines that have come so far have been given.

    Attributes:
        clock_s: the time spent waiting since the start. A slow reader does not make it run.
        within_line: whether a line has begun, so that more is sure to come.
    """

    clock_s: float
    within_line: bool


def pieces_of(read: Callable[[int], bytes], where: str) -> Iterator[Piece]:
    """What `read` returns, until it returns nothing. It runs in a thread, since Windows cannot poll a pipe.

    Raises:
        CaptureError: reading fails.
    """
    ready: queue.Queue[bytes | OSError] = queue.Queue(_READ_AHEAD)

    def pump() -> None:
        try:
            while data := read(_READ_BYTES):
                ready.put(data)
            ready.put(b"")
        except OSError as error:
            ready.put(error)

    Thread(target=pump, daemon=True).start()
    while True:
        started = time.monotonic()
        try:
            data = ready.get(timeout=_TICK_S)
        except queue.Empty:
            yield Piece(b"", _TICK_S)
            continue
        if isinstance(data, OSError):
            raise CaptureError(f"{where}: {data.strerror}")
        if not data:
            return
        yield Piece(data, min(time.monotonic() - started, _TICK_S))


def lines_in(pieces: Iterable[Piece], where: str) -> Iterator[Line | Pause]:
    """The lines of each piece, then a pause. Bytes that are not UTF-8 become U+FFFD.

    Raises:
        CaptureError: the pipe starts like a workbook or a compressed file.
    """
    decoder = io.IncrementalNewlineDecoder(codecs.getincrementaldecoder("utf-8-sig")("replace"), translate=True)
    number, clock_s, begun = 0, 0.0, ""
    for data, waited_s in pieces:
        if not number and not begun:
            refuse_binary(data, where)
        *complete, begun = (begun + decoder.decode(data)).split("\n")
        for text in complete:
            number += 1
            yield _line(number, text)
        begun = begun[: LONGEST_LINE + 1]
        clock_s += waited_s
        yield Pause(clock_s, bool(begun))
    if begun:
        yield _line(number + 1, begun)


def _line(number: int, text: str) -> Line:
    return Line(number, unicodedata.normalize("NFC", text) if len(text) <= LONGEST_LINE else None)


def too_long(line: Line, where: str) -> CaptureError:
    """The error of a line without text."""
    return CaptureError(f"{where}: line {line.number} has more than {LONGEST_LINE:,} characters")

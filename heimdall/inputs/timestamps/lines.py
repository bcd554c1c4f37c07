"""Read lines from a pipe as they arrive, and report the pauses between them."""

import io
import queue
import time
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from threading import Thread
from typing import Final, NamedTuple

from heimdall.errors import CaptureError
from heimdall.infra.decoding import TextDecoder
from heimdall.inputs.text.tables import refuse_binary
from heimdall.wire.job import MAX_JSON_BODY_BYTES

LONGEST_LINE: Final = MAX_JSON_BODY_BYTES
"""Maximum length of a line, in characters. It fits the largest JSON job that a worker accepts."""
_READ_BYTES: Final = 1 << 16
"""Size of each read, equal to the capacity of a pipe on Linux."""
_READ_AHEAD: Final = 4
"""Number of chunks that are read ahead. When they are all pending, the pipe's writer blocks."""
_TICK_S: Final = 0.1
"""Interval, in seconds, at which the reader yields a `Pause` event while no input arrives on the pipe."""


class Piece(NamedTuple):
    """A chunk of bytes from a pipe, which may be empty, and the time spent waiting for it."""

    data: bytes
    waited_s: float = 0.0


class Line(NamedTuple):
    """A numbered line without its newline. `text` is None if the line is longer than `LONGEST_LINE`."""

    number: int
    text: str | None


class Pause(NamedTuple):
    """An event that signals that all lines received so far have been yielded.

    Attributes:
        clock_s: total time spent waiting for input. Time spent by a slow consumer does not count.
        within_line: whether a partial line has been received, so that more input is expected.
    """

    clock_s: float
    within_line: bool


def pieces_of(read: Callable[[int], bytes], where: str) -> Iterator[Piece]:
    """Yield chunks from `read` until the end of input, and empty chunks while it is idle.

    Reading runs in a thread, since Windows cannot poll a pipe.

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
    """Yield the complete lines in each chunk, followed by a `Pause`.

    Raises:
        CaptureError: the pipe starts like a workbook or a compressed file, or is not in Unicode.
    """
    decoder, newlines = TextDecoder(where), io.IncrementalNewlineDecoder(None, translate=True)
    number, clock_s, partial_line = 0, 0.0, ""
    for data, waited_s in pieces:
        if not number and not partial_line:
            refuse_binary(data, where)
        *complete, partial_line = (partial_line + newlines.decode(decoder.decode(data))).split("\n")
        for text in complete:
            number += 1
            yield _line(number, text)
        partial_line = partial_line[: LONGEST_LINE + 1]
        clock_s += waited_s
        yield Pause(clock_s, bool(partial_line))
    partial_line += decoder.decode(b"", final=True)
    if partial_line:
        yield _line(number + 1, partial_line)


def _line(number: int, text: str) -> Line:
    return Line(number, unicodedata.normalize("NFC", text) if len(text) <= LONGEST_LINE else None)


def too_long(line: Line, where: str) -> CaptureError:
    """Return the error for a line that exceeds the maximum length."""
    return CaptureError(f"{where}: line {line.number} has more than {LONGEST_LINE:,} characters")

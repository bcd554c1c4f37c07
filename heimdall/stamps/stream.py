"""Arrivals from a pipe, in bounded memory and as they come: the rows of a table, or lines of JSON."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from heimdall.errors import CaptureError
from heimdall.files.tables import parsed
from heimdall.stamps.columns import Row
from heimdall.stamps.lines import LONGEST_LINE, Line, Pause, Piece, lines_in
from heimdall.stamps.rows import MOST_ROWS, Given, RowReader
from heimdall.stamps.table import BATCH
from heimdall.stamps.transmission import Transmission
from heimdall.stamps.uplinks import JSON_LINE, JsonReader
from heimdall.wire.text import printable

_WHERE: Final = "--arrivals -"
_QUIET_S: Final = 1.0
"""A transmission is complete when none of its rows has come for this long. Chosen to cover the receivers' different
delays through the internet."""
_HELD_CHARACTERS: Final = 1 << 20
"""Or when its first row lies this far back, some 25,000 rows. That bounds the memory for a pipe that never pauses."""


@dataclass(slots=True)
class _Open:
    """A transmission that may get more rows.

    Attributes:
        start: the characters before its first row.
        heard_s: when its last row came; None until the next pause tells the time.
    """

    start: int
    heard_s: float | None = None
    rows: list[Row] = field(default_factory=list)
    error: CaptureError | None = None


class ArrivalsStream:
    """The transmissions in a pipe. Its first line tells whether it is a table or JSON."""

    def __init__(self, pieces: Iterable[Piece], given: Given) -> None:
        self._events, self._given = lines_in(pieces, _WHERE), given
        self._rows: RowReader | None = None
        self._json: JsonReader | None = None

    @property
    def doubt(self) -> str | None:
        """About all its stamps, if there is one."""
        return self._rows.resolution.doubt if self._rows else None

    def notes(self) -> list[str]:
        """What has been skipped so far, and why."""
        return self._json.notes() if self._json else []

    def batches(self) -> Iterator[list[Transmission]]:
        """The transmissions that are complete; blocks until there are some.

        Raises:
            CaptureError: the pipe is empty, or the table as a whole is not valid.
        """
        lines = (one for one in self._events if isinstance(one, Line))
        first = next((one for one in lines if one.text is None or one.text.strip()), None)
        if first is None:
            raise CaptureError(f"{_WHERE}: it contains no arrivals")
        if first.text is None:
            raise _too_long(first)
        if JSON_LINE.match(first.text):
            self._json = JsonReader(_WHERE, self._given)
            yield from _of_json(chain([first], self._events), self._json)
        else:
            self._rows = RowReader((one.text or "" for one in chain([first], lines)), _WHERE, self._given)
            yield from _of_rows(self._events, self._rows)


def _of_json(events: Iterable[Line | Pause], reader: JsonReader) -> Iterator[list[Transmission]]:
    batch: list[Transmission] = []
    for event in events:
        if isinstance(event, Line):
            if event.text is None:
                batch.append(Transmission(f"line-{event.number}", _too_long(event)))
            elif event.text.strip() and (one := reader.transmission(event.number, event.text)):
                batch.append(one)
        if batch and (isinstance(event, Pause) or len(batch) == BATCH):
            yield batch
            batch = []
    if batch:
        yield batch


def _of_rows(events: Iterable[Line | Pause], reader: RowReader) -> Iterator[list[Transmission]]:
    held: dict[str, _Open] = {}
    characters, last = 0, None
    for event in events:
        if isinstance(event, Line):
            characters += len(event.text or "") + 1
            last = _hold(event, reader, held, characters) or last
            continue
        complete = []
        for name, one in held.items():
            one.heard_s = event.clock_s if one.heard_s is None else one.heard_s
            # A writer that buffers its output stops within a line, which probably continues the last transmission.
            quiet = event.clock_s - one.heard_s >= _QUIET_S and not (event.within_line and name == last)
            if quiet or characters - one.start > _HELD_CHARACTERS:
                complete.append(name)
        yield from _closed({name: held.pop(name) for name in complete}, reader)
    yield from _closed(held, reader)


def _hold(line: Line, reader: RowReader, held: dict[str, _Open], characters: int) -> str | None:
    """Add a row to its transmission. Returns that one's name."""
    if line.text is None:
        held[f"line-{line.number}"] = _Open(characters, error=_too_long(line))
        return None
    cells, error = next(parsed(reader.header.reader([line.text]), _WHERE), []), None
    try:
        name = reader.name_in(line.number, cells)
    except CaptureError as fault:
        if len(cells) <= len(reader.header.fields):  # A row of units, which concerns all stamps.
            raise
        name, error = cells[reader.header.fields.index("transmission")].strip(), fault
    if name is not None:
        one = held.get(name) or held.setdefault(name, _Open(characters))
        one.heard_s, one.error = None, one.error or error
        if len(one.rows) <= MOST_ROWS:
            one.rows.append((line.number, cells))
    return name


def _closed(complete: dict[str, _Open], reader: RowReader) -> Iterator[list[Transmission]]:
    reader.survey(one.rows for one in complete.values() if not one.error)
    named = list(complete.items())
    for first in range(0, len(named), BATCH):
        yield [
            Transmission(printable(name), one.error) if one.error else reader.transmission(one.rows)
            for name, one in named[first : first + BATCH]
        ]


def _too_long(line: Line) -> CaptureError:
    return CaptureError(f"{_WHERE}: line {line.number} has more than {LONGEST_LINE:,} characters")

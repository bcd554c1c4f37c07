"""Read a table of arrivals from a pipe, buffering rows in bounded memory until their transmission is complete."""

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.text.tables import parsed
from heimdall.inputs.timestamps.columns import Row
from heimdall.inputs.timestamps.grouping.grouping import SAMPLED_ROWS
from heimdall.inputs.timestamps.lines import Line, Pause, too_long
from heimdall.inputs.timestamps.resolution import SURVEYED
from heimdall.inputs.timestamps.rows import RowReader
from heimdall.inputs.timestamps.table import BATCH
from heimdall.wire.text import printable

_QUIET_S: Final = 1.0
"""Seconds without a new row after which a transmission is complete. This covers the receivers' network delays."""
_HELD_CHARACTERS: Final = 1 << 20
"""Amount of further input after which a transmission counts as complete, in characters (about 25,000 rows).

The count starts at the transmission's first row. This bounds the memory for a pipe that never pauses.

The limit is enforced in bulk: once twice this amount is buffered, the older half is processed. Each row therefore goes
through the grouping step only twice.
"""
_REMEMBERED_ROWS: Final = 25_000
"""Number of rows from completed transmissions that are kept in order to recognise late rows."""
_RECENT_NAMES: Final = 100
"""Number of recent transmission names whose rows are analysed to decide how to group rows into transmissions.

Analysing this many takes a few milliseconds.
"""
_CHOICES_PER_ROW: Final = 16
"""Limit on how often the rule for grouping rows into transmissions is chosen again.

After a choice based on n rows, the next choice waits for n/16 new rows. Each row is thus analysed about 16 times at
most, even if no rule fits.
"""
_LATE: Final = (
    f"this row arrived more than {_QUIET_S:g} s after the others, when the transmission had already been located"
)


class LiveTable:
    """Assembles transmissions from the data rows of a streamed table."""

    def __init__(self, reader: RowReader) -> None:
        self._reader, self._where = reader, reader.header.where
        self._held: dict[str, list[Row]] = {}
        self._errors: dict[int, CaptureError] = {}
        self._answered: OrderedDict[tuple[str, str | None], list[Row]] = OrderedDict()
        self._recent: OrderedDict[int, list[Row]] = OrderedDict()
        self._remembered = self._next_choice = 0

    def batches(self, events: Iterable[Line | Pause]) -> Iterator[list[Transmission]]:
        """Yield batches of the transmissions that are complete at each pause, and the remaining ones at the end."""
        times: deque[tuple[int, float]] = deque()  # (line number, clock) at each pause.
        sizes: deque[tuple[int, int]] = deque()  # (line number, characters read) at each pause.
        characters = line = quiet_line = overdue_line = 0
        for event in events:
            if isinstance(event, Line):
                characters, line = characters + len(event.text or "") + 1, event.number
                self._hold(event)
                continue
            if not sizes or line > sizes[-1][0]:
                times.append((line, event.clock_s))
                sizes.append((line, characters))
            if characters - sizes[0][1] > 2 * _HELD_CHARACTERS:
                while characters - sizes[0][1] > _HELD_CHARACTERS:
                    overdue_line = sizes.popleft()[0]
            while times and (event.clock_s - times[0][1] >= _QUIET_S or times[0][0] <= overdue_line):
                quiet_line = times.popleft()[0]
            # A writer that buffers its output stops within a line, which probably continues the last transmission.
            last_closable = line - 1 if event.within_line else line
            yield from self._close(min(quiet_line, last_closable), overdue_line)
        yield from self._close(line, line)

    def _hold(self, line: Line) -> None:
        reader, name = self._reader, None
        cells = next(parsed(reader.header.reader([line.text or ""]), self._where), [])
        try:
            name = reader.name_in(line.number, cells)
        except CaptureError as error:
            if len(cells) <= len(reader.header.fields):  # A row of units, which concerns all stamps.
                raise
            name, self._errors[line.number] = cells[reader.columns.at[reader.columns.name]].strip(), error
        if line.text is None:
            name, self._errors[line.number] = f"line-{line.number}", too_long(line, self._where)
        if name is not None:
            self._held.setdefault(name, []).append((line.number, cells))

    def _close(self, quiet_line: int, overdue_line: int) -> Iterator[list[Transmission]]:
        """Yield batches of the buffered transmissions that count as complete.

        A transmission is complete if its last line number is at most `quiet_line`, or its first is at most
        `overdue_line`.
        """
        reader, last = self._reader, max(quiet_line, overdue_line)
        due = {name: rows for name, rows in self._held.items() if rows[0][0] <= last}
        if not due:
            return
        reader.learn(list(islice((row for rows in reversed(due.values()) for row in reversed(rows)), SURVEYED)))
        complete = []
        for name, groups in self._split(due).items():
            waiting = []
            for rows in groups:
                if rows[-1][0] <= quiet_line or rows[0][0] <= overdue_line:
                    complete.append((rows, name))
                else:
                    waiting += rows
            self._held[name] = sorted(waiting)
            if not waiting:
                del self._held[name]
        named = [(name, rows, self._error(rows)) for rows, name in sorted(complete)]
        named = [(name, rows, error) for name, rows, error in named if error or not self._is_late(name, rows)]
        valid = [rows for _, rows, error in named if not error]
        reader.columns.judge_positions(valid)
        reader.columns.judge_altitude(valid)
        reader.survey(valid)
        for first in range(0, len(named), BATCH):
            yield [
                Transmission(printable(name), error) if error else reader.transmission(rows)
                for name, rows, error in named[first : first + BATCH]
            ]

    def _split(self, due: dict[str, list[Row]]) -> dict[str, list[list[Row]]]:
        """Split each name's rows into transmissions, and choose a new grouping rule if the current one fails.

        A pipe cannot be read ahead, so the rule cannot be chosen once in advance.
        """
        grouping, recent = self._reader.grouping, self._recent
        groups = {name: grouping.split(rows) for name, rows in due.items()}
        mixed = [due[name] for name, parts in groups.items() if any(map(grouping.is_mixed, parts))]
        for rows in (*due.values(), *mixed):
            first_line = rows[0][0]
            recent[first_line] = rows
            recent.move_to_end(first_line)
        count = sum(map(len, recent.values()))
        while len(recent) > _RECENT_NAMES or (count > SAMPLED_ROWS and len(recent) > 1):
            count -= len(recent.popitem(last=False)[1])
        line = max(rows[-1][0] for rows in due.values())
        if not mixed or line < self._next_choice:
            return groups
        grouping.choose(recent.values())
        self._next_choice = line + count // _CHOICES_PER_ROW
        return {name: grouping.split(rows) for name, rows in due.items()}

    def _error(self, rows: list[Row]) -> CaptureError | None:
        errors = [self._errors.pop(line) for line, _ in rows if line in self._errors] if self._errors else []
        return errors[0] if errors else None

    def _is_late(self, name: str, rows: list[Row]) -> bool:
        """Return whether the rows belong to a transmission that has already been processed.

        Such late rows are counted as skipped. Other rows are remembered for future calls.
        """
        source = None if self._reader.grouping.ignores_sources else self._reader.columns.source(rows)
        answered = self._answered.get((name, source))
        if answered and self._reader.grouping.is_late(rows, answered):
            where = self._reader.columns.where(rows[0][0])
            self._reader.report.announce("late rows", f"{where}: {_LATE}", len(rows))
            return True
        self._remembered += len(rows) - len(self._answered.pop((name, source), ()))
        self._answered[name, source] = rows
        while self._remembered > _REMEMBERED_ROWS:
            self._remembered -= len(self._answered.popitem(last=False)[1])
        return False

"""Read a CSV file of arrivals whose rows may be in any order."""

import math
from array import array
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.text.tables import lines_of, parsed
from heimdall.inputs.timestamps.columns import Row
from heimdall.inputs.timestamps.grouping.grouping import SAMPLED_ROWS
from heimdall.inputs.timestamps.resolution import SURVEYED
from heimdall.inputs.timestamps.rows import Given, RowReader

Numbers = NDArray[np.int32]

BATCH: Final = 256
"""Number of transmissions that are read and located together. They share one model run, and take a few MB."""
_MOST_TRANSMISSIONS: Final = 5_000_000
"""Maximum number of transmissions in a file. Each name takes about 130 bytes while the rows are grouped."""
_MOST_OF_A_NAME: Final = 1_000_000
"""Maximum number of rows with the same name that can be split into transmissions. Each takes about 600 bytes."""
_HASH_BITS: Final = (1 << 31) - 1
TOO_LONG: Final = "; pipe a longer one into `heimdall locate --arrivals -`"


class ArrivalsTable:
    """The transmissions of a file, in the order of their first rows.

    Only the text and an index of its rows are kept. Jobs take thirty times the memory, so they are built in batches.

    Raises:
        CaptureError: the table as a whole is not valid.
    """

    def __init__(self, text: str, where: str, given: Given) -> None:
        self._text = text
        lines = lines_of(self._text)
        self._reader = RowReader(lines, where, given)
        numbers, last_lines, receivers, sources = self._scan(lines, where)
        self._last_lines = np.append(np.int32(self._reader.header.line), last_lines)
        """The line numbers at which the header and each row end. A quoted cell can make a row span several lines."""
        line_ends = np.cumsum(np.fromiter(map(len, lines_of(self._text)), np.int32), dtype=np.int32)
        self._ends = line_ends[self._last_lines - 1]
        self._index(numbers)
        if not len(self):
            raise CaptureError(f"{where}: it contains no arrivals")
        self._refuse_open_quote(where)
        named = self._order[self._starts[0] :]
        self._reader.learn(self._rows_at(named[:: math.ceil(len(named) / SURVEYED)]))
        shared = _shared_names(numbers, receivers, sources)
        if len(shared):
            named = np.sort(named)
            firsts = named[np.unique(receivers[named], return_index=True)[1]]
            self._reader.grouping.begin(self._rows_at(np.sort(firsts)[:SURVEYED]))
            self._split(numbers, shared)
        sample = self._rows(range(0, len(self), math.ceil(len(self) / SURVEYED)))
        self._reader.columns.judge_positions(sample)
        self._reader.columns.judge_altitude(sample)
        self._reader.survey(sample)

    def __len__(self) -> int:
        return len(self._starts) - 1

    def batches(self) -> Iterator[list[Transmission]]:
        """Iterate over the transmissions in batches of up to `BATCH`."""
        self._reader.rewind()
        return (list(map(self._reader.transmission, batch)) for batch in self._batches())

    def _batches(self) -> Iterator[list[list[Row]]]:
        return (self._rows(range(first, min(first + BATCH, len(self)))) for first in range(0, len(self), BATCH))

    def _scan(self, lines: Iterator[str], where: str) -> list[Numbers]:
        """Read the table, and return four arrays with one element per row.

        The arrays hold the index of the row's transmission name (-1 if it has none), the line on which the row ends, a
        hash of its receiver, and a hash of its source.
        """
        known: dict[str | None, int] = {None: -1}
        numbers, last_lines, receivers, sources = arrays = [array("i") for _ in range(4)]
        header, name_in, receiver_in = self._reader.header, self._reader.name_in, self._reader.grouping.receiver_in
        source_at = self._reader.columns.at.get("source")
        reader = header.reader(lines)
        for cells in parsed(reader, where):
            line = header.line + reader.line_num
            number = known.setdefault(name_in(line, cells), len(known) - 1)
            if number == _MOST_TRANSMISSIONS:
                raise CaptureError(f"{where}: a table may have at most {_MOST_TRANSMISSIONS:,} transmissions{TOO_LONG}")
            numbers.append(number)
            last_lines.append(line)
            receivers.append(hash(receiver_in(cells)) & _HASH_BITS)
            sources.append(0 if source_at is None else hash(cells[source_at]) & _HASH_BITS)
        return [np.frombuffer(values, np.int32) for values in arrays]

    def _index(self, numbers: Numbers) -> None:
        self._order = np.argsort(numbers, kind="stable")
        self._starts = np.cumsum(np.bincount(numbers + 1, minlength=1))
        """Offsets into `_order`: the rows of transmission i lie between `_starts[i]` and `_starts[i + 1]`.

        Rows without a transmission name come before all transmissions.
        """

    def _split(self, numbers: Numbers, shared: Numbers) -> None:
        """Split rows that share a transmission name into separate transmissions, and rebuild the row index.

        `shared` lists the names that are known to be reused. Other names may be reused unnoticed, if each of their
        transmissions was detected by different receivers. A grouping rule that splits rows at gaps is therefore applied
        to all names.
        """
        grouping, firsts = self._reader.grouping, np.append(self._order[self._starts[:-1]], -1)[numbers]
        unshared = np.setdiff1d(np.arange(len(self), dtype=np.int32), shared)
        grouping.choose([*self._sample(shared), *self._sample(unshared)])
        for number in range(len(self)) if grouping.rule.axis else shared.tolist():
            for rows in filter(None, grouping.split(self._rows_of_name(number))):
                indices = np.searchsorted(self._last_lines, [line for line, _ in rows]) - 1
                firsts[indices] = indices[0]
        named = numbers >= 0
        renumbered = np.full_like(numbers, -1)
        renumbered[named] = np.unique(firsts[named], return_inverse=True)[1]
        self._index(renumbered)

    def _sample(self, numbers: Numbers) -> Iterator[list[Row]]:
        """Return the rows of an evenly spaced sample of the given name indices, grouped by name."""
        count = int(np.diff(self._starts)[numbers].sum())
        return map(self._rows_of_name, numbers[:: count // SAMPLED_ROWS + 1].tolist())

    def _rows_of_name(self, number: int) -> list[Row]:
        """Return all rows with one name, or an empty list if there are too many to split."""
        indices = self._order[self._starts[number] : self._starts[number + 1]]
        return self._rows_at(indices) if len(indices) <= _MOST_OF_A_NAME else []

    def _refuse_open_quote(self, where: str) -> None:
        """Raise CaptureError if an unclosed quote has turned the rest of the table into one cell."""
        last_row = self._text[self._ends[-2] :]
        if len(list(parsed(self._reader.header.reader([last_row, ""]), where))) == 1:
            raise CaptureError(f"{where}: line {self._last_lines[-2] + 1}: a quote is not closed")

    def _rows(self, numbers: range) -> list[list[Row]]:
        """Return the table rows of each of the given transmissions.

        If a transmission has more rows than allowed, it is truncated to one row over the limit, so that the excess is
        still detected later.
        """
        starts = self._starts[numbers]
        counts = np.minimum(self._starts[1:][numbers] - starts, self._reader.most_rows + 1)
        bounds = np.append(0, np.cumsum(counts))
        rows = self._rows_at(self._order[np.repeat(starts - bounds[:-1], counts) + np.arange(bounds[-1])])
        return [rows[start:end] for start, end in pairwise(bounds.tolist())]

    def _rows_at(self, indices: NDArray[np.intp]) -> list[Row]:
        spans = map(slice, self._ends[indices].tolist(), self._ends[indices + 1].tolist(), strict=True)
        cells = list(self._reader.header.reader(map(self._text.__getitem__, spans)))
        if min(map(len, cells), default=0) < len(self._reader.header.fields):
            cells = list(map(self._reader.filled, cells))
        return list(zip(self._last_lines[indices + 1].tolist(), cells, strict=True))


def _shared_names(numbers: Numbers, receivers: Numbers, sources: Numbers) -> Numbers:
    """Return the indices of the transmission names that have a repeated receiver or more than one source."""
    heard = np.sort(numbers.astype(np.int64) << 32 | receivers)
    shared = heard[1:][heard[1:] == heard[:-1]] >> 32
    if sources.any():
        sent = np.unique(numbers.astype(np.int64) << 32 | sources) >> 32
        shared = np.append(shared, sent[1:][sent[1:] == sent[:-1]])
    return np.unique(shared[shared >= 0]).astype(np.int32)

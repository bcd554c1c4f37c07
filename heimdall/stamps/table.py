"""A file of arrivals, whose rows may stand in any order."""

import logging
import os
from array import array
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.calibration.clocks import Calibration
from heimdall.errors import CaptureError
from heimdall.files.receivers import read_receivers
from heimdall.files.tables import lines_of, parsed, read_text
from heimdall.stamps.columns import Row
from heimdall.stamps.rows import MOST_ROWS, SURVEYED, Given, RowReader
from heimdall.stamps.transmission import Transmission
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import Transmitter

logger = logging.getLogger(__name__)

BATCH: Final = 256
"""Transmissions that are read and located together; chosen to share a model's run among many, in a few MB."""
_MOST_TRANSMISSIONS: Final = 5_000_000
"""Their names take some 130 bytes each while the rows are grouped."""
_STREAM: Final = "; pipe a longer one into --arrivals -"


def read_arrivals(  # noqa: PLR0913 - the options of `heimdall locate --arrivals`
    path: str | os.PathLike[str],
    receivers: str | os.PathLike[str] | Sequence[Receiver],
    *,
    time_sigma_ns: float | None = None,
    transmitter: Transmitter | None = None,
    height_sigma_m: float | None = None,
    tick_rate_hz: float | None = None,
    counter_period: str | None = None,
) -> list[Transmission]:
    """Read a table of times of arrival, as `heimdall locate --arrivals` does.

    Args:
        path: the table (CSV), with the columns `transmission`, `receiver` and `arrival_ns`.
        receivers: all that the table may name, or their table. The clocks of a calibrated table are applied.
        time_sigma_ns: standard deviation of the clocks of receivers that state none.
        transmitter: applies to every transmission; the column `height_m` replaces its height.
        height_sigma_m: standard deviation of the column `height_m`; default: that of `transmitter`.
        tick_rate_hz: of a column `arrival_ticks`.
        counter_period: of counters that wrap, such as "40bit" or "1s".

    Returns:
        The transmissions in the table's order. The `job` of one with a faulty row is its error.

    Raises:
        CaptureError: a table as a whole is not valid.
    """
    calibration = Calibration()
    if isinstance(receivers, str | os.PathLike):
        calibration, receivers = Calibration.read(receivers), read_receivers(Path(receivers))
    given = Given(
        receivers=receivers,
        time_sigma_ns=time_sigma_ns,
        transmitter=transmitter,
        height_sigma_m=height_sigma_m,
        tick_rate_hz=tick_rate_hz,
        counter_period=counter_period,
        calibration=calibration,
    )
    table = ArrivalsTable(Path(path), given)
    if table.doubt:
        logger.warning("%s: %s", path, table.doubt)
    return list(table)


class ArrivalsTable:
    """The transmissions of a file, in the order of their first rows.

    Only the text and an index of its rows are kept. The jobs, which take thirty times as much, are made batch by batch.

    Raises:
        CaptureError: the table as a whole is not valid.
    """

    def __init__(self, path: Path, given: Given) -> None:
        where = f"--arrivals {path}"
        self._text = read_text(path, where, _STREAM)
        lines = lines_of(self._text)
        self._reader = RowReader(lines, where, given)
        numbers, last_lines = self._group(lines, where)
        self._last_lines = np.append(np.int32(self._reader.header.line), last_lines)
        """Of the header, and then of each row. A quoted cell may span lines."""
        line_ends = np.cumsum(np.fromiter(map(len, lines_of(self._text)), np.int32), dtype=np.int32)
        self._ends = line_ends[self._last_lines - 1]
        self._order = np.argsort(numbers, kind="stable")
        self._starts = np.cumsum(np.bincount(numbers + 1, minlength=1))
        """Where each transmission starts in `_order`, after the rows that belong to none; then the end."""
        if not len(self):
            raise CaptureError(f"{where}: it contains no arrivals")
        self._refuse_open_quote(where)
        self._reader.survey(self._rows(range(0, len(self), -(-len(self) // SURVEYED))))
        self.doubt = self._reader.resolution.doubt
        """About all its stamps, if there is one."""

    def __len__(self) -> int:
        return len(self._starts) - 1

    def __iter__(self) -> Iterator[Transmission]:
        return (one for batch in self.batches() for one in batch)

    def batches(self) -> Iterator[list[Transmission]]:
        """The transmissions, some hundred at a time."""
        self._reader.rewind()
        for first in range(0, len(self), BATCH):
            yield list(map(self._reader.transmission, self._rows(range(first, min(first + BATCH, len(self))))))

    def _group(self, lines: Iterator[str], where: str) -> tuple[NDArray[np.int32], NDArray[np.int32]]:
        """For each row, the number of its transmission or -1, and its last line."""
        known: dict[str | None, int] = {None: -1}
        numbers, last_lines = array("i"), array("i")
        header, name_in = self._reader.header, self._reader.name_in
        reader = header.reader(lines)
        for cells in parsed(reader, where):
            line = header.line + reader.line_num
            number = known.setdefault(name_in(line, cells), len(known) - 1)
            if number == _MOST_TRANSMISSIONS:
                raise CaptureError(f"{where}: a table may have at most {_MOST_TRANSMISSIONS:,} transmissions{_STREAM}")
            numbers.append(number)
            last_lines.append(line)
        return np.frombuffer(numbers, np.int32), np.frombuffer(last_lines, np.int32)

    def _refuse_open_quote(self, where: str) -> None:
        """A quote that is never closed has made one cell of the table's rest."""
        last_row = self._text[self._ends[-2] :]
        if len(list(parsed(self._reader.header.reader([last_row, ""]), where))) == 1:
            raise CaptureError(f"{where}: line {self._last_lines[-2] + 1}: a quote is not closed")

    def _rows(self, numbers: range) -> list[list[Row]]:
        """The rows of these transmissions; of an overlong one, enough to tell that it is."""
        starts = self._starts[numbers]
        counts = np.minimum(self._starts[1:][numbers] - starts, MOST_ROWS + 1)
        bounds = np.append(0, np.cumsum(counts))
        indices = self._order[np.repeat(starts - bounds[:-1], counts) + np.arange(bounds[-1])]
        spans = map(slice, self._ends[indices].tolist(), self._ends[indices + 1].tolist())
        cells = self._reader.header.reader(map(self._text.__getitem__, spans))
        rows = list(zip(self._last_lines[indices + 1].tolist(), cells, strict=True))
        return [rows[start:end] for start, end in pairwise(bounds.tolist())]

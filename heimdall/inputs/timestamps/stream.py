"""Read times of arrival from a CSV table or JSON lines. Input from a pipe is streamed in bounded memory."""

import logging
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.job.omissions import InputReport, reporting
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.receivers.table import read_receivers
from heimdall.inputs.text.tables import lines_of, read_text
from heimdall.inputs.timestamps.lines import LONGEST_LINE, Line, Pause, Piece, lines_in, too_long
from heimdall.inputs.timestamps.live_table import LiveTable
from heimdall.inputs.timestamps.rows import Given, RowReader
from heimdall.inputs.timestamps.saved import pieces_of_saved
from heimdall.inputs.timestamps.table import BATCH, TOO_LONG, ArrivalsTable
from heimdall.inputs.timestamps.uplinks import JSON_LINE, JsonReader
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import Transmitter

logger = logging.getLogger(__name__)

_ARRAY_OF_OBJECTS: Final = re.compile(r"\s*\[\s*\{")
_WHERE: Final = "standard input"


def read_arrivals(  # noqa: PLR0913 - the options of `heimdall locate --arrivals`
    path: str | os.PathLike[str],
    receivers: str | os.PathLike[str] | Sequence[Receiver] = (),
    *,
    time_sigma_ns: float | None = None,
    transmitter: Transmitter | None = None,
    height_sigma_m: float | None = None,
    tick_rate_hz: float | None = None,
    counter_period: str | None = None,
    center_frequency: float | None = None,
    report: InputReport | None = None,
) -> list[Transmission]:
    """Read a table of times of arrival, as `heimdall locate --arrivals` does.

    Args:
        path: a CSV table with the columns `transmission`, `receiver` and `arrival_ns`, or a JSON file of LoRaWAN
            uplinks.
        receivers: the receivers that the table refers to, or the path of a receiver table. Any clock calibration in
            that table is applied.
        time_sigma_ns: the clock standard deviation of receivers that specify none.
        transmitter: the transmitter properties for every transmission. A `height_m` column overrides the height.
        height_sigma_m: the standard deviation of the `height_m` column. The default comes from `transmitter`.
        tick_rate_hz: the number of ticks per second, if the table has an `arrival_ticks` column.
        counter_period: the period of counters that wrap around, such as "40bit" or "1s".
        center_frequency: the signal's frequency in hertz, which decides whether a sky wave is considered.
        report: collects the rows and uplinks that are skipped. Without one, they are logged.

    Returns:
        The transmissions in the table's order. If a transmission has an invalid row, its `job` holds the error.

    Raises:
        CaptureError: the arrivals table or the receiver table is invalid as a whole.
    """
    given = Given(
        receivers=read_receivers(Path(receivers)) if isinstance(receivers, str | os.PathLike) else receivers,
        time_sigma_ns=time_sigma_ns,
        transmitter=transmitter,
        height_sigma_m=height_sigma_m,
        tick_rate_hz=tick_rate_hz,
        counter_period=counter_period,
        center_frequency=center_frequency,
    )
    with reporting(report, f"{path}: ") as report:  # noqa: PLR1704 - the same report, or its default
        source = open_arrivals(Path(path), replace(given, report=report))
        transmissions = [transmission for batch in source.batches() for transmission in batch]
        for transmission in transmissions:
            for code, message in (transmission.doubts or {}).items():
                report.warn(code, message)
        if not transmissions:
            report.warn_of_no_fix()
    return transmissions


def open_arrivals(path: Path, given: Given) -> ArrivalsTable | ArrivalsStream:
    """Open a CSV or JSON file of arrivals. Raise CaptureError if it is unreadable or invalid as a whole."""
    where = str(path)
    text = read_text(path, where, TOO_LONG)
    head = list(islice(filter(str.strip, lines_of(text[: 2 * LONGEST_LINE])), 2))
    if any(map(JSON_LINE.match, head)) or _ARRAY_OF_OBJECTS.match(text):
        return ArrivalsStream(pieces_of_saved(text), given, where)
    return ArrivalsTable(text, where, given)


class ArrivalsStream:
    """Reads transmissions from a stream, and detects from its first lines whether it is a table or JSON."""

    def __init__(self, pieces: Iterable[Piece], given: Given, where: str = _WHERE) -> None:
        self._events, self._given, self._where = lines_in(pieces, where), given, where

    def batches(self) -> Iterator[list[Transmission]]:
        """Yield batches of complete transmissions, blocking until some are available.

        Raises:
            CaptureError: the pipe is empty, or the table as a whole is not valid.
        """
        lines = (event for event in self._events if isinstance(event, Line))
        non_blank = (line for line in lines if line.text is None or line.text.strip())
        if not (head := list(islice(non_blank, 1))):
            raise CaptureError(f"{self._where}: it contains no arrivals")
        if head[0].text is None:
            raise too_long(head[0], self._where)
        if head[0].text.count("}") > head[0].text.count("{"):
            head += islice(non_blank, 1)  # The stream may start in the middle of a line.
        if JSON_LINE.match(head[-1].text or ""):
            if len(head) > 1:
                logger.warning("%s: skipping line %d, which is incomplete", self._where, head[0].number)
            reader = JsonReader(self._where, self._given)
            yield from _json_batches(chain(head[-1:], self._events), reader, self._where)
        else:
            texts = (line.text or "" for line in chain(head, lines))
            yield from LiveTable(RowReader(texts, self._where, self._given)).batches(self._events)


def _json_batches(events: Iterable[Line | Pause], reader: JsonReader, where: str) -> Iterator[list[Transmission]]:
    batch: list[Transmission] = []
    for event in events:
        if isinstance(event, Line):
            if event.text is None:
                batch.append(Transmission(f"line-{event.number}", too_long(event, where)))
            elif event.text.strip() and (transmission := reader.transmission(event.number, event.text)):
                batch.append(transmission)
        if batch and (isinstance(event, Pause) or len(batch) == BATCH):
            yield batch
            batch = []
    if batch:
        yield batch

"""Read arrivals: the rows of a table, or lines of JSON. Those from a pipe are given as they come, in bounded memory."""

import logging
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.receivers.table import read_receivers
from heimdall.stamps.lines import LONGEST_LINE, Line, Pause, Piece, lines_in, too_long
from heimdall.stamps.live_table import LiveTable
from heimdall.stamps.rows import Given, RowReader
from heimdall.stamps.saved import pieces_of_saved
from heimdall.stamps.table import BATCH, TOO_LONG, ArrivalsTable
from heimdall.stamps.uplinks import JSON_LINE, JsonReader
from heimdall.text.tables import lines_of, read_text
from heimdall.transmission import Transmission
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import Transmitter

logger = logging.getLogger(__name__)

_ARRAY_OF_OBJECTS: Final = re.compile(r"\s*\[\s*\{")
_WHERE: Final = "--arrivals -"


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
) -> list[Transmission]:
    """Read a table of times of arrival, as `heimdall locate --arrivals` does.

    Args:
        path: the table (CSV), with the columns `transmission`, `receiver` and `arrival_ns`; or saved uplinks.
        receivers: all that the table may name, or their table. The clocks of a calibrated table are applied.
        time_sigma_ns: standard deviation of the clocks of receivers that state none.
        transmitter: applies to every transmission; the column `height_m` replaces its height.
        height_sigma_m: standard deviation of the column `height_m`; default: that of `transmitter`.
        tick_rate_hz: of a column `arrival_ticks`.
        counter_period: of counters that wrap, such as "40bit" or "1s".
        center_frequency: hertz; short wave may come by the ionosphere.

    Returns:
        The transmissions in the table's order. The `job` of one with a faulty row is its error.

    Raises:
        CaptureError: a table as a whole is not valid.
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
    source = open_arrivals(Path(path), given)
    found = [transmission for batch in source.batches() for transmission in batch]
    for note in source.notes():
        logger.warning("%s: %s", path, note)
    for doubt in next((one.doubts.values() for one in found if one.doubts), ()):
        logger.warning("%s: %s", path, doubt)
    return found


def open_arrivals(path: Path, given: Given) -> "ArrivalsTable | ArrivalsStream":
    """Open a file of either kind. Raises CaptureError if it is unreadable, or a table as a whole is not valid."""
    where = f"--arrivals {path}"
    text = read_text(path, where, TOO_LONG)
    head = list(islice(filter(str.strip, lines_of(text[: 2 * LONGEST_LINE])), 2))
    if any(map(JSON_LINE.match, head)) or _ARRAY_OF_OBJECTS.match(text):
        return ArrivalsStream(pieces_of_saved(text), given, where)
    return ArrivalsTable(text, where, given)


class ArrivalsStream:
    """The transmissions in a pipe. Its first lines tell whether it is a table or JSON."""

    def __init__(self, pieces: Iterable[Piece], given: Given, where: str = _WHERE) -> None:
        self._events, self._given, self._where = lines_in(pieces, where), given, where
        self._reader: JsonReader | LiveTable | None = None

    def notes(self) -> list[str]:
        """What has been skipped so far, and why."""
        return self._reader.notes() if self._reader else []

    def batches(self) -> Iterator[list[Transmission]]:
        """The transmissions that are complete; blocks until there are some.

        Raises:
            CaptureError: the pipe is empty, or the table as a whole is not valid.
        """
        lines = (one for one in self._events if isinstance(one, Line))
        filled = (one for one in lines if one.text is None or one.text.strip())
        if not (head := list(islice(filled, 1))):
            raise CaptureError(f"{self._where}: it contains no arrivals")
        if head[0].text is None:
            raise too_long(head[0], self._where)
        if head[0].text.count("}") > head[0].text.count("{"):
            head += islice(filled, 1)  # A pipe may have been joined within a line.
        if JSON_LINE.match(head[-1].text or ""):
            if head[1:]:
                logger.warning("%s: line %d is only the end of one, and is skipped", self._where, head[0].number)
            self._reader = JsonReader(self._where, self._given)
            yield from _of_json(chain(head[-1:], self._events), self._reader, self._where)
        else:
            texts = (one.text or "" for one in chain(head, lines))
            self._reader = LiveTable(RowReader(texts, self._where, self._given))
            yield from self._reader.batches(self._events)


def _of_json(events: Iterable[Line | Pause], reader: JsonReader, where: str) -> Iterator[list[Transmission]]:
    batch: list[Transmission] = []
    for event in events:
        if isinstance(event, Line):
            if event.text is None:
                batch.append(Transmission(f"line-{event.number}", too_long(event, where)))
            elif event.text.strip() and (one := reader.transmission(event.number, event.text)):
                batch.append(one)
        if batch and (isinstance(event, Pause) or len(batch) == BATCH):
            yield batch
            batch = []
    if batch:
        yield batch

"""Turn the rows of a table of arrivals into transmissions. A row is one receiver's stamp of one transmission.

docs/arrivals.md describes the columns.
"""

import logging
import math
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import islice
from operator import itemgetter
from typing import Final

from pydantic import ValidationError

from heimdall.calibration.clocks import Calibration
from heimdall.errors import CaptureError
from heimdall.files.tables import Header, TableRow
from heimdall.stamps.counters import STAMP_COLUMNS, Counter, Exact, Unwrapper, on_the_wire, parse_stamp
from heimdall.stamps.network import Network
from heimdall.stamps.resolution import STEPS_PER_SIGMA, Resolution, Stamps, resolution_of
from heimdall.stamps.transmission import Reception, Transmission, job_of
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import MAX_SIGMA_NS
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import printable
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.validation import explain

logger = logging.getLogger(__name__)

Row = tuple[int, list[str]]
"""The number of a row's line, and its cells as they are written."""

SURVEYED: Final = 300
"""Transmissions that are examined for rounding. Chosen to give each receiver several stamps, within some 10 ms."""
MOST_ROWS: Final = 256
"""Of one transmission: four antennas for each receiver that a job may have."""
_NEEDED: Final = ("transmission", "receiver", "arrival_ns")
_HEIGHTS: Final = ("height_m", "altitude_m", "z_m")
"""Of several, a table's first in this order is used."""
_COLUMNS: Final = {
    **{name: name for name in (*_NEEDED, *STAMP_COLUMNS, "arrival_sigma_ns", "source", "height_m")},
    **dict.fromkeys(("altitude", "alt", "altitude_m", "alt_m"), "altitude_m"),
    **dict.fromkeys(("latitude", "lat"), "latitude"),
    **dict.fromkeys(("longitude", "lon"), "longitude"),
}
_PLAIN_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?", re.ASCII)
_LOCAL_COLUMNS: Final = {name: name for name in ("x_m", "y_m", "z_m")}


@dataclass(frozen=True, slots=True, kw_only=True)
class Given:
    """What the user states beside the stamps. `heimdall.read_arrivals` describes the fields."""

    receivers: Sequence[Receiver]
    time_sigma_ns: float | None = None
    transmitter: Transmitter | None = None
    height_sigma_m: float | None = None
    tick_rate_hz: float | None = None
    counter_period: str | None = None
    calibration: Calibration = field(default_factory=Calibration)


class RowReader:
    """Reads the rows below a header.

    Args:
        lines: of the table; they are taken up to its header.
        where: the file, for messages.
        given: beside the table.

    Raises:
        CaptureError: there is no header, or what is given does not suit it.
    """

    def __init__(self, lines: Iterable[str], where: str, given: Given) -> None:
        if not given.receivers:
            raise CaptureError(f"{where}: the receivers' positions are missing: give --receivers or --rx")
        self._where, self._given = where, given
        self._network = Network(given.receivers, given.time_sigma_ns, where)
        self.header = Header.find(lines, where, _COLUMNS | (_LOCAL_COLUMNS if self._network.frame else {}), _NEEDED)
        self._at = {name: index for index, name in enumerate(self.header.fields) if name}
        stamps = [name for name in STAMP_COLUMNS if name in self._at]
        heights = [name for name in _HEIGHTS if name in self._at]
        if unused := stamps[1:] + heights[1:]:
            logger.info("%s: columns ignored: %s", where, ", ".join(unused))
        self._counter = Counter.of(stamps[0], given.tick_rate_hz, given.counter_period)
        self._height = heights[0] if heights else ""
        self._shared = [name for name in (self._height, "latitude", "longitude", "x_m", "y_m") if name in self._at]
        self._shared_cells = itemgetter(*(self._at[name] for name in ("transmission", *self._shared)))
        self._transmitter = given.transmitter.model_dump() if given.transmitter else {}
        self._transmitter["height_sigma_m"] = given.height_sigma_m or self._transmitter.get("height_sigma_m")
        self._width, self._name_at, self._stamp_at = (
            len(self.header.fields),
            self._at["transmission"],
            self._at[stamps[0]],
        )
        self._unwrapper: Unwrapper | None = None
        self._nameless = False
        self._sample: list[Stamps] = []
        self._surveyed = 0
        self.resolution = Resolution()
        self.rewind()

    def rewind(self) -> None:
        """Expect the first transmission again."""
        if self._counter.period:
            self._unwrapper = Unwrapper(self._counter.period, list(self._network.by_id))

    def name_in(self, line: int, cells: list[str]) -> str | None:
        """The transmission to which a row belongs; None if it holds no stamp of any.

        Raises:
            CaptureError: as `Header.row`.
        """
        if (
            len(cells) == self._width
            and cells[self._stamp_at][-1:].isdigit()
            and (name := cells[self._name_at].strip())
        ):
            return name
        row = self.header.row(cells, line)
        if row and "transmission" not in row.cells and not self._nameless:
            self._nameless = True
            logger.warning("%s: no transmission; all such rows are left out", row.where)
        return row.cells.get("transmission") if row else None

    def survey(self, transmissions: Iterable[Sequence[Row]]) -> None:
        """Learn the stamps' resolution from the rows of more transmissions, and log it if it is news.

        Raises:
            CaptureError: as `resolution_of`.
        """
        sample = self._sample
        for rows in islice(transmissions, SURVEYED - len(sample)):
            try:
                receptions, stamps = self._receptions(rows, [])
            except CaptureError:  # It fails its own transmission.
                continue
            sample.append({one["id"]: stamp for one, stamp in zip(receptions, stamps, strict=True)})
        if len(sample) <= 2 * self._surveyed:  # A stream's few more stamps would tell nothing new.
            return
        self._surveyed = len(sample)
        before, self.resolution = self.resolution, resolution_of(sample, self._counter, self._network, self._where)
        if self.resolution.note not in {None, before.note}:
            logger.warning("%s: %s", self._where, self.resolution.note)

    def transmission(self, rows: Sequence[Row]) -> Transmission:
        """The transmission that has these rows. Counters that wrap need the transmissions in order."""
        line, first = rows[0]
        name, where = printable(first[self._name_at].strip()), f"{self._where}: line {line}"
        ignored: list[IgnoredReceiver] = []
        try:
            receptions, stamps = self._receptions(rows, ignored)
            self._set_stamps(receptions, stamps)
            shared = self._numbers(rows) if self._shared else {}
            job = job_of(receptions, ignored, where, {"transmitter": self._transmitter_at(shared, where)})
            place = self._place(shared, where) if len(shared) > (self._height in shared) else None
            return Transmission(name, self._given.calibration.correct(job), place, tuple(ignored), self._source(rows))
        except CaptureError as error:
            return Transmission(name, error, source=self._source(rows))

    def _receptions(self, rows: Sequence[Row], ignored: list[IgnoredReceiver]) -> tuple[list[Reception], list[Exact]]:
        """The receptions, and apart from them their stamps. Rows without a stamp or a known receiver join `ignored`."""
        if len(rows) > MOST_ROWS:
            raise CaptureError(
                f"{self._where}: line {rows[0][0]}: more than {MOST_ROWS} rows have its transmission's name"
            )
        receptions, stamps = [], []
        receiver_at, sigma_at, column = self._at["receiver"], self._at.get("arrival_sigma_ns"), self._counter.column
        for line, cells in rows:
            if len(cells) < self._width:
                cells.extend([""] * (self._width - len(cells)))
            name = cells[receiver_at].strip()
            listed = self._network.find(name)
            try:
                stamp = parse_stamp(cells[self._stamp_at], column, self.header.delimiter)
            except ValueError as error:
                raise CaptureError(f"{self._where}: line {line}: {error}") from None
            if listed is None or stamp is None:
                shown = printable(name[:64])
                empty = [what for what, has in (("receiver", name), (column, stamp is not None)) if not has]
                why = (
                    f"no {' and no '.join(empty)}"
                    if empty
                    else f"the receiver {shown!r} is not in the receivers' table"
                )
                ignored.append(
                    IgnoredReceiver(id=listed["id"] if listed else shown, reason=f"{self._where}: line {line}: {why}")
                )
                continue
            receptions.append(listed.copy())
            stamps.append(stamp)
            if sigma_at is not None:
                receptions[-1].update(self._row_numbers(line, cells, ["arrival_sigma_ns"]))
        return receptions, stamps

    def _set_stamps(self, receptions: Sequence[Reception], stamps: Sequence[Exact]) -> None:
        """Give each reception its stamp in nanoseconds, and the error of its rounding."""
        unit_ns, rounding_ns = self._counter.unit_ns, self.resolution.sigma_ns
        unwrapped = self._unwrapper.unwrap([one["id"] for one in receptions], stamps) if self._unwrapper else stamps
        for reception, written, stamp in zip(receptions, stamps, unwrapped, strict=True):
            stamp_ns, sigma_ns = stamp * unit_ns, rounding_ns.get(reception["id"], 0.0)
            reception["arrival_ns"] = stamp_ns if type(stamp_ns) is int else on_the_wire(stamp_ns)
            # A spreadsheet may have cut off this cell alone, as 1.7E+18.
            if type(written) is Decimal and (last_digit := int(written.as_tuple().exponent)) > 0:
                sigma_ns = max(sigma_ns, 10.0**last_digit * float(unit_ns) / STEPS_PER_SIGMA)
            if sigma_ns and (stated_ns := reception.get("arrival_sigma_ns", 0.0)) >= 0:
                reception["arrival_sigma_ns"] = min(math.hypot(stated_ns, sigma_ns), MAX_SIGMA_NS)

    def _numbers(self, rows: Sequence[Row]) -> dict[str, float]:
        """The numbers that describe the transmitter, which any of its rows may state."""
        shared: dict[str, float] = {}
        before = None
        for line, cells in rows:
            if (written := self._shared_cells(cells)) == before:
                continue
            before = written
            for name, number in self._row_numbers(line, cells, self._shared).items():
                if shared.setdefault(name, number) != number:
                    raise CaptureError(
                        f"{self._where}: line {line}: {name} is {number:g}, but {shared[name]:g} in an earlier row; "
                        "it describes the transmitter, not the receiver"
                    )
        return shared

    def _row_numbers(self, line: int, cells: list[str], names: Sequence[str]) -> dict[str, float]:
        written = [cells[self._at[name]] for name in names]
        if self.header.delimiter != ";" and all(map(_PLAIN_NUMBER.fullmatch, written)):  # The usual case, quickly.
            return dict(zip(names, map(float, written), strict=True))
        filled = {name: cell for name in names if (cell := cells[self._at[name]].strip())}
        return TableRow(f"{self._where}: line {line}", filled, self.header.delimiter).numbers(names)

    def _transmitter_at(self, shared: dict[str, float], where: str) -> Transmitter | None:
        if self._height not in shared:
            return self._given.transmitter
        try:
            return Transmitter.model_validate(self._transmitter | {"height_m": shared[self._height]})
        except ValidationError as error:
            raise CaptureError(f"{where}: {explain(error)}") from None

    def _place(self, shared: dict[str, float], where: str) -> Point:
        frame = self._network.frame
        first, second = ("x_m", "y_m") if frame else ("latitude", "longitude")
        if first not in shared or second not in shared:
            raise CaptureError(f"{where}: a known place needs both {first} and {second}")
        latitude, longitude = frame.degrees(shared[first], shared[second]) if frame else (shared[first], shared[second])
        height = [shared[self._height]] if self._height in shared else []
        try:
            return Point.model_validate({"coordinates": [longitude, latitude, *height]})
        except ValidationError as error:
            raise CaptureError(f"{where}: {explain(error)}") from None

    def _source(self, rows: Sequence[Row]) -> str | None:
        if (at := self._at.get("source")) is None:
            return None
        return next((printable(name) for _, cells in rows if len(cells) > at and (name := cells[at].strip())), None)

"""Turn the rows of a table of arrivals into transmissions. A row is one receiver's stamp of one transmission."""

import logging
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from decimal import Decimal
from itertools import islice
from typing import Any

from heimdall.errors import CaptureError
from heimdall.omissions import Omissions
from heimdall.stamps.columns import Columns, Row
from heimdall.stamps.counters import Counter, Exact, Unwrapper, on_the_wire
from heimdall.stamps.dates import is_date, stamp_ns
from heimdall.stamps.grouping import Grouping
from heimdall.stamps.network import Network
from heimdall.stamps.pair_rows import MOST_PAIRS, PairReader, Remarks
from heimdall.stamps.receptions import MOST_ROWS, Reception, job_of
from heimdall.stamps.resolution import STEPS_PER_SIGMA, SURVEYED, Resolution, Stamps, resolution_of
from heimdall.stamps.timeline import Timeline
from heimdall.transmission import Transmission
from heimdall.wire.geo import Receiver
from heimdall.wire.job import MAX_SESSION_ID, MAX_SIGMA_NS, Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, format_datetime_ns
from heimdall.wire.transmitter import Transmitter

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Given:
    """What the user states beside the stamps. `heimdall.read_arrivals` describes the fields.

    Attributes:
        is_synchronised: false if the clocks' errors are yet to be found.
    """

    receivers: Sequence[Receiver]
    time_sigma_ns: float | None = None
    transmitter: Transmitter | None = None
    height_sigma_m: float | None = None
    tick_rate_hz: float | None = None
    counter_period: str | None = None
    center_frequency: float | None = None
    is_synchronised: bool = True


class RowReader:
    """Reads the rows below a header.

    Args:
        lines: of the table; they are taken up to its header.
        where: the file, for messages.

    Raises:
        CaptureError: there is no header, or what is given does not suit it.
    """

    def __init__(self, lines: Iterable[str], where: str, given: Given) -> None:
        if not given.receivers:
            raise CaptureError(f"{where}: the receivers' positions are missing: give --receivers or --rx")
        self._where, self._given = where, given
        self._network = Network(given.receivers, given.time_sigma_ns, where)
        self.columns = Columns(lines, where, self._network.frame, given.transmitter, given.height_sigma_m)
        self.header, at = self.columns.header, self.columns.at
        stamp = self.columns.stamp
        self._counter = Counter.of(stamp, given.tick_rate_hz, given.counter_period, self.header.per_unit(stamp))
        self.grouping = Grouping(self.columns, self._counter, self._network, is_synchronised=given.is_synchronised)
        self._width, self._sigma_at = len(self.header.fields), at.get("arrival_sigma_ns")
        self._name_at, self._stamp_at = at[self.columns.name], at[stamp]
        self._receiver_at = at[self.columns.receivers[0]]
        self._pairs = PairReader(self.columns, self._network, float(self._counter.unit_ns))
        self.most_rows = MOST_PAIRS if self.columns.has_pairs else MOST_ROWS
        self._unwrapper: Unwrapper | None = None
        self._timeline: Timeline | None = None
        self.omissions = Omissions()
        self._sample: list[Stamps] = []
        self._surveyed = 0
        self.resolution = Resolution()
        self.rewind()

    def rewind(self) -> None:
        """Expect the first transmission again."""
        if self._counter.period:
            self._unwrapper = Unwrapper(self._counter.period, list(self._network.by_id))
            period_ns = round(self._counter.period * self._counter.unit_ns)
            # A logger's time is too coarse to count shorter periods. It then dates the transmissions by itself.
            self._timeline = Timeline(period_ns) if period_ns > NANOSECONDS else None

    def name_in(self, line: int, cells: list[str]) -> str | None:
        """The transmission to which a row belongs; None if it holds no stamp of any. Missing cells are added.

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
        self.filled(cells)
        if row and self.columns.name not in row.cells:
            self.omissions.announce("rows without a name", f"{row.where}: no transmission")
        return row.cells.get(self.columns.name) if row else None

    def filled(self, cells: list[str]) -> list[str]:
        """The cells, to which those that a short row lacks are added."""
        cells += [""] * (self._width - len(cells))
        return cells

    def learn(self, rows: Sequence[Row]) -> None:
        """See from some rows how stamps are written and how they count, before any are grouped."""
        self.columns.judge_base(rows)
        self.grouping.learn(rows)

    def survey(self, transmissions: Iterable[Sequence[Row]]) -> None:
        """Learn the stamps' resolution from the rows of more transmissions, and log it if it is news.

        Raises:
            CaptureError: as `resolution_of`.
        """
        sample = self._sample
        for rows in islice(transmissions, SURVEYED - len(sample)):
            try:
                receptions, stamps = self._receptions(rows, Remarks())
            except CaptureError:  # It fails its own transmission.
                continue
            sample.append({one["id"]: stamp for one, stamp in zip(receptions, stamps, strict=True)})
        if len(sample) <= 2 * self._surveyed:  # A stream's few more stamps would tell nothing new.
            return
        self._surveyed = len(sample)
        before, self.resolution = (
            self.resolution,
            resolution_of(sample, self._counter, self._network.by_id, self._where),
        )
        if self.resolution.note not in {None, before.note}:
            logger.warning("%s: %s", self._where, self.resolution.note)

    def transmission(self, rows: Sequence[Row]) -> Transmission:
        """The transmission that has these rows. Counters that wrap need the transmissions in order."""
        line, first = rows[0]
        name, source = printable(first[self._name_at].strip()), self.columns.source(rows)
        remarks = Remarks()
        ignored = remarks.ignored
        try:
            receptions, stamps = self._receptions(rows, remarks)
            self._set_stamps(receptions, stamps)
            transmitter, place, fault = self.columns.described(rows)
            if fault:
                self.omissions.announce("faulty heights and places", fault)
            fields: dict[str, Any] = {"transmitter": transmitter, "center_frequency": self._given.center_frequency}
            if source and len(source) <= MAX_SESSION_ID:  # Followers know a source by its session.
                fields["session_id"] = source
            job = self._network.prepared(job_of(receptions, ignored, self.columns.where(line), fields), ignored)
        except CaptureError as error:
            return Transmission(name, error, source=source)
        time_ns = self._time_ns(rows, job) if "time" in self.columns.at else None
        if time_ns is not None and is_date(time_ns):
            job, time_ns = job.model_copy(update={"capture_time": format_datetime_ns(time_ns)}), None
        found = Transmission(name, job, place, tuple(ignored), source, self._network.frame)
        found.middle, found.doubts = self._network.middle, self.resolution.doubts
        if remarks.doubts:
            found.doubts = {**(found.doubts or {}), **remarks.doubts}
        for reason in remarks.unused_pairs:
            self.omissions.add("pairs", reason)
        found.time_s = None if time_ns is None else time_ns / NANOSECONDS
        return found

    def _time_ns(self, rows: Sequence[Row], job: Arrivals) -> int | None:
        """When a transmission was sent; None if its timestamps alone tell that, which they do far more finely."""
        logged_ns = (time_ns for time_ns in map(self.columns.time_ns, rows) if time_ns is not None)
        if self._timeline is None:
            return next(logged_ns, None) if self.grouping.stamps_start_anew else None
        was_contradicted = self._timeline.is_contradicted
        time_ns = self._timeline.time_ns(stamp_ns(job), next(logged_ns, None))
        if self._timeline.is_contradicted and not was_contradicted:
            where = self.columns.where(rows[0][0])
            logger.warning("%s: the column time is ignored: by the counters, it does not count seconds", where)
        return time_ns

    def _receptions(self, rows: Sequence[Row], remarks: Remarks) -> tuple[list[Reception], list[Exact]]:
        """The receptions, and apart from them their stamps. Rows without a stamp or a known receiver are remarked."""
        if len(rows) > self.most_rows:
            raise CaptureError(
                f"{self.columns.where(rows[0][0])}: its transmission has more than {self.most_rows} rows"
            )
        receptions, stamps = [], []
        by_id, stamp_in, at = self._network.by_id, self.columns.stamp_in, self._receiver_at
        found = []
        for row in rows:
            try:
                found.append((row, row[1][at].strip(), stamp_in(row[1])))
            except ValueError as error:
                raise CaptureError(f"{self.columns.where(row[0])}: {error}") from None
        sigmas_ns: dict[str, float] = {}
        if self.columns.has_pairs:
            found, sigmas_ns = self._pairs.stamps(found, remarks)
        for row, name, stamp in found:
            listed = by_id.get(name) or self._network.find(name)
            if listed is None or stamp is None:
                remarks.ignored.append(self._left_out(row[0], listed["id"] if listed else printable(name[:64]), stamp))
                continue
            receptions.append(listed.copy())
            stamps.append(stamp)
            if sigmas_ns:
                receptions[-1]["arrival_sigma_ns"] = sigmas_ns[name]
            elif self._sigma_at is not None and not self.columns.has_pairs:
                receptions[-1].update(self.columns.numbers(row, ["arrival_sigma_ns"]))
        return receptions, stamps

    def _left_out(self, line: int, name: str, stamp: Exact | None) -> IgnoredReceiver:
        empty = ["receiver"] * (not name) + [self._counter.column] * (stamp is None)
        why = f"no {' and no '.join(empty)}" if empty else f"the receiver {name!r} is not in the receivers' table"
        return IgnoredReceiver(id=name, reason=f"{self.columns.where(line)}: {why}")

    def _set_stamps(self, receptions: Sequence[Reception], stamps: Sequence[Exact]) -> None:
        """Give each reception its stamp in nanoseconds, and the error of its rounding."""
        unit_ns, rounding_ns = self._counter.unit_ns, self.resolution.sigma_ns
        unwrapped = self._unwrapper.unwrap([one["id"] for one in receptions], stamps) if self._unwrapper else stamps
        for index, reception in enumerate(receptions):
            reception["arrival_ns"] = stamp_ns = unwrapped[index] * unit_ns
            sigma_ns = rounding_ns.get(reception["id"], 0.0) if rounding_ns else 0.0
            if type(stamp_ns) is not int:
                reception.update(on_the_wire(stamp_ns, reception.get("time_error_ns")))
                # A spreadsheet may have cut off this cell alone, as 1.7E+18.
                if (last_digit := int(Decimal(stamps[index]).as_tuple().exponent)) > 0:
                    sigma_ns = max(sigma_ns, 10.0**last_digit * float(unit_ns) / STEPS_PER_SIGMA)
            if sigma_ns and (stated_ns := reception.get("arrival_sigma_ns", 0.0)) >= 0:
                reception["arrival_sigma_ns"] = min(math.hypot(stated_ns, sigma_ns), MAX_SIGMA_NS)

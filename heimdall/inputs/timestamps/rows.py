"""Convert the rows of an arrivals table to transmissions. Each row holds one receiver's timestamp."""

import logging
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import islice
from typing import Any

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inference.parsing.dates import is_date, stamp_ns
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.timestamps.columns import Columns, Row
from heimdall.inputs.timestamps.counters import Counter, Exact, Unwrapper, on_the_wire
from heimdall.inputs.timestamps.grouping.grouping import Grouping
from heimdall.inputs.timestamps.network import Network
from heimdall.inputs.timestamps.pair_rows import MOST_PAIRS, PairReader, Remarks
from heimdall.inputs.timestamps.receptions import MOST_ROWS, Reception, job_of
from heimdall.inputs.timestamps.resolution import SURVEYED, Resolution, Stamps, covering_network, resolution_of
from heimdall.inputs.timestamps.timeline import Timeline
from heimdall.numerics.geo.rounding import STEPS_PER_SIGMA
from heimdall.wire.geo import Receiver
from heimdall.wire.job import MAX_SESSION_ID, MAX_SIGMA_NS, Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, format_datetime_ns
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.warnings import WarningCode

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Given:
    """The user's options for reading arrivals. See `heimdall.read_arrivals` for most of the fields.

    Attributes:
        is_synchronised: false if the clock errors are still unknown, as during calibration.
        report: counts the rows and uplinks that are skipped.
    """

    receivers: Sequence[Receiver]
    time_sigma_ns: float | None = None
    transmitter: Transmitter | None = None
    height_sigma_m: float | None = None
    tick_rate_hz: float | None = None
    counter_period: str | None = None
    center_frequency: float | None = None
    is_synchronised: bool = True
    report: InputReport = field(default_factory=InputReport)


class RowReader:
    """Parses the header of an arrivals table, and converts groups of its rows to transmissions.

    Args:
        lines: the table's lines, which are consumed up to and including the header.
        where: the file's name, for messages.

    Raises:
        CaptureError: there is no header, or the options do not fit its columns.
    """

    def __init__(self, lines: Iterable[str], where: str, given: Given) -> None:
        if not given.receivers:
            missing = Message(f"{where}: the receivers' positions are missing: give them with ", option.RECEIVERS)
            if given.time_sigma_ns is None and given.is_synchronised:
                missing = Message(missing, ". Unless they have the column time_sigma_ns, also give ", option.TIME_SIGMA)
            raise CaptureError(missing)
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
        self.report = given.report
        self._sample: list[Stamps] = []
        self._surveyed = 0
        self.resolution = Resolution()
        self.rewind()

    def rewind(self) -> None:
        """Reset the unwrapping of counters, so that the table can be read again from its start."""
        if self._counter.period:
            self._unwrapper = Unwrapper(self._counter.period, list(self._network.by_id))
            period_ns = round(self._counter.period * self._counter.unit_ns)
            # A logger's time is too coarse to count shorter periods. It then dates the transmissions by itself.
            self._timeline = Timeline(period_ns) if period_ns > NANOSECONDS else None

    def name_in(self, line: int, cells: list[str]) -> str | None:
        """Return the name of a row's transmission, or None if the row should be skipped. Pad short rows in place.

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
            self.report.announce("rows without a name", f"{row.where}: the column `{self.columns.name}` is empty")
        return row.cells.get(self.columns.name) if row else None

    def filled(self, cells: list[str]) -> list[str]:
        """Pad a short row in place with empty cells, and return it."""
        cells += [""] * (self._width - len(cells))
        return cells

    def learn(self, rows: Sequence[Row]) -> None:
        """Detect the timestamps' number base and magnitude from sample rows. Call this before grouping."""
        self.columns.judge_base(rows)
        self.grouping.learn(rows)

    def survey(self, transmissions: Iterable[Sequence[Row]]) -> None:
        """Update the estimate of the timestamps' resolution with more transmissions, and log any change.

        Raises:
            CaptureError: as `resolution_of`.
        """
        sample = self._sample
        for rows in islice(transmissions, SURVEYED - len(sample)):
            try:
                receptions, stamps = self._receptions(rows, Remarks())
            except CaptureError:  # Reported when this transmission is read.
                continue
            sample.append({reception["id"]: stamp for reception, stamp in zip(receptions, stamps, strict=True)})
        if len(sample) <= 2 * self._surveyed:  # Re-estimate only when the sample has doubled.
            return
        self._surveyed = len(sample)
        previous_note = self.resolution.note
        self.resolution = resolution_of(sample, self._counter, self._network.by_id, self._where)
        if self.resolution.note not in {None, previous_note}:
            logger.warning("%s: %s", self._where, self.resolution.note)

    def transmission(self, rows: Sequence[Row]) -> Transmission:
        """Build a transmission from its rows. If the counters wrap, call this in chronological order."""
        line, first = rows[0]
        name, source = printable(first[self._name_at].strip()), self.columns.source(rows)
        remarks = Remarks()
        ignored = remarks.ignored
        try:
            receptions, stamps = self._receptions(rows, remarks)
            self._set_stamps(receptions, stamps)
            transmitter, place = self.columns.described(rows)
            fields: dict[str, Any] = {"transmitter": transmitter, "center_frequency": self._given.center_frequency}
            if source and len(source) <= MAX_SESSION_ID:  # Followers know a source by its session.
                fields["session_id"] = source
            job = self._network.prepared(job_of(receptions, ignored, self.columns.where(line), fields), ignored)
        except CaptureError as error:
            return Transmission(name, error, source=source)
        time_ns = self._time_ns(rows, job) if "time" in self.columns.at else None
        if time_ns is not None and is_date(time_ns):
            job, time_ns = job.model_copy(update={"capture_time": format_datetime_ns(time_ns)}), None
        if WarningCode.STAMP_UNIT in (self.resolution.doubts or {}):
            job = covering_network(job)
        transmission = Transmission(name, job, place, tuple(ignored), source, self._network.frame)
        transmission.middle, transmission.doubts = self._network.middle, self.resolution.doubts
        if remarks.doubts:
            transmission.doubts = {**(transmission.doubts or {}), **remarks.doubts}
        for reason in remarks.unused_pairs:
            self.report.add("pairs", reason)
        transmission.time_s = None if time_ns is None else time_ns / NANOSECONDS
        return transmission

    def _time_ns(self, rows: Sequence[Row], job: Arrivals) -> int | None:
        """Return a transmission's time from the `time` column, or None if the arrival timestamps already give it."""
        logged_ns = (time_ns for time_ns in map(self.columns.time_ns, rows) if time_ns is not None)
        if self._timeline is None:
            return next(logged_ns, None) if self.grouping.stamps_start_anew else None
        was_contradicted = self._timeline.is_contradicted
        time_ns = self._timeline.time_ns(stamp_ns(job), next(logged_ns, None))
        if self._timeline.is_contradicted and not was_contradicted:
            where = self.columns.where(rows[0][0])
            logger.warning(
                "%s: the column `time` is ignored, because a comparison with the timestamps shows that it is not in "
                "seconds",
                where,
            )
        return time_ns

    def _receptions(self, rows: Sequence[Row], remarks: Remarks) -> tuple[list[Reception], list[Exact]]:
        """Parse rows into parallel lists of receptions and raw timestamps.

        Rows without a timestamp or a known receiver are recorded in `remarks`.
        """
        if len(rows) > self.most_rows:
            raise CaptureError(
                f"{self.columns.where(rows[0][0])}: its transmission has more than {self.most_rows} rows"
            )
        receptions, stamps = [], []
        by_id, stamp_in, at = self._network.by_id, self.columns.stamp_in, self._receiver_at
        parsed_rows = []
        for row in rows:
            try:
                parsed_rows.append((row, row[1][at].strip(), stamp_in(row[1])))
            except ValueError as error:
                raise CaptureError(f"{self.columns.where(row[0])}: {error}") from None
        sigmas_ns: dict[str, float] = {}
        if self.columns.has_pairs:
            parsed_rows, sigmas_ns = self._pairs.stamps(parsed_rows, remarks)
        for row, name, stamp in parsed_rows:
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
        empty = []
        if not name:
            empty.append("receiver")
        if stamp is None:
            empty.append(self._counter.column)
        why = f"no {' and no '.join(empty)}" if empty else f"the receiver {name!r} is not in the receiver table"
        return IgnoredReceiver(id=name, reason=f"{self.columns.where(line)}: {why}")

    def _set_stamps(self, receptions: Sequence[Reception], stamps: Sequence[Exact]) -> None:
        """Store each reception's timestamp in nanoseconds, and add the rounding error to its sigma."""
        unit_ns, rounding_ns = self._counter.unit_ns, self.resolution.sigma_ns
        unwrapped = self._unwrapper.unwrap([entry["id"] for entry in receptions], stamps) if self._unwrapper else stamps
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

"""Convert rows of pairwise time differences (TDOAs) to per-receiver timestamps, and report unused rows."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.timestamps.columns import Columns, Row
from heimdall.inputs.timestamps.counters import Exact
from heimdall.inputs.timestamps.network import Network
from heimdall.inputs.timestamps.pairs import Fitted, Pair, fit_pairs
from heimdall.inputs.timestamps.receptions import MOST_ROWS
from heimdall.inputs.timestamps.resolution import duration
from heimdall.wire.job import MAX_SIGMA_NS
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import printable
from heimdall.wire.warnings import WarningCode, Warnings

MOST_PAIRS: Final = 64 * 64
"""Maximum number of rows per transmission: the full matrix of pairs for the largest allowed number of receivers."""
Stamped = tuple[Row, str, Exact | None]
"""A parsed row: the row itself, its receiver's name, and its timestamp or time difference."""


@dataclass(slots=True)
class Remarks:
    """The problems found while reading the rows of one transmission.

    Attributes:
        ignored: the receivers that were excluded.
        unused_pairs: a message for each skipped pair whose two receivers are still used.
        doubts: the warning messages, keyed by warning code.
    """

    ignored: list[IgnoredReceiver] = field(default_factory=list)
    unused_pairs: list[str] = field(default_factory=list)
    doubts: Warnings = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PairReader:
    """Converts pairwise time differences, in units of `unit_ns` nanoseconds, to per-receiver timestamps."""

    columns: Columns
    network: Network
    unit_ns: float

    def stamps(self, differences: Sequence[Stamped], remarks: Remarks) -> tuple[list[Stamped], dict[str, float]]:
        """Fit one timestamp per receiver to the differences, and return the timestamps and their sigmas.

        Each timestamp comes with the first row that names its receiver. The sigmas are in nanoseconds, and may be
        absent.

        Raises:
            CaptureError: a sigma is not valid, or the receivers are too many.
        """
        pairs, empty, rows = [], [], dict[str, Row]()
        for row, written, difference in differences:
            name, other = self._id(written), self._id(row[1][self.columns.at["other_receiver"]].strip())
            rows = {name: row, other: row} | rows
            if len(rows) > MOST_ROWS:
                raise CaptureError(f"{self.columns.where(row[0])}: its transmission has over {MOST_ROWS} receivers")
            if difference is not None and name and other:
                pairs.append(self._pair(row, name, other, difference))
            else:
                empty.append((row[0], {name, other}))
        fitted = fit_pairs(pairs)
        unlinked = [name for name in rows if name not in fitted.stamps]
        for name in unlinked:
            where, shown = self.columns.where(rows[name][0]), printable(name[:64])
            reason = f"{where}: no time difference connects {shown!r} to the other receivers"
            remarks.ignored.append(IgnoredReceiver(id=shown, reason=reason))
        remarks.unused_pairs += [
            f"{self.columns.where(line)}: no {self.columns.stamp}"
            for line, names in empty
            if names <= fitted.stamps.keys()
        ]
        self._note_disagreement(fitted, remarks)
        sigmas_ns = {name: min(sigma * self.unit_ns, MAX_SIGMA_NS) for name, sigma in fitted.sigmas.items()}
        return [(rows[name], name, stamp) for name, stamp in fitted.stamps.items()], sigmas_ns

    def _id(self, name: str) -> str:
        listed = self.network.find(name)
        return str(listed["id"]) if listed else name

    def _pair(self, row: Row, name: str, other: str, difference: Exact) -> Pair:
        sigma_ns = 0.0
        if "arrival_sigma_ns" in self.columns.at:
            sigma_ns = self.columns.numbers(row, ["arrival_sigma_ns"]).get("arrival_sigma_ns", 0.0)
        if sigma_ns < 0:
            raise CaptureError(f"{self.columns.where(row[0])}: arrival_sigma_ns must not be negative")
        sigma_ns = min(sigma_ns, MAX_SIGMA_NS)
        clock_sigmas_ns = (self.network.by_id.get(receiver, {}).get("time_sigma_ns", 0.0) for receiver in (name, other))
        return Pair(
            name,
            other,
            difference,
            row[0],
            sigma_ns / self.unit_ns,
            math.hypot(sigma_ns, *clock_sigmas_ns) / self.unit_ns,
        )

    def _note_disagreement(self, fitted: Fitted, remarks: Remarks) -> None:
        outliers = [
            f"{self.columns.where(pair.line)}: this time difference deviates by {self._duration(error)} from what the "
            "other pairs imply"
            for pair, error in fitted.outliers.items()
        ]
        remarks.unused_pairs += outliers
        if fitted.disputed:
            pair, error = max(fitted.disputed.items(), key=lambda item: abs(item[1]))
            remarks.doubts[WarningCode.PAIRS_DISAGREE] = (
                f"{self.columns.where(pair.line)}: the time differences around a closed loop of receivers add up to "
                f"{self._duration(error)} instead of 0, so the ellipse is widened: check their signs and sigmas"
            )
        elif outliers:
            more = f", as were {len(outliers) - 1} more" if len(outliers) > 1 else ""
            remarks.doubts[WarningCode.PAIRS_DISAGREE] = f"{outliers[0]}, and was left out{more}"

    def _duration(self, error: float) -> str:
        return duration(abs(error) * self.unit_ns)

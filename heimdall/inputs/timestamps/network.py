"""Look up the receivers that a table of arrivals refers to, and apply their clock calibration."""

import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.calibration.clocks import Calibration
from heimdall.inputs.calibration.lapses import calibrated_arrivals
from heimdall.inputs.job.transmission import LocalArrivals
from heimdall.inputs.receivers.listed import clock_of, frame_of, names_of
from heimdall.inputs.text.tables import with_plain_spaces
from heimdall.inputs.timestamps.receptions import Reception
from heimdall.numerics.geo.sites import centroid
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver

_WHOLE_NUMBER: Final = re.compile(r"^0*(\d+)(?:[.,]0+)?$")


class Network:
    """The known receivers, indexed by id and alias.

    Args:
        time_sigma_ns: the clock standard deviation of receivers that specify none.
        where: the name of the arrivals file, for messages.

    Raises:
        CaptureError: a receiver is listed twice.
    """

    def __init__(self, receivers: Sequence[Receiver], time_sigma_ns: float | None, where: str) -> None:
        id_counts = Counter(receiver.id for receiver in set(receivers))
        if twice := [name for name, count in id_counts.items() if count > 1]:
            raise CaptureError(f"{where}: the receiver {twice[0]!r} is listed twice, with different values")
        self.frame = frame_of(receivers)
        self.middle = (
            Point(coordinates=centroid([receiver.geolocation for receiver in receivers])[::-1]) if receivers else None
        )
        self._calibration = Calibration(
            {name: clock for receiver in receivers if (clock := clock_of(receiver)) for name in names_of(receiver)}
        )
        self.by_id: dict[str, Reception] = {
            receiver.id: _fields(receiver.with_time_sigma(time_sigma_ns)) for receiver in receivers
        }
        """Maps each receiver id to the fields that are copied into all of that receiver's arrivals."""
        spellings = {(plain_name(name), receiver.id) for receiver in receivers for name in names_of(receiver)}
        counts = Counter(name for name, _ in spellings)
        self._by_spelling = {name: self.by_id[receiver_id] for name, receiver_id in spellings if counts[name] == 1}

    def find(self, name: str) -> Reception | None:
        """Return the fields of the receiver with this id or alias, or None if it is unknown or ambiguous."""
        return self.by_id.get(name) or self._by_spelling.get(plain_name(name))

    def true_ns(self, listed: Reception, stamp_ns: float) -> float:
        """Return a receiver's timestamp, corrected for the known errors of its clock."""
        clock = self._calibration.clocks.get(listed["id"])
        return float(stamp_ns - listed.get("time_error_ns", 0.0) - (clock.error_ns(stamp_ns) if clock else 0.0))

    def prepared(self, job: Arrivals, ignored: list[IgnoredReceiver]) -> Arrivals:
        """Apply the receivers' clock calibration to a job, and attach their local coordinate frame.

        Receivers whose calibration is not valid at the job's time are removed, and appended to `ignored`.

        Raises:
            CaptureError: too few receivers would remain.
        """
        try:
            job = self._calibration.correct(job)
        except CaptureError:
            job, lapsed = calibrated_arrivals(job, self._calibration.clocks)
            job = self._calibration.correct(job)
            ignored += lapsed
        return job if self.frame is None else LocalArrivals.model_construct(**vars(job), frame=self.frame)


def _fields(receiver: Receiver) -> Reception:
    return {name: value for name in Receiver.model_fields if (value := getattr(receiver, name)) is not None}


def plain_name(name: str) -> str:
    """Normalise a name for matching, ignoring case, full-width letters, a final full stop and redundant zeros."""
    return _WHOLE_NUMBER.sub(r"\1", unicodedata.normalize("NFKC", with_plain_spaces(name)).casefold().removesuffix("."))

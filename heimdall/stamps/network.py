"""The receivers that stamps may name."""

import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from typing import Final

from heimdall.calibration.clocks import Calibration
from heimdall.calibration.lapses import calibrated_arrivals
from heimdall.errors import CaptureError
from heimdall.geo.sites import centroid
from heimdall.receivers.listed import clock_of, frame_of, names_of
from heimdall.stamps.receptions import Reception
from heimdall.transmission import LocalArrivals
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver

_WHOLE_NUMBER: Final = re.compile(r"^0*(\d+)(?:[.,]0+)?$")


class Network:
    """The receivers of a table, by all their names.

    Args:
        time_sigma_ns: standard deviation of the clocks of those that state none.
        where: the stamps' file, for messages.

    Raises:
        CaptureError: a receiver is listed twice.
    """

    def __init__(self, receivers: Sequence[Receiver], time_sigma_ns: float | None, where: str) -> None:
        if twice := [name for name, count in Counter(one.id for one in set(receivers)).items() if count > 1]:
            raise CaptureError(f"{where}: the receiver {twice[0]!r} is listed twice, with different values")
        self.frame = frame_of(receivers)
        self.middle = Point(coordinates=centroid([one.geolocation for one in receivers])[::-1]) if receivers else None
        self._calibration = Calibration(
            {name: clock for one in receivers if (clock := clock_of(one)) for name in names_of(one)}
        )
        self.by_id: dict[str, Reception] = {one.id: _fields(one.with_time_sigma(time_sigma_ns)) for one in receivers}
        """The fields that each receiver's arrivals share."""
        spellings = {(plain_name(name), one.id) for one in receivers for name in names_of(one)}
        counts = Counter(name for name, _ in spellings)
        self._by_spelling = {name: self.by_id[own] for name, own in spellings if counts[name] == 1}

    def find(self, name: str) -> Reception | None:
        """The fields of the receiver that has this name; None if none has, or several."""
        return self.by_id.get(name) or self._by_spelling.get(plain_name(name))

    def true_ns(self, listed: Reception, stamp_ns: float) -> float:
        """A receiver's stamp without the errors that are known of its clock."""
        clock = self._calibration.clocks.get(listed["id"])
        return float(stamp_ns - listed.get("time_error_ns", 0.0) - (clock.error_ns(stamp_ns) if clock else 0.0))

    def prepared(self, job: Arrivals, ignored: list[IgnoredReceiver]) -> Arrivals:
        """The job with the receivers' calibrated clocks applied, and with their frame.

        Receivers whose calibration does not hold at its time are moved to `ignored`.

        Raises:
            CaptureError: too few would remain.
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
    """A name without what typing and spreadsheets change: capitals, wide letters, a full stop, a number's zeros."""
    return _WHOLE_NUMBER.sub(r"\1", unicodedata.normalize("NFKC", name).casefold().removesuffix("."))

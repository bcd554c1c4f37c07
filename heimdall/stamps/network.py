"""The receivers that stamps may name."""

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

import numpy as np

from heimdall.errors import CaptureError
from heimdall.files.receivers import frame_of, names_of
from heimdall.geo.paths import SPEED_IN_AIR_M_S, earth_centred_m
from heimdall.stamps.transmission import Reception
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

_WHOLE_NUMBER: Final = re.compile(r"^0*(\d+)(?:[.,]0+)?$")


class Network:
    """The receivers of a table, by all their names.

    Args:
        receivers: as listed.
        time_sigma_ns: standard deviation of the clocks of those that state none.
        where: the stamps' file, for messages.

    Raises:
        CaptureError: a receiver is listed twice.
    """

    def __init__(self, receivers: Sequence[Receiver], time_sigma_ns: float | None, where: str) -> None:
        if twice := [name for name, count in Counter(one.id for one in set(receivers)).items() if count > 1]:
            raise CaptureError(f"{where}: the receiver {twice[0]!r} is listed twice, with different values")
        self.frame = frame_of(receivers)
        self.by_id: dict[str, Reception] = {one.id: _fields(one.with_time_sigma(time_sigma_ns)) for one in receivers}
        """The fields that each receiver's arrivals share."""
        spellings = {(_plain(name), one.id) for one in receivers for name in names_of(one)}
        counts = Counter(name for name, _ in spellings)
        self._by_spelling = {name: self.by_id[own] for name, own in spellings if counts[name] == 1}
        places = {one.id: one.geolocation for one in receivers}
        self._positions_m = {
            name: earth_centred_m(place.latitude, place.longitude, place.altitude_m) for name, place in places.items()
        }

    def find(self, name: str) -> Reception | None:
        """The fields of the receiver that has this name; None if none has, or several."""
        return self.by_id.get(name) or self._by_spelling.get(_plain(name))

    def crossing_ns(self, ids: Iterable[str]) -> float:
        """About the time that a signal takes across these receivers: along the diagonal of the box around them."""
        positions_m = [self._positions_m[name] for name in ids]
        return float(np.linalg.norm(np.ptp(positions_m, axis=0))) / SPEED_IN_AIR_M_S * NANOSECONDS


def _fields(receiver: Receiver) -> Reception:
    return {name: value for name in Receiver.model_fields if (value := getattr(receiver, name)) is not None}


def _plain(name: str) -> str:
    """A name without what typing and spreadsheets change: capitals, wide letters, a full stop, a number's zeros."""
    return _WHOLE_NUMBER.sub(r"\1", unicodedata.normalize("NFKC", name).casefold().removesuffix("."))

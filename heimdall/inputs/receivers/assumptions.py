"""What was assumed while an input was read, kept with the input until it is known whether that matters.

An assumption gives a warning only if it can move the fix beyond its ellipse. Whatever must widen that ellipse
goes into the job instead. See "Assumptions" in docs/methods.md.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from heimdall.inputs.receivers.listed import frame_of
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS
from heimdall.numerics.geo.wgs84 import flat_distance_m
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.warnings import WarningCode

_GNSS_ERROR_M: Final = 20.0
"""Distance by which a receiver's own GNSS position may differ from a surveyed one, although it has not moved."""


@dataclass(frozen=True, slots=True)
class Assumptions:
    """The assumptions behind one input. Receivers are given by their ids.

    Attributes:
        overridden_m: the distance between a receiver's position in the table, which is used, and in its own data.
        suspects: warnings that apply only if the receivers turn out to disagree.
    """

    overridden_m: Mapping[str, float] = field(default_factory=dict, hash=False)
    suspects: Mapping[WarningCode, str] = field(default_factory=dict, hash=False)

    def __bool__(self) -> bool:
        return bool(self.overridden_m or self.suspects)

    def about_positions(self, range_sigma_m: float) -> Iterator[tuple[WarningCode, str]]:
        """Yield a (code, message) warning if the table moves a receiver by clearly more than a range's sigma."""
        far = [
            f"{name} by {apart_m:,.0f} m"
            for name, apart_m in self.overridden_m.items()
            if apart_m > HARMFUL_SIGMAS * range_sigma_m
        ]
        if far:
            yield (
                WarningCode.POSITION_OVERRIDDEN,
                (
                    "the position in the receiver table differs from the one that the receiver reports "
                    f"({', '.join(far)}). The table was used: correct it if the receiver has moved"
                ),
            )


def overridden_m(pairs: Iterable[tuple[Receiver, Point]]) -> dict[str, float]:
    """Return the horizontal distance of each receiver from the position that it reports, unless that is noise.

    Altitudes are not compared, because receivers state them above different surfaces.
    """
    distances_m = {}
    for listed, own in pairs:
        used = listed.geolocation
        if frame_of([listed]) is None:
            distances_m[listed.id] = flat_distance_m(used.latitude, used.longitude, own.latitude, own.longitude)
    return {name: apart_m for name, apart_m in distances_m.items() if apart_m > _GNSS_ERROR_M}

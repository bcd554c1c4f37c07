"""Notice receivers' positions and start times that look rounded, and decide whether that matters to a fix.

A round value may be exact, as on a grid, so it does not widen the ellipse. It gives a warning that a fix can refute.
"""

import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

import numpy as np

from heimdall.geo.local_frame import is_local
from heimdall.geo.paths import METRES_PER_NS
from heimdall.geo.receiver_geometry import HARMFUL_SIGMAS
from heimdall.geo.sites import UNAMBIGUOUS_RECEIVERS
from heimdall.geo.wgs84 import degree_lengths_m
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.text import abridged
from heimdall.wire.time import NANOSECONDS

STEPS_PER_SIGMA: Final = math.sqrt(12)
"""Ratio of a quantisation step to the standard deviation of its uniformly distributed error."""
_DECIMALS: Final = (1, 2, 3, 4)
"""Numbers of decimals that count as rounding. Five decimals of a degree are a metre, and as good as a survey."""
_WRITTEN_DEGREES: Final = 5e-8
"""Error of a coordinate that was written with seven decimals."""
_SEXAGESIMAL_STEPS: Final = (1 / 60, 1 / 3600)
_CONVERTED_DEGREES: Final = 5e-7
"""Whole minutes and seconds of arc count as rounding too, if they were converted to six decimals or more.

A precise position is that close to whole seconds in one case of 77,000.
"""
_START_STEPS_NS: Final = (100_000, 10_000, 1000)
"""Steps to which start times may be rounded. A precise one is a multiple of the finest in one case of 1,000."""
_PASSING_SIGMAS: Final = 2.6
"""Residual up to which a fix with one spare receiver passes the consistency test."""
_UNNOTICED: Final = 0.25
"""Largest probability that rounding passes the consistency test, for a pass to count as its refutation."""
_WORDS: Final = {
    "position_rounded": (
        "the coordinates of {names} look rounded. If they are, that causes range errors of about "
        "{sigma_m:,.0f} m, which the ellipse does not include: give five decimals or more"
    ),
    "start_rounded": (
        "the start times of {names} look rounded to a microsecond or more. If they are, that causes range errors of "
        "about {sigma_m:,.0f} m, which the ellipse does not include: give them to the nanosecond"
    ),
}


@dataclass(frozen=True, slots=True)
class Rounded:
    """One quantity that looks rounded.

    Attributes:
        code: the code of its warning.
        sigmas_m: the standard deviation of the range error that the rounding would cause, by receiver id.
    """

    code: str
    sigmas_m: Mapping[str, float] = field(hash=False)

    def warning(self, heard: Collection[str], sigma_m: float, *, is_inconsistent: bool) -> str | None:
        """Return a warning if the rounding can have moved a fix beyond its ellipse.

        Args:
            heard: the receivers of the fix.
            sigma_m: the standard deviation of a range, according to the ellipse.
        """
        names = [name for name in heard if name in self.sigmas_m]
        if not names:
            return None
        rounding_m = max(self.sigmas_m[name] for name in names)
        if not is_inconsistent:
            passes = min(_PASSING_SIGMAS * sigma_m / rounding_m, 1.0) ** (len(heard) - UNAMBIGUOUS_RECEIVERS)
            if rounding_m <= HARMFUL_SIGMAS * sigma_m or passes < _UNNOTICED:
                return None
        return _WORDS[self.code].format(names=abridged(names), sigma_m=rounding_m)


def rounded_positions(receivers: Iterable[Receiver]) -> tuple[Rounded, ...]:
    """Return the rounding of geographic positions, if it can matter beside the receivers' clock sigmas."""
    return _harmful("position_rounded", [(receiver, position_step_m(receiver.geolocation)) for receiver in receivers])


def rounded_starts(starts_ns: Mapping[Receiver, int]) -> tuple[Rounded, ...]:
    """Return the rounding of recordings' start times to microseconds, if it can matter.

    Recordings that start at the same fraction of a second were triggered, and not rounded.
    """
    if len({start_ns % NANOSECONDS for start_ns in starts_ns.values()}) <= 1:
        return ()
    # Recorders of one network write the same number of decimals, so a coarser step of one of them is chance.
    steps_ns = {
        receiver: step_ns
        for receiver, start_ns in starts_ns.items()
        if (step_ns := next((step_ns for step_ns in _START_STEPS_NS if not start_ns % step_ns), 0))
    }
    step_m = min(steps_ns.values(), default=0) * METRES_PER_NS
    return _harmful("start_rounded", [(receiver, step_m) for receiver in steps_ns])


def _harmful(code: str, steps_m: Iterable[tuple[Receiver, float]]) -> tuple[Rounded, ...]:
    sigmas_m = {
        receiver.id: step_m / STEPS_PER_SIGMA
        for receiver, step_m in steps_m
        if step_m / STEPS_PER_SIGMA > HARMFUL_SIGMAS * (receiver.time_sigma_ns or 0.0) * METRES_PER_NS
    }
    return (Rounded(code, sigmas_m),) if sigmas_m else ()


@lru_cache(maxsize=4096)
def position_step_m(place: Point) -> float:
    """Return the step to which both coordinates may be rounded, or 0. Local metres are often round by design."""
    if is_local(place.latitude, place.longitude):
        return 0.0
    step_deg = max(_steps_deg(place.latitude) & _steps_deg(place.longitude), default=0.0)
    return step_deg and step_deg * math.hypot(*degree_lengths_m(place.latitude)) / math.sqrt(2)


def _steps_deg(degrees: float) -> set[float]:
    """Return the usual steps of which a coordinate is a multiple."""
    decimal = {10.0**-decimals for decimals in _DECIMALS if _is_rounded(degrees, decimals)}
    return decimal | {step for step in _SEXAGESIMAL_STEPS if abs(math.remainder(degrees, step)) <= _CONVERTED_DEGREES}


def _is_rounded(degrees: float, decimals: int) -> bool:
    """Return whether a coordinate has no more decimals, also if it has since been stored in single precision."""
    rounded = round(degrees, decimals)
    return degrees == rounded or math.isclose(degrees, np.float32(rounded), rel_tol=0, abs_tol=_WRITTEN_DEGREES)

"""Notice receivers' positions and start times that look rounded, and decide whether that matters to a fix.

A round value may be exact, as on a grid. So it widens the ellipse only if too few receivers agree to refute it.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.local_frame import is_local
from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.geo.wgs84 import degree_lengths_m
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.text import abridged
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.warnings import WarningCode

STEPS_PER_SIGMA: Final = math.sqrt(12)
"""Ratio of a quantisation step to the standard deviation of its uniformly distributed error."""
_MOST_DECIMALS: Final = 9
"""Number of decimals that are examined: nanoseconds, or a tenth of a millimetre."""
_DIVISORS: Final = np.sort([2.0**a * 3**b * 5**c for a in range(28) for b in range(4) for c in range(9)])
"""The numbers of parts into which a format may divide a degree or a second: decimal, sexagesimal, binary or mixed."""
COARSEST_DEG, _COARSEST_S = 0.1, 1e-3
"""The largest steps that are reported. A value that is rounder still is so by design."""
_MICROSECOND: Final = 1e-6
_BY_CHANCE: Final = 2e-3
"""Largest probability that precise values fit one of the steps that are tried."""
_HALF: Final = 0.501
"""Largest error of a written value, in units of its last digit. It has room for the errors of arithmetic."""
_SINGLE_TOLERANCE_DEG: Final = 5e-8
"""Error of a value in single precision that was then written with seven decimals."""
_FINEST_SIGMA_NS: Final = 1.0
"""Clock sigma of a receiver that states none. Nine decimals of a second, or five of a degree, do not matter then."""
_PASSING_SIGMAS: Final = 2.6
"""Residual up to which a fix with one spare receiver passes the consistency test."""
_UNNOTICED: Final = 0.25
"""Largest probability that rounding passes the consistency test, for a pass to count as its refutation."""
_WORDS: Final = {
    WarningCode.POSITION_ROUNDED: ("coordinates", "with more digits"),
    WarningCode.START_ROUNDED: ("start times", "to the nanosecond"),
}


@dataclass(frozen=True, slots=True)
class Rounded:
    """One quantity that looks rounded.

    Attributes:
        code: the code of its warning.
        sigmas_m: the standard deviation of the range error that the rounding would cause, by receiver id.
    """

    code: WarningCode
    sigmas_m: Mapping[str, float] = field(hash=False)

    def warning(
        self, heard: Collection[str], left_out: Collection[str], sigma_m: float, *, is_inconsistent: bool
    ) -> str | None:
        """Return a warning if the rounding can have moved a fix beyond its ellipse.

        Args:
            heard: the receivers that detect the signal.
            left_out: the receivers that the fix does not rest on.
            sigma_m: the standard deviation of a range, according to the ellipse.
        """
        blamed = set(left_out).intersection(heard)
        if blamed and blamed.isdisjoint(self.sigmas_m):  # Others are to blame, so the rest still test the rounding.
            heard, is_inconsistent = [name for name in heard if name not in blamed], False
        names = [name for name in heard if name in self.sigmas_m]
        if not names:
            return None
        rounding_m = max(self.sigmas_m[name] for name in names)
        if not is_inconsistent:
            passes = min(_PASSING_SIGMAS * sigma_m / rounding_m, 1.0) ** (len(heard) - FEWEST_RECEIVERS)
            if rounding_m <= HARMFUL_SIGMAS * sigma_m or passes < _UNNOTICED:
                return None
        values, precisely = _WORDS[self.code]
        return (
            f"the {values} of {abridged(names)} look rounded. If they are, that causes range errors of about "
            f"{in_metres(rounding_m)} m: give them {precisely}"
        )


def in_metres(length_m: float) -> str:
    """Format a length without its unit, with decimals only if it is below a metre."""
    return f"{length_m:,.0f}" if length_m >= 1 else f"{length_m:.1g}"


def rounded_positions(receivers: Sequence[Receiver]) -> Rounded | None:
    """Return the rounding of geographic positions, if it can matter beside the receivers' clock sigmas."""
    # This runs for every job, whose set of receivers may be new, although each of them is known.
    if not any(_is_harmful(each, _largest_step_m(*each.geolocation.coordinates[:2])) for each in receivers):
        return None
    steps_m = position_steps_m(frozenset(receiver.geolocation for receiver in receivers))
    return harmful_rounding(
        WarningCode.POSITION_ROUNDED, [(each, steps_m.get(each.geolocation, 0.0)) for each in receivers]
    )


@lru_cache(maxsize=4096)
def _largest_step_m(longitude: float, latitude: float) -> float:
    """Return the largest step that one position may be rounded to, whether or not chance explains that."""
    if is_local(latitude, longitude):
        return 0.0
    degrees = _as_typed(Point(coordinates=(longitude, latitude)))
    digits = [_last_digit(frozenset({value})) for value in degrees]
    fitting = _DIVISORS[_fit(degrees, _DIVISORS, min(*digits, COARSEST_DEG)) & (_DIVISORS * COARSEST_DEG >= 1)]
    return max(*digits, 1 / float(fitting[0])) * max(degree_lengths_m(latitude))


def start_steps_ns(starts_ns: Mapping[str, Collection[int]], rates_hz: Collection[float]) -> dict[str, float]:
    """Return the step to which each receiver's start times may be rounded, by receiver id.

    Args:
        starts_ns: the start times of all of each receiver's recordings.
        rates_hz: their sample rates.
    """
    fractions_s = {name: frozenset(ns % NANOSECONDS / NANOSECONDS for ns in own) for name, own in starts_ns.items()}
    every_s = frozenset().union(*fractions_s.values())
    last_digit_s = _last_digit(every_s)
    # Starts on ticks of the sample clock are exact. But if all whole microseconds are ticks, they prove nothing.
    ticks_s = [1 / rate for rate in rates_hz if _fit(every_s, rate, 1 / NANOSECONDS)]
    tick_s = max((each_s for each_s in ticks_s if last_digit_s < max(each_s, _MICROSECOND)), default=0.0)
    shared_s = tick_s or _step(every_s, last_digit_s, _COARSEST_S)
    if shared_s < _MICROSECOND and _is_tick_before_decimation(shared_s, rates_hz):
        tick_s = shared_s
    steps_s = {name: _step(own_s, shared_s, _COARSEST_S) for name, own_s in fractions_s.items()}
    return {name: NANOSECONDS * step_s for name, step_s in steps_s.items() if step_s > tick_s}


def rounded_starts_ns(starts_ns: Mapping[str, int], steps_ns: Mapping[str, float]) -> dict[str, float]:
    """Return the steps that apply to one job's start times, by receiver id.

    Recordings that start at the same fraction of a second were triggered, and not rounded.
    """
    if len({start_ns % NANOSECONDS for start_ns in starts_ns.values()}) <= 1:
        return {}
    return {name: steps_ns[name] for name in starts_ns if name in steps_ns}


def harmful_rounding(code: WarningCode, steps_m: Iterable[tuple[Receiver, float]]) -> Rounded | None:
    """Return the rounding of those receivers whose step can matter beside their clock's sigma, if there are any."""
    sigmas_m = {receiver.id: step_m / STEPS_PER_SIGMA for receiver, step_m in steps_m if _is_harmful(receiver, step_m)}
    return Rounded(code, sigmas_m) if sigmas_m else None


def _is_harmful(receiver: Receiver, step_m: float) -> bool:
    return step_m / STEPS_PER_SIGMA > HARMFUL_SIGMAS * (receiver.time_sigma_ns or _FINEST_SIGMA_NS) * METRES_PER_NS


@lru_cache(maxsize=1024)
def position_steps_m(places: frozenset[Point]) -> dict[Point, float]:
    """Return the step to which each position may be rounded. Local metres are often round by design, so they have none.

    The step may show in a position's own two coordinates, in all latitudes, in all longitudes, or only in all of these.
    """
    geographic = {place: _as_typed(place) for place in places if not is_local(place.latitude, place.longitude)}
    if not geographic:
        return {}
    columns = [frozenset(column) for column in zip(*geographic.values(), strict=True)]
    every_deg = columns[0] | columns[1]
    last_digit_deg = _last_digit(every_deg)
    shared_deg = _step(every_deg, last_digit_deg, COARSEST_DEG)
    # A format with significant digits gives each column its own number of decimals. It takes a network to show that.
    is_network = len(geographic) >= FEWEST_RECEIVERS
    columns_deg = [_step(each, _last_digit(each) if is_network else last_digit_deg, COARSEST_DEG) for each in columns]
    steps_m = {}
    for place, degrees in geographic.items():
        # Positions come from many sources. Both coordinates end in a zero only once in a hundred, so digits count.
        own_deg = _step(frozenset(degrees), max(shared_deg, _last_digit(frozenset(degrees))), COARSEST_DEG)
        lengths_m = zip(columns_deg, degree_lengths_m(place.latitude), strict=True)
        steps_m[place] = math.hypot(*(max(deg, own_deg) * m for deg, m in lengths_m)) / math.sqrt(2)
    return steps_m


@lru_cache(maxsize=4096)
def _step(values: frozenset[float], precision: float, coarsest: float) -> float:
    """Return the largest step of which all values are multiples, unless chance could explain that.

    A precise value fits a step with the probability digit / step. That falls with each further value, and rises with
    each further step that is tried.

    Args:
        precision: a step that these values are known to have, such as their last digit. It is the least one returned.
    """
    digit = min(_last_digit(values), coarsest)
    divisors = _DIVISORS[(_DIVISORS * coarsest >= 1) & (_DIVISORS * digit < 1)]
    chances = (divisors * max(digit, precision)) ** len(values) * np.arange(1, len(divisors) + 1)
    found = divisors[_fit(values, divisors, digit) & (chances <= _BY_CHANCE)]
    if len(found):
        return float(1 / found[0])
    # The values may have fewer digits only because they happen to end in zeros.
    return digit if (precision / digit) ** len(values) <= _BY_CHANCE else min(precision, coarsest)


def _fit(values: Collection[float], divisors: NDArray[Any] | float, digit: float) -> NDArray[np.bool_]:
    """Return for each divisor whether all values are multiples of its inverse, to within half of their last digit."""
    parts = np.multiply.outer(np.array(list(values)), divisors)
    return np.asarray((np.abs(parts - parts.round()) <= np.multiply(divisors, _HALF * digit)).all(axis=0))


def _is_tick_before_decimation(step_s: float, rates_hz: Collection[float]) -> bool:
    """Return whether a sample lasts a whole number of steps, which no number format explains."""
    steps = [1 / (rate * step_s) for rate in rates_hz]
    return any(math.isclose(each, round(each)) for each in steps) and not _is_last_place(step_s)


def _is_last_place(step: float) -> bool:
    """Return whether a step is the last place of a decimal or binary fraction."""
    return any(math.isclose(base ** round(math.log(step, base)), step) for base in (2, 10))


def _last_digit(values: frozenset[float]) -> float:
    """Return the value of the last decimal place that any of the values uses."""
    decimals = (len(f"{value:.{_MOST_DECIMALS}f}".rstrip("0").partition(".")[2]) for value in values)
    return 10.0 ** -max(decimals, default=0)


def _as_typed(place: Point) -> tuple[float, ...]:
    """Return the latitude and longitude, without the digits that storing them in single precision has added."""
    degrees = place.latitude, place.longitude
    if all(abs(value - float(np.float32(value))) <= _SINGLE_TOLERANCE_DEG for value in degrees):
        return tuple(float(str(np.float32(value))) for value in degrees)
    return degrees

"""Timestamps from the differences of pairs of receivers: against one of them, around a ring, or of all pairs. Pure.

Around any loop of pairs, the differences must add up to zero, whatever the clocks and the transmitter's place. So loops
are fitted by weighted least squares, and test the pairs. See docs/methods.md, "Pairs".
"""

import math
from collections.abc import Mapping, Sequence
from decimal import Decimal
from types import MappingProxyType
from typing import Final, NamedTuple, Self

import numpy as np

from heimdall.calibration.variances import Floats, own_variances
from heimdall.stamps.counters import Exact

_FINER_DIGITS: Final = 3
"""Decimals that a fitted timestamp has beyond those of the differences."""
_OUTLIER_SIGMAS: Final = 4.5
"""Noise exceeds this in 7 of a million pairs: in one of 500 transmissions with all pairs of 24 receivers."""
_MOST_OUTLIERS: Final = 32
"""Bounds the time, since each needs another fit."""
_ROUNDING: Final = 1e-6
"""Relative differences below this are those of the arithmetic."""


class Pair(NamedTuple):
    """By how much later one receiver heard a transmission than another. All figures are in the table's unit.

    Attributes:
        sigma: the standard deviation that the row states; 0 if it states none.
        tolerance: the same with the receivers' own sigmas, which cover multipath; 0 if nothing is stated.
    """

    receiver: str
    other: str
    difference: Exact
    line: int
    sigma: float
    tolerance: float


class Fitted(NamedTuple):
    """The timestamps that fit some pairs.

    Attributes:
        sigmas: the standard deviation that the pairs add to each timestamp; empty if they add none.
        outliers: the pairs that were left out, with how far each is from what the others imply.
        disputed: likewise the pairs that disagree without a known culprit. The sigmas cover that.
    """

    stamps: dict[str, Exact]
    sigmas: Mapping[str, float] = MappingProxyType({})
    outliers: Mapping[Pair, float] = MappingProxyType({})
    disputed: Mapping[Pair, float] = MappingProxyType({})


def fit_pairs(pairs: Sequence[Pair]) -> Fitted:
    """Fit the timestamps of the largest set of receivers that the pairs link."""
    stamps = _largest_linked(pairs)
    used = [pair for pair in pairs if pair.receiver in stamps]
    if not any(pair.sigma or _miss(pair, stamps) for pair in used):
        return Fitted(stamps)
    loops = len(used) - len(stamps) + 1
    fit, outliers = _Fit.of(used, stamps), dict[Pair, float]()
    # Half of the loops must remain to confirm the others.
    while len(outliers) < min(loops // 2, _MOST_OUTLIERS) and (index := fit.culprit()) is not None:
        outliers[used.pop(index)] = float(fit.errors[index])
        fit = _Fit.of(used, stamps)
    disputed = {
        used[index]: float(fit.errors[index]) for index in np.flatnonzero(fit.scores > _OUTLIER_SIGMAS).tolist()
    }
    variances = np.array([pair.sigma**2 + disputed.get(pair, 0.0) ** 2 for pair in used])
    sigmas = dict(zip(stamps, fit.sigmas(variances).tolist(), strict=True)) if variances.any() else {}
    if fit.shifts.any():
        decimals = _FINER_DIGITS - min(0, *(_last_digit(pair.difference) for pair in used))
        shifts = zip(stamps, fit.shifts.tolist(), strict=True)
        stamps = {name: stamps[name] + Decimal(f"{shift:.{decimals}f}") for name, shift in shifts}
    return Fitted(stamps, sigmas, outliers, disputed)


class _Fit(NamedTuple):
    """A weighted fit of P pairs to R receivers.

    Attributes:
        design: (P, R), +1 for each pair's receiver and -1 for its other one.
        gain: (R, P), which turns the pairs' misses into the `shifts` of the timestamps.
        errors: how far each pair is from what the others imply; 0 if it lies on no loop.
        scores: the same in standard deviations; 0 if these are unknown.
    """

    design: Floats
    gain: Floats
    shifts: Floats
    errors: Floats
    scores: Floats

    @classmethod
    def of(cls, pairs: Sequence[Pair], stamps: Mapping[str, Exact]) -> Self:
        unit = dict(zip(stamps, np.eye(len(stamps)), strict=True))
        design = np.array([unit[pair.receiver] - unit[pair.other] for pair in pairs])
        misses = np.array([_miss(pair, stamps) for pair in pairs], np.float64)
        widest = max(pair.tolerance for pair in pairs)
        # Rounding to the last digit is a uniform error, whose variance is 1/12 of the squared step.
        rounding = 10.0 ** min(_last_digit(pair.difference) for pair in pairs) / math.sqrt(12)
        tolerances = np.hypot([pair.tolerance or widest for pair in pairs], rounding)
        # Only differences count, so the first timestamp stays as it is.
        gain = np.zeros(design.T.shape)
        gain[1:] = np.linalg.pinv(design[:, 1:] / tolerances[:, None]) / tolerances
        shifts = gain @ misses
        # This share of a pair's error shows in its residual. The fit absorbs the rest.
        redundancy = np.maximum(1 - np.vecdot(design, gain.T), _ROUNDING)
        errors = np.where(redundancy > _ROUNDING, (misses - design @ shifts) / redundancy, 0.0)
        scores = np.abs(errors) * np.sqrt(redundancy) / tolerances if widest else np.zeros(len(pairs))
        return cls(design, gain, shifts, errors, scores)

    def culprit(self) -> int | None:
        """The worst pair, if it is an outlier. Pairs that lie on the very same loops tie, and none is named."""
        second, worst = np.sort(self.scores)[-2:]
        return int(self.scores.argmax()) if worst > max(_OUTLIER_SIGMAS, second * (1 + _ROUNDING)) else None

    def sigmas(self, variances: Floats) -> Floats:
        """Independent sigmas of the timestamps, for pairs with these variances.

        A receiver's noise is the same in all its pairs, so many pairs leave it at least half the variance of its best.
        """
        scale = variances.max()
        propagated = scale * own_variances(self.gain * (variances / scale) @ self.gain.T)
        best = np.where(self.design != 0, variances[:, None], scale).min(axis=0)
        return np.asarray(np.sqrt(np.maximum(propagated, best / 2)))


def _miss(pair: Pair, stamps: Mapping[str, Exact]) -> Exact:
    return pair.difference - stamps[pair.receiver] + stamps[pair.other]


def _last_digit(number: Exact) -> int:
    return int(Decimal(number).as_tuple().exponent)


def _largest_linked(pairs: Sequence[Pair]) -> dict[str, Exact]:
    stamps: dict[str, Exact] = {}
    while len(pairs) >= max(len(stamps), 1):
        linked = _linked(pairs)
        stamps, pairs = max(stamps, linked, key=len), [pair for pair in pairs if pair.receiver not in linked]
    return stamps


def _linked(pairs: Sequence[Pair]) -> dict[str, Exact]:
    """The timestamps of all receivers that a chain links to the first pair, exactly."""
    stamps: dict[str, Exact] = {pairs[0].other: 0}
    count = 0
    while count < len(stamps):
        count = len(stamps)
        for pair in pairs:
            if pair.other in stamps:
                stamps.setdefault(pair.receiver, stamps[pair.other] + pair.difference)
            elif pair.receiver in stamps:
                stamps[pair.other] = stamps[pair.receiver] - pair.difference
    return stamps

"""Fit per-receiver timestamps to pairwise time differences (TDOAs).

The pairs may share one reference receiver, form a ring, or cover all combinations. Around any loop of pairs, the
differences must sum to zero, regardless of the clocks and the transmitter's position. Redundant pairs are therefore
fitted by weighted least squares and tested for outliers.
"""

from collections.abc import Mapping, Sequence
from decimal import Decimal
from types import MappingProxyType
from typing import Final, NamedTuple, Self

import numpy as np

from heimdall.inputs.calibration.variances import Floats, own_variances
from heimdall.inputs.timestamps.counters import Exact
from heimdall.numerics.geo.rounding import STEPS_PER_SIGMA

_FINER_DIGITS: Final = 3
"""Number of extra decimal places that fitted timestamps keep, beyond those of the input differences."""
_OUTLIER_SIGMAS: Final = 4.5
"""Outlier threshold for the time difference of a receiver pair, in standard deviations.

Noise exceeds it in 7 of a million pairs. With all 276 pairs of 24 receivers, that affects one transmission in 500.
"""
_MOST_OUTLIERS: Final = 32
"""Maximum number of outliers to remove. This bounds the run time, since each removal needs another fit."""
_ROUNDING: Final = 1e-6
"""Relative tolerance below which a difference is treated as floating-point error."""


class Pair(NamedTuple):
    """The time of arrival at `receiver` minus the time of arrival at `other`. All values are in the table's unit.

    Attributes:
        sigma: the standard deviation given in the row, or 0.
        tolerance: `sigma` combined with both receivers' timing sigmas, which cover multipath. It is 0 if all are
            unknown.
    """

    receiver: str
    other: str
    difference: Exact
    line: int
    sigma: float
    tolerance: float


class Fitted(NamedTuple):
    """Per-receiver timestamps that were fitted to pairwise time differences.

    Attributes:
        sigmas: the uncertainty that the pairs contribute to each timestamp. Empty if they contribute none.
        outliers: the excluded pairs, each with its deviation from the value that the other pairs imply.
        disputed: inconsistent pairs among which the faulty one cannot be identified, with their deviations. `sigmas` is
            widened to cover them.
    """

    stamps: dict[str, Exact]
    sigmas: Mapping[str, float] = MappingProxyType({})
    outliers: Mapping[Pair, float] = MappingProxyType({})
    disputed: Mapping[Pair, float] = MappingProxyType({})


def fit_pairs(pairs: Sequence[Pair]) -> Fitted:
    """Fit timestamps for the largest set of receivers that are connected by pairs."""
    stamps = _largest_linked(pairs)
    used = [pair for pair in pairs if pair.receiver in stamps]
    if not any(pair.sigma or _miss(pair, stamps) for pair in used):
        return Fitted(stamps)
    loops = len(used) - len(stamps) + 1
    fit, outliers = _Fit.of(used, stamps), dict[Pair, float]()
    # Half of the loops must remain to confirm the others.
    while len(outliers) < min(loops // 2, _MOST_OUTLIERS):
        index = fit.culprit()
        if index is None:
            break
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
    """A weighted least-squares fit of R receiver timestamps to P pairwise differences.

    Attributes:
        design: shape (P, R), with +1 for each pair's first receiver and -1 for its second.
        gain: shape (R, P). It maps the pairs' initial residuals to the `shifts` of the timestamps.
        errors: each pair's deviation from the value that the other pairs imply, or 0 if it is in no loop.
        scores: the absolute `errors` in standard deviations, or 0 if those are unknown.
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
        rounding = 10.0 ** min(_last_digit(pair.difference) for pair in pairs) / STEPS_PER_SIGMA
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
        """Return the index of the worst receiver pair if it is an outlier, otherwise None.

        An error shows when the time differences around a loop of pairs do not sum to zero. If two pairs belong to
        exactly the same loops, either could be the cause, so neither is returned.
        """
        second, worst = np.sort(self.scores)[-2:]
        return int(self.scores.argmax()) if worst > max(_OUTLIER_SIGMAS, second * (1 + _ROUNDING)) else None

    def sigmas(self, variances: Floats) -> Floats:
        """Return a standard deviation for each fitted timestamp, derived from the variances of the pairwise TDOAs.

        The timestamps are treated as independent. A receiver's noise is common to all its pairs, so it does not average
        out. Each timestamp therefore gets at least half the variance of that receiver's most precise pair.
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
    """Compute exact timestamps for all receivers connected to the first pair, by summing the differences."""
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

"""Diagnose from a sample of fixes whether their residuals match the specified sigma, and if not, how they differ."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Final

import numpy as np

from heimdall.inputs.timestamps.diagnosis.residuals import (
    FEWEST_DEGREES,
    Misfit,
    Residuals,
    are_consistent,
    sigma_ratio,
)
from heimdall.inputs.timestamps.diagnosis.steady import SteadyResidual, steady_residuals
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.job import Arrivals

MISLEADING: Final = 3.0
"""Ratio of the measured to the specified timing sigma above which all fixes are flagged.

The model then leaves out good receivers, so the positions suffer too, and not only the ellipses. At lower ratios, the
`inconsistent` flag is left to single out the fixes with bad timestamps.
"""
_SOUND_MISFIT: Final = 1.5
"""Mean χ² per degree of freedom of the consistent fixes, below which they are sound, and not just lucky.

Sound fixes give about 1. Those that pass by luck are spread over the whole range of the test, and give about 2.2.
"""
_ALL_OF_FIRST: Final = 60
"""Number of transmissions at the start of the input that are all used to estimate the timing noise.

Later transmissions are sampled more and more sparsely. Of 10,000 transmissions, about 350 are used, which determines
the timing sigma to about 5 %.
"""
_FEWEST_TRANSMISSIONS: Final = 5
"""Minimum number of transmissions for an estimate. Fewer would not be representative of the network."""
_CULPRIT_SHARE: Final = 0.8
"""Fraction of the rejected timestamps' summed residuals that must come from one receiver for it to count as faulty.

If the cause were an underestimated timing sigma, the rejections would be spread over all receivers.
"""
_STANDARD_ERRORS: Final = 4.0
"""Number of standard errors by which the measured and specified timing sigmas must differ to cause a warning.

The threshold is high because the test is repeated after every batch of fixes, and each repeat risks a false alarm.
"""
_TOO_SMALL: Final = 1.3
"""Ratio of the measured to the specified timing sigma above which a warning is given.

At this ratio, a 95 % ellipse contains the true position in only 83 % of cases.
"""
_TOO_LARGE: Final = 2.0
"""Ratio of the specified to the measured timing sigma above which a warning is given.

The limit is lenient, because an overestimated sigma does less harm than an underestimated one. At this ratio, an error
ellipse has four times the necessary area.
"""


@dataclass(frozen=True, slots=True)
class Contradiction:
    """Evidence that the residuals do not match the specified sigma.

    Attributes:
        ratio: the size of the residuals, divided by the specified sigma.
        transmissions: the number of transmissions behind the estimate.
        time_sigma_ns: the clock sigma that would match, if the residuals are scatter.
        steady: the residuals that are steady, if any.
        is_calibrated: whether the clocks of those receivers have been corrected already.
        is_confined: whether the other receivers' residuals are no larger than their sigma.
        is_uneven: whether the consistent fixes are as good as the sigma says, so that the error spares them.
        is_remainder: whether this is the scatter that is left without the receivers that have a steady error.
    """

    ratio: float
    transmissions: int
    time_sigma_ns: float = math.nan
    steady: Sequence[SteadyResidual] = ()
    is_calibrated: bool = False
    is_confined: bool = False
    is_uneven: bool = False
    is_remainder: bool = False


class Scatter:
    """Collects the residuals of a sample of fixes."""

    def __init__(self) -> None:
        self._offered = 0
        self._sample: list[Residuals] = []
        self._heard: Counter[str] = Counter()

    def wants(self, job: Arrivals) -> bool:
        """Return whether this job is selected for the sample. If so, pass its residuals to `add()`.

        Call this exactly once per job.
        """
        if len(job.receivers) <= FEWEST_RECEIVERS:
            return False
        self._offered += 1
        return self._offered % (self._offered // _ALL_OF_FIRST + 1) == 0

    def add(self, residuals: Residuals) -> None:
        """Add a fix's residuals to the sample."""
        self._sample.append(residuals)
        self._heard.update(arrival.id for arrival in residuals.arrivals)

    def contradictions(self) -> list[Contradiction]:
        """Return the ways in which the residuals contradict the stated sigma. A steady error comes before scatter."""
        faulty = self._faulty()
        misfits = (each.without(each.left_out) if each.left_out & faulty else each.of_all for each in self._sample)
        scatter = self._scatter(misfits)
        whole = _mismatch(residuals.of_all for residuals in self._sample) if faulty or scatter else None
        if whole is None or whole.ratio < 1 or not (steady := steady_residuals(self._sample)):
            return [scatter] if scatter else []
        names = {each.receiver for each in steady}
        # Some fixes have blamed the wrong receiver, so their own misfit still includes the steady error.
        rest = self._scatter(each.without(names) for each in self._sample) if scatter else None
        is_calibrated = any(
            arrival.time_error_ns for each in self._sample for arrival in each.arrivals if arrival.id in names
        )
        found = replace(whole, steady=steady, is_calibrated=is_calibrated, is_confined=not rest or rest.ratio < 1)
        # A small remainder may be the same error, spread over the other receivers.
        return [found, replace(rest, is_remainder=True)] if rest and rest.ratio > MISLEADING else [found]

    def _faulty(self) -> set[str]:
        """Return the receivers that are usually to blame. With too small a sigma, good ones are left out too."""
        counts: Counter[str] = Counter()
        sizes_ns: defaultdict[str, float] = defaultdict(float)
        for residuals in filter(attrgetter("left_out"), self._sample):
            for arrival, residual_ns in zip(residuals.arrivals, residuals.residuals_ns, strict=True):
                if arrival.id in residuals.left_out:
                    counts[arrival.id] += 1
                    sizes_ns[arrival.id] += abs(residual_ns)
        most_ns = _CULPRIT_SHARE * sum(sizes_ns.values())
        return {
            name
            for name, count in counts.items()
            if 2 * count > self._heard[name] or (count >= _FEWEST_TRANSMISSIONS and sizes_ns[name] >= most_ns)
        }

    def _scatter(self, misfits: Iterable[Misfit]) -> Contradiction | None:
        if (mismatch := _mismatch(misfits)) is None:
            return None
        sigmas_ns = [
            np.array([(arrival.time_sigma_ns, arrival.arrival_sigma_ns or 0.0) for arrival in residuals.arrivals])
            for residuals in self._sample
            if residuals.arrivals
        ]
        clock_ns2, stamp_ns2 = np.median([np.square(each).mean(axis=0) for each in sigmas_ns], axis=0).tolist()
        fitting_ns2 = mismatch.ratio**2 * (clock_ns2 + stamp_ns2) - stamp_ns2
        return replace(mismatch, time_sigma_ns=math.sqrt(fitting_ns2)) if fitting_ns2 > 0 else None


def _mismatch(misfits: Iterable[Misfit]) -> Contradiction | None:
    """Return the ratio of the residuals to the specified sigma, if it differs significantly from 1."""
    chosen = [misfit for misfit in misfits if misfit.degrees >= FEWEST_DEGREES]
    if len(chosen) < _FEWEST_TRANSMISSIONS:
        return None
    squares, degrees = np.array(chosen).T
    ratio = sigma_ratio(squares, degrees)
    # The logarithm of a sigma from n degrees of freedom has the variance 1/(2n).
    by_chance = math.exp(_STANDARD_ERRORS / math.sqrt(2 * degrees.sum()))
    if not ratio or 1 / max(_TOO_LARGE, by_chance**2) < ratio < max(_TOO_SMALL, by_chance):
        return None
    passing = (squares / degrees)[are_consistent(squares, degrees)]
    is_uneven = len(passing) >= _FEWEST_TRANSMISSIONS and bool(passing.mean() < _SOUND_MISFIT)
    return Contradiction(ratio, len(chosen), is_uneven=is_uneven)

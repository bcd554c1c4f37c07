"""Sums and histograms over any number of a trial's samples, in a bounded space. This module does no I/O."""

from collections.abc import Sequence
from typing import Final, Self

from pydantic import BaseModel, ConfigDict

from heimdall.wire.control import BeaconFigures, Distribution
from worker.rollout.contradiction import Difference
from worker.telemetry.performance import binned, median_of

_EMPTY: Final = Distribution(values=[], counts=[])


class _Stored(BaseModel):
    model_config = ConfigDict(frozen=True)


class Agreement(_Stored):
    """How a candidate's fixes differ from production's.

    Attributes:
        offset_sigmas, implied_coverage95: sums over the compared fixes.
    """

    compared: int = 0
    contradictions: int = 0
    offset_sigmas: tuple[float, float] = (0.0, 0.0)
    implied_coverage95: float = 0.0
    distances_m: Distribution = _EMPTY
    distances_sigmas: Distribution = _EMPTY
    width_ratios: Distribution = _EMPTY

    def plus(self, differences: Sequence[Difference]) -> Self:
        """Return the tally with these comparisons added."""
        east, north = (sum((each.offset_sigmas[i] for each in differences), self.offset_sigmas[i]) for i in (0, 1))
        return type(self)(
            compared=self.compared + len(differences),
            contradictions=self.contradictions + sum(each.contradicts for each in differences),
            offset_sigmas=(east, north),
            implied_coverage95=self.implied_coverage95 + sum(each.implied_coverage95 for each in differences),
            distances_m=_extended(self.distances_m, [each.distance_m for each in differences]),
            distances_sigmas=_extended(self.distances_sigmas, [each.sigmas for each in differences]),
            width_ratios=_extended(self.width_ratios, [each.width_ratio for each in differences]),
        )


class Accuracy(_Stored):
    """One version's accuracy on beacons.

    Attributes:
        covered: the number of its 95 % ellipses that contain the beacon.
    """

    fixes: int = 0
    covered: int = 0
    errors_m: Distribution = _EMPTY

    def plus(self, scores: Sequence[Sequence[float]]) -> Self:
        """Return the tally with these fixes added. Each has its error, and whether its ellipse contains the beacon."""
        return type(self)(
            fixes=self.fixes + len(scores),
            covered=self.covered + sum(bool(is_covered) for _, is_covered in scores),
            errors_m=_extended(self.errors_m, [error_m for error_m, _ in scores]),
        )

    def figures(self) -> BeaconFigures | None:
        """Return the median error and the coverage, or None if there is no fix."""
        error_m = median_of(self.errors_m)
        return None if error_m is None else BeaconFigures(error_p50_m=error_m, coverage95=self.covered / self.fixes)


class Tally(_Stored):
    """All that the checklist reads of some samples.

    Attributes:
        beacons_compared, beacon_contradictions: the part of `agreement` that has a ground truth.
    """

    agreement: Agreement = Agreement()
    beacons_compared: int = 0
    beacon_contradictions: int = 0
    production: Accuracy = Accuracy()
    candidate: Accuracy = Accuracy()


def _extended(histogram: Distribution, values: list[float]) -> Distribution:
    merged = binned(histogram.values + values, histogram.counts + [1] * len(values))
    # More digits would double the size of the stored histogram.
    return Distribution(values=[float(f"{value:.5g}") for value in merged.values], counts=merged.counts)

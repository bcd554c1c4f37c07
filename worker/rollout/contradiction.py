"""Decide without ground truth whether two versions' fixes for the same recordings contradict each other.

The offset between two fixes is measured in *combined sigmas*: its Mahalanobis length by the sum of both covariances.
Beyond `CONTRADICTION_SIGMAS`, the two 95 % ellipses do not overlap, so at least one of them misses the transmitter. Two
calibrated models therefore contradict each other in at most 10 % of their fixes, whatever their errors look like and
however they are correlated. With independent Gaussian errors, they do so in 0.1 %.

A transmitter that stands still repeats the same error, so a calibrated model may miss it every time. Evidence is
therefore counted per place, not per fix.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Final, NamedTuple, Self

import numpy as np
from scipy.special import chdtrc

from heimdall.inference.model.outputs import Estimate
from heimdall.numerics.geo.ellipse import sigma_area_m2
from heimdall.numerics.geo.paths import earth_centred_m
from heimdall.numerics.geo.wgs84 import wgs84_to_enu

WIDER: Final = 2.0
"""Largest factor by which the ellipses of two versions may differ in width, for one to replace the other."""
CONTRADICTION_SIGMAS: Final = math.sqrt(-2 * math.log(0.001))
"""Offset in combined sigmas (3.7) beyond which two fixes contradict each other."""
PLACE_SIGMAS: Final = 1.5
"""Radius of a place, in sigmas of production's fix. It holds most fixes of a transmitter that stands still."""
PLACES: Final = 128
"""Maximum number of places that are remembered."""
CONTRADICTED_PLACES: Final = 8
CONTRADICTED_SHARE: Final = 1 / 3
"""Number and share of the places at which a canary must contradict production to be withdrawn.

Even if two calibrated models contradict each other as often as they possibly can, fewer than 1 % of the roll-outs
reach both limits. A transmitter whose fixes keep missing it by the same bias does not scatter over eight places.
"""
_REMEMBERED_FIXES: Final = 8
"""Number of recent fixes that decide whether a place is contradicted, so that a fault which begins late is noticed."""
_WARNING_LEVEL: Final = 0.01
"""Significance level of the chi-squared test on a few recordings. It is not strict, as it only leads to a warning."""
_MOST: Final = 0.5


class Difference(NamedTuple):
    """How a candidate's fix differs from production's fix for the same recording.

    Attributes:
        offset_sigmas: the candidate's offset to the east and north, in combined sigmas.
        width_ratio: mean radius of the candidate's ellipse, relative to production's.
        place_m: production's fix, in Cartesian coordinates.
        sigma_m: mean radius of production's 1-sigma ellipse.
    """

    distance_m: float
    offset_sigmas: tuple[float, float]
    width_ratio: float
    place_m: tuple[float, ...]
    sigma_m: float

    @property
    def sigmas(self) -> float:
        """The distance between the fixes, in combined sigmas."""
        return math.hypot(*self.offset_sigmas)

    @property
    def contradicts(self) -> bool:
        """Whether the fixes are too far apart for both ellipses to be right."""
        return self.sigmas > CONTRADICTION_SIGMAS

    @property
    def implied_coverage95(self) -> float:
        """The chance that the candidate's 95 % ellipse is right, if production's is, and the offset is added error."""
        # In units of production's variance along one axis. A Gaussian error is inside with 1 - 0.05^(stated / true).
        stated = self.width_ratio**2
        true = 1 + self.sigmas**2 * (1 + stated) / 2
        return float(1 - 0.05 ** (stated / true))

    def rounded(self) -> Self:
        """Return the difference with no more digits than are worth storing."""
        east, north = self.offset_sigmas
        return self._replace(
            distance_m=round(self.distance_m, 3),
            offset_sigmas=(round(east, 3), round(north, 3)),
            width_ratio=float(f"{self.width_ratio:.4g}"),
            sigma_m=round(self.sigma_m, 3),
        )


def difference(production: Sequence[Estimate], candidate: Sequence[Estimate]) -> Difference:
    """Compare two fixes. An ambiguous fix has two positions, and the closest pair counts."""
    return min((_difference(*pair) for pair in product(production, candidate)), key=lambda found: found.sigmas)


def _difference(production: Estimate, candidate: Estimate) -> Difference:
    offset_m = np.ravel(wgs84_to_enu(*production[:2], *candidate[:2]))
    variances, axes = np.linalg.eigh(np.add(production.covariance_m2, candidate.covariance_m2))
    east, north = (axes @ (offset_m @ axes / np.sqrt(variances))).tolist()  # Symmetric whitening keeps the direction.
    production_m2, candidate_m2 = sigma_area_m2(production.covariance_m2), sigma_area_m2(candidate.covariance_m2)
    return Difference(
        distance_m=math.hypot(*offset_m),
        offset_sigmas=(east, north),
        width_ratio=math.sqrt(candidate_m2 / production_m2),
        place_m=tuple(earth_centred_m(*production[:2]).round(2).tolist()),
        sigma_m=math.sqrt(production_m2 / math.pi),
    )


def contradict_together(sigmas: Sequence[float]) -> bool:
    """Return whether a few pairs of fixes, at these distances in combined sigmas, are too far apart on the whole."""
    if not sigmas:
        return False
    return chance_of_offsets(sigmas) < _WARNING_LEVEL or max(sigmas) > CONTRADICTION_SIGMAS


def chance_of_offsets(sigmas: Sequence[float]) -> float:
    """Return the p-value of these distances in combined sigmas, if both versions are calibrated and independent.

    Each squared distance is then chi-squared with two degrees of freedom, and their sum with twice their number.
    """
    return float(chdtrc(2 * len(sigmas), sum(distance**2 for distance in sigmas)))


def count_places(positions_m: Iterable[Sequence[float]], sigma_m: float) -> int:
    """Return at how many places these positions lie, if production's fixes have this sigma. Stop at `PLACES`."""
    places: list[Sequence[float]] = []
    for position_m in positions_m:
        if len(places) < PLACES and all(math.dist(position_m, known) > PLACE_SIGMAS * sigma_m for known in places):
            places.append(position_m)
    return len(places)


@dataclass(slots=True)
class Contradictions:
    """The places at which two versions have been compared. This is a part of their trial's record.

    Attributes:
        places: for each place, its coordinates, its number of fixes, and the recent share of contradictions. The place
            that was added last comes first.
    """

    places: list[tuple[Sequence[float], int, float]] = field(default_factory=list)

    def observe(self, found: Difference, *, is_excused: bool = False) -> Sequence[float]:
        """Add one comparison, and return the coordinates of its place."""
        radius_m, contradicts = PLACE_SIGMAS * found.sigma_m, found.contradicts and not is_excused
        for index, (place_m, fixes, share) in enumerate(self.places):
            if math.dist(place_m, found.place_m) <= radius_m:
                updated = share + (contradicts - share) / min(fixes + 1, _REMEMBERED_FIXES)
                self.places[index] = place_m, fixes + 1, round(updated, 3)
                return place_m
        self.places = [(found.place_m, 1, float(contradicts)), *self.places[: PLACES - 1]]
        return found.place_m

    def finding(self) -> str | None:
        """Describe the contradiction if it is gross and persistent, or else return None."""
        contradicted = sum(share > _MOST for _, _, share in self.places)
        if contradicted < max(CONTRADICTED_PLACES, CONTRADICTED_SHARE * len(self.places)):
            return None
        return f"its fixes contradict production's at {contradicted} of {len(self.places)} positions"

"""Compare fixes of DCF77 with its true position."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from heimdall.simulation import accuracy
from heimdall.wire.result import LocalizationResult

TRANSMITTER: Final = (50.0152, 9.0112)
"""Latitude and longitude of DCF77 in Mainflingen, degrees."""
CONFIDENCE: Final = 0.9


@dataclass(frozen=True)
class Fix:
    """A result, compared with the true position."""

    result: LocalizationResult

    @property
    def error_m(self) -> float:
        """Distance of the fix from the transmitter, metres."""
        return accuracy.error_m(self.result, TRANSMITTER)

    @property
    def covered(self) -> bool:
        """Whether the 90 % ellipse contains the transmitter."""
        return accuracy.covers(self.result, TRANSMITTER, CONFIDENCE)

    def describe(self) -> str:
        """Summarise the fix in a line."""
        ellipse = next(one for one in self.result.ellipses if one.confidence == CONFIDENCE)
        axes = f"{ellipse.semi_major_m / 1e3:.1f} x {ellipse.semi_minor_m / 1e3:.1f} km"
        inside = "holds" if self.covered else "does not hold"
        return f"{self.error_m:.0f} m from DCF77; the 90 % ellipse, {axes}, {inside} it"


def median_m(fixes: Sequence[Fix]) -> float:
    """Median error of the fixes, metres."""
    return float(np.median([fix.error_m for fix in fixes]))


def share_covered(fixes: Sequence[Fix]) -> float:
    """Share of the fixes whose 90 % ellipse contains the transmitter."""
    return float(np.mean([fix.covered for fix in fixes]))

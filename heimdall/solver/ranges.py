"""The solver's interface to distances between positions and receivers, on a plane or on the Earth."""

from collections.abc import Sequence
from typing import Final, Protocol

Pair = tuple[str, str]

LONGEST_STEP_CELLS: Final = 2.0
"""In cells of the search grid."""


class Ranges(Protocol):
    """The solver's geometry. Tensors are given by name; a position is a pair of (B, 1) in the geometry's coordinates.

    Attributes:
        prior: inverse variance of transmitters about the centre, 1/km²; keeps fixes by too few receivers finite.
    """

    prior: str

    def start(self, arrival: str, heard: str, variance: str) -> Pair:
        """Find the best grid cell for arrivals (km), whether each receiver hears, and variances (km²), each (B, R)."""

    def at(self, position: Pair) -> tuple[str, str, str]:
        """Distance to each receiver, and its derivatives towards east and north, each (B, R)."""

    def longest_step(self, position: Pair) -> str:
        """How far the next step may lead from a position, km: (B, 1) or a constant."""

    def moved(self, position: Pair, east_km: str, north_km: str) -> Pair:
        """Move a position by kilometres."""

    def to_centre(self, position: Pair) -> Pair:
        """Kilometres from a position to the centre of the transmitters' area."""

    def write_position(self, output: str, position: Pair) -> None:
        """Write a position to an output, in the contract's format."""

    def write_cholesky(self, output: str, position: Pair, factor: Sequence[str]) -> None:
        """Write a covariance's factor l11, l21, l22, (B, 1) each, km, to an output, in the unit of the position."""

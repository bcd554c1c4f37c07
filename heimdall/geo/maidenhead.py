"""Maidenhead locators, by which radio amateurs state a place: JN35ub is a cell of 5' of longitude by 2.5' of latitude.

Each pair of characters divides the cell before it, the longitude first.
"""

import math
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Final, NamedTuple

from heimdall.geo.paths import MEAN_RADIUS_M

_PAIRS: Final = (ascii_uppercase[:18], digits, ascii_lowercase[:24], digits, ascii_lowercase[:24])
_SHORTEST: Final = 4
"""Two letters alone name a region of 20° by 10°, and more often something else."""


class Cell(NamedTuple):
    """The area that a locator names: its centre, and its degrees of latitude. It has twice as many of longitude."""

    latitude_deg: float
    longitude_deg: float
    size_deg: float

    @property
    def sigma_m(self) -> float:
        """Standard deviation of a place anywhere in the cell, along a random direction."""
        north_m = MEAN_RADIUS_M * math.radians(self.size_deg)
        east_m = 2 * north_m * math.cos(math.radians(self.latitude_deg))
        # An even spread over a length has the variance length²/12; a random direction gets the mean of both.
        return math.sqrt((north_m**2 / 12 + east_m**2 / 12) / 2)


def locator(latitude_deg: float, longitude_deg: float, characters: int = 6) -> str:
    """The locator of a place, with 4, 6, 8 or 10 characters."""
    pairs = _PAIRS[: characters // 2]
    cells = math.prod(map(len, pairs))
    east = int((longitude_deg + 180) / 360 * cells) % cells
    north = min(int((latitude_deg + 90) / 180 * cells), cells - 1)
    text = ""
    for symbols in reversed(pairs):
        (east, column), (north, row) = divmod(east, len(symbols)), divmod(north, len(symbols))
        text = symbols[column] + symbols[row] + text
    return text


def cell_of(text: str) -> Cell:
    """The cell that a locator names. Capitals do not matter.

    Raises:
        ValueError: it is not a locator of 4 to 10 characters.
    """
    wrong = ValueError("is not a Maidenhead locator such as JN35ub")
    if len(text) % 2 or not _SHORTEST <= len(text) <= 2 * len(_PAIRS) or not text.isascii():
        raise wrong
    south_deg, west_deg, size_deg = -90.0, -180.0, 180.0
    for symbols, east, north in zip(_PAIRS, text.lower()[::2], text.lower()[1::2], strict=False):
        column, row = symbols.lower().find(east), symbols.lower().find(north)
        if min(column, row) < 0:
            raise wrong
        size_deg /= len(symbols)
        south_deg += row * size_deg
        west_deg += column * 2 * size_deg
    return Cell(south_deg + size_deg / 2, west_deg + size_deg, size_deg)

"""Convert between positions and Maidenhead locators, the grid squares used by radio amateurs.

Each pair of characters subdivides the previous cell, longitude first. JN35ub is 5' of longitude by 2.5' of latitude.
"""

import math
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Final, NamedTuple

from heimdall.numerics.geo.paths import MEAN_RADIUS_M

_PAIRS: Final = (ascii_uppercase[:18], digits, ascii_lowercase[:24], digits, ascii_lowercase[:24])
_SHORTEST: Final = 4
"""Minimum length of a locator. Two letters would cover 20° by 10°, and are unlikely to be meant as a locator."""


class Cell(NamedTuple):
    """A Maidenhead grid cell, given by its centre and its height in degrees. Its width is twice its height."""

    latitude_deg: float
    longitude_deg: float
    size_deg: float

    @property
    def sigma_m(self) -> float:
        """The standard deviation of a position that is uniformly distributed in the cell, averaged over direction."""
        north_m = MEAN_RADIUS_M * math.radians(self.size_deg)
        east_m = 2 * north_m * math.cos(math.radians(self.latitude_deg))
        # An even spread over a length has the variance length²/12; a random direction gets the mean of both.
        return math.sqrt((north_m**2 / 12 + east_m**2 / 12) / 2)


def locator(latitude_deg: float, longitude_deg: float, characters: int = 6) -> str:
    """Return the Maidenhead locator of a position, with 4, 6, 8 or 10 characters."""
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
    """Return the grid cell of a Maidenhead locator, ignoring case.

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

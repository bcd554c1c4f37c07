"""Rectangular time-frequency regions ("boxes") of a spectrogram."""

from typing import Final, NamedTuple

CELL_PRODUCT: Final = 2
"""Time-bandwidth product of one spectrogram cell."""
LEAST_PRODUCT: Final = 40
"""Minimum time-bandwidth product of an emission.

In a smaller region of the spectrogram, noise can by chance correlate between receivers as well as a signal does.
"""


class Box(NamedTuple):
    """A rectangle in a spectrogram, given as a range of time rows and a range of frequency bins."""

    rows: slice
    bins: slice

    @property
    def product(self) -> int:
        """The time-bandwidth product of the box."""
        return CELL_PRODUCT * size(self.rows) * size(self.bins)

    @staticmethod
    def of_cell(row: int, column: int) -> Box:
        """Return the box that covers a single cell."""
        return Box(slice(row, row + 1), slice(column, column + 1))

    def widened(self, rows: int, bins: int) -> Box:
        """Return the box with a margin added on every side. Like a slice, it may end beyond the spectrogram."""
        return Box(
            *(slice(max(extent.start - by, 0), extent.stop + by) for extent, by in zip(self, (rows, bins), strict=True))
        )

    def within(self, bins: slice) -> Box:
        """Return the part of the box that lies within the given frequency bins."""
        return Box(self.rows, slice(max(self.bins.start, bins.start), min(self.bins.stop, bins.stop)))

    def hull(self, other: Box) -> Box:
        """Return the smallest box that contains this box and `other`."""
        return Box(*(slice(min(a.start, b.start), max(a.stop, b.stop)) for a, b in zip(self, other, strict=True)))


def size(cells: slice) -> int:
    """Return the number of rows or bins in a slice."""
    return max(0, int(cells.stop - cells.start))

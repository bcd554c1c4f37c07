"""Boxes in a spectrogram."""

from typing import Final, NamedTuple

CELL_PRODUCT: Final = 2
"""Bandwidth times duration of a cell."""
LEAST_PRODUCT: Final = 40
"""Bandwidth times duration below which noise may be as coherent as a signal."""


class Box(NamedTuple):
    """Rows and bins of a spectrogram."""

    rows: slice
    bins: slice

    @property
    def product(self) -> int:
        """Bandwidth times duration."""
        return CELL_PRODUCT * size(self.rows) * size(self.bins)

    @staticmethod
    def of_cell(row: int, column: int) -> "Box":
        """The box of one cell."""
        return Box(slice(row, row + 1), slice(column, column + 1))

    def widened(self, rows: int, bins: int) -> "Box":
        """With margins. Its ends may lie beyond the spectrogram, as those of slices may."""
        return Box(*(slice(max(one.start - by, 0), one.stop + by) for one, by in zip(self, (rows, bins), strict=True)))

    def within(self, bins: slice) -> "Box":
        """Its part within some bins."""
        return Box(self.rows, slice(max(self.bins.start, bins.start), min(self.bins.stop, bins.stop)))

    def hull(self, other: "Box") -> "Box":
        """The smallest box that holds both."""
        return Box(*(slice(min(a.start, b.start), max(a.stop, b.stop)) for a, b in zip(self, other, strict=True)))


def size(cells: slice) -> int:
    """The number of rows or bins."""
    return max(0, int(cells.stop - cells.start))

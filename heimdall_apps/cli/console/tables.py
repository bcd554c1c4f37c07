"""Print tables without wrapping or cutting cells, so that ids can be copied and found by grep.

If a row is wider than the terminal, the terminal itself wraps it, and it remains one line.
"""

from collections.abc import Sequence
from io import StringIO
from typing import Final

from rich.cells import cell_len
from rich.console import Console, RenderableType

_NO_LIMIT: Final = 1_000_000


def print_table(console: Console, columns: Sequence[str], rows: Sequence[Sequence[str]], right: str = "") -> None:
    """Print rows of text below the names of their columns, one line each.

    Args:
        rows: the rows, each with one cell per column.
        right: names of right-aligned columns, separated by spaces.
    """
    head, *lines = aligned([columns, *rows], [column in right.split() for column in columns])
    console.print(head, style="dim", soft_wrap=True)
    for line in lines:
        console.print(line, soft_wrap=True)


def print_whole(console: Console, *parts: RenderableType) -> None:
    """Print Rich renderables, wrapping their lines only if the output is a terminal."""
    if console.is_terminal:
        console.print(*parts, sep="\n")
        return
    wide = Console(file=StringIO(), width=_NO_LIMIT, markup=False, highlight=False)
    with wide.capture() as capture:
        wide.print(*parts, sep="\n")
    for line in capture.get().removesuffix("\n").split("\n"):
        console.print(line.rstrip(), soft_wrap=True)


def aligned(rows: Sequence[Sequence[str]], right: Sequence[bool]) -> list[str]:
    """Format rows as lines with aligned columns.

    Args:
        rows: the rows, which must have the same number of cells.
        right: whether each column is right-aligned.
    """
    widths = [max(map(cell_len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(_padded, row, widths, right, strict=True)).rstrip() for row in rows]


def _padded(cell: str, width: int, right: bool) -> str:  # noqa: FBT001 - of a column
    space = " " * (width - cell_len(cell))
    return space + cell if right else cell + space

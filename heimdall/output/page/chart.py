"""Draw charts as SVG. They are laid out in percentages, so they fit any width without scaling their text."""

import base64
import struct
import zlib
from typing import Final

import numpy as np
from numpy.typing import ArrayLike, NDArray

from heimdall.output.page.svg_map import text, ticks
from heimdall.output.places import Array

Range = tuple[float, float]

_LAST_START: Final = 90
"""Horizontal position, in per cent, beyond which a label is placed to the left of its point."""


class Chart:
    """An SVG chart. Shapes are drawn in call order, and each `kind` argument is a CSS class.

    Args:
        x: the values at the left and right edges.
        y: the values at the bottom and top.
    """

    def __init__(self, x: Range, y: Range) -> None:
        self._x, self._y = x, y
        self._shapes: list[str] = []

    def image(self, grey: NDArray[np.uint8]) -> None:
        """Fill the chart with a picture, whose first row is at the bottom."""
        source = f"data:image/png;base64,{base64.b64encode(_png(grey[::-1])).decode()}"
        self._shapes.append(f'<image width="100%" height="100%" preserveAspectRatio="none" href="{source}"/>')

    def box(self, x: Range, y: Range, kind: str, title: str) -> None:
        """Draw a rectangle."""
        (left, right), (bottom, top) = self._across(x), self._down(y)
        size = f'width="{max(right - left, 0.1):.2f}%" height="{max(bottom - top, 0.1):.2f}%"'
        self._shapes.append(
            f'<rect class="{kind}" x="{left:.2f}%" y="{top:.2f}%" {size}><title>{text(title)}</title></rect>'
        )

    def label(self, x: float, y: float, words: str, kind: str) -> None:
        """Draw a label to the right of a point, or to its left if the point is near the right edge."""
        across, down = self._across(x), self._down(y)
        side = 'dx="-3" text-anchor="end"' if across > _LAST_START else 'dx="3"'
        self._shapes.append(
            f'<text class="{kind}" x="{across:.2f}%" y="{down:.2f}%" dy="4" {side}>{text(words)}</text>'
        )

    def line(self, x: ArrayLike, y: ArrayLike, kind: str) -> None:
        """Draw a line through points."""
        points = " ".join(f"{a:.2f} {b:.1f}" for a, b in zip(self._across(x), self._down(y), strict=True))
        stretched = 'viewBox="0 0 100 100" preserveAspectRatio="none"'
        self._shapes.append(f'<svg {stretched}><path class="{kind}" d="M{points}"/></svg>')

    def dots(self, x: ArrayLike, y: ArrayLike, kind: str) -> None:
        """Draw points."""
        self._shapes += [
            f'<circle class="{kind}" cx="{a:.1f}%" cy="{b:.1f}%" r="3"/>'
            for a, b in zip(self._across(x), self._down(y), strict=True)
        ]

    def svg(self, x_title: str, y_title: str, kind: str = "") -> str:
        """Add the axes, and return the chart as an HTML element."""
        labels = [
            *(
                f'<text x="{self._across(at):.1f}%" y="100%" dy="15" text-anchor="middle">{name}</text>'
                for at, name in ticks(*self._x, least=3)
            ),
            *(
                f'<text x="-5" y="{self._down(at):.1f}%" dy="4" text-anchor="end">{name}</text>'
                for at, name in ticks(*self._y)
            ),
            f'<text x="100%" y="100%" dy="30" text-anchor="end">{x_title}</text><text y="-7">{y_title}</text>',
        ]
        about = f'role="img" aria-label="{y_title} over {x_title}"'
        return f'<div class="chart {kind}"><svg {about}>{"".join([*self._shapes, *labels])}</svg></div>'

    def _across(self, values: ArrayLike) -> Array:
        return np.asarray(np.interp(np.asarray(values, np.float64), self._x, (0, 100)))

    def _down(self, values: ArrayLike) -> Array:
        return np.asarray(np.interp(np.asarray(values, np.float64), self._y, (100, 0)))


def _png(grey: NDArray[np.uint8]) -> bytes:
    """Encode an 8-bit greyscale image as PNG, without row filters."""
    height, width = grey.shape
    chunks = (
        b"IHDR" + struct.pack(">IIB4x", width, height, 8),
        b"IDAT" + zlib.compress(np.pad(grey, ((0, 0), (1, 0))).tobytes()),
        b"IEND",
    )
    framed = (struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks)
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)

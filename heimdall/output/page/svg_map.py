"""Draw small SVG maps in the Mercator projection, with land, towns and overlaid symbols."""

import math
from collections.abc import Callable, Sequence
from functools import cache
from html import escape
from typing import Any, Final

import numpy as np
from numpy.typing import ArrayLike, NDArray

from heimdall.numerics.geo.paths import MEAN_RADIUS_M
from heimdall.output.places import Array, Position, nearest_town, surface, towns, world
from heimdall.wire.text import printable

Frame = Callable[[Position], tuple[float, float]]
"""A function that converts (latitude, longitude) to local x and y in metres."""

WIDTH: Final = 480
HEIGHT: Final = 400
_SIZE: Final = np.array([WIDTH, HEIGHT])
_FILLED: Final = 0.78
"""Fraction of a map's width or height that its content fills. The remainder is a margin for labels."""
_LAST_LATITUDE_DEG: Final = 89.99
_LEAST_WIDTH_M: Final = 0.1
_LAND_FROM_M: Final = 30_000.0
"""Minimum map width for drawing coastlines, which are accurate to about 3 km. Narrower maps get a plain fill."""
_TOWNS_FROM_M: Final = 8000.0
"""Minimum map width for drawing towns, which are accurate to about 1 km. Narrower maps just name the nearest."""
_PLACES: Final = 10
_MOST_NAMED_CURVES: Final = 6
_FEW_CURVES: Final = 3
"""Of more curves than four receivers give, only so many get a label. The others show their name as a tooltip."""
_LETTER: Final = (7.5, 15.0)
"""Average width and height of a letter, in pixels."""
_LONGEST_LABEL: Final = 26
_LABELS_BEGIN: Final = 60
"""Minimum distance of the grid's labels from the map's corners, in pixels."""
_BUTTONS: Final = (WIDTH - 45, 20, WIDTH, 140)
"""The rectangle that page.js uses for its zoom buttons, which labels must avoid."""
_LONG_LINE: Final = 1000
"""Number of points above which a line is treated as a long track, and simplified more strongly."""
_FINEST: Final = 4
"""Maximum number of decimals in pixel coordinates. More would be invisible even at the highest zoom."""
_STEPS: Final = 300
"""Number of coordinate steps across the extent of a drawn line, which sets the precision of its SVG path.

Smaller shapes thus get more decimals, and stay smooth when the map is zoomed in.
"""
_MOST_DOTS: Final = 3000
_NEAR_FOCUS: Final = 2.0 ** np.arange(-6, 3)
"""Distances from a fix, in pixels, at which extra points are added to the grid for tracing hyperbolas.

The finer grid ensures that the hyperbolas still intersect at the fix when the map is zoomed in.
"""
_KILOMETRE_M: Final = 1000.0


class SvgMap:
    """An SVG map. Shapes are drawn in call order, with all labels on top.

    Args:
        positions: the positions that must be visible. They may lie on both sides of the antimeridian.
        least_width_m: the minimum width of the map.
        frame: converts positions to local coordinates. If given, the map has a grid in metres and no geography.
    """

    def __init__(self, positions: Sequence[Position], least_width_m: float, frame: Frame | None = None) -> None:
        latitudes, longitudes = np.array(positions).T
        self._longitude = _middle_longitude(longitudes)
        plane = self._mercator(latitudes, longitudes)
        self._centre = (plane.min(axis=0) + plane.max(axis=0)) / 2
        metres_per_radian = MEAN_RADIUS_M / math.cosh(self._centre[1])
        width = max(
            *np.ptp(plane, axis=0) * WIDTH / _SIZE / _FILLED, max(least_width_m, _LEAST_WIDTH_M) / metres_per_radian
        )
        self._scale = WIDTH / width
        self.width_m = width * metres_per_radian
        self._shapes: list[str] = []
        self._labels: list[str] = []
        self._spare_labels: list[str] = []
        self._taps: list[str] = []
        self._taken: list[tuple[float, float, float, float]] = [_BUTTONS]
        self._curves: list[tuple[list[complex], str, str]] = []
        self._frame = frame
        self._background = self._draw_ground()
        self._draw_grid()
        self._draw_scale()

    def shows(self, position: Position, times: float) -> bool:
        """Return whether a position would be visible if the map's extent were multiplied by `times`."""
        return bool((np.abs(self._pixel(position) - _SIZE / 2) < times * _SIZE / 2).all())

    def line(self, lines: Sequence[Sequence[Position] | Array], kind: str) -> None:
        """Draw lines or rings as one shape, with the CSS class `kind`."""
        path = ""
        for positions in lines:
            plane = self._mercator(*np.array(positions).T)
            plane[:, 0] = np.unwrap(plane[:, 0])
            pixels = self._pixels(plane)
            decimals = _decimals(np.ptp(pixels, axis=0).min() / _STEPS)
            path += _path(_thinned(pixels, decimals), decimals)
        self._shapes.append(f'<path class="{kind}" d="{path}"/>')

    def dots(self, positions: Array, kind: str) -> None:
        """Draw positions as small dots. If there are very many, nearby dots are merged."""
        pixels = self._pixels(self._mercator(*positions.T))
        visible = pixels[((pixels >= 0) & (pixels <= _SIZE)).all(axis=1)] @ (1, 1j)
        for decimals in range(_FINEST - 1, -1, -1):
            if len(visible := np.unique(visible.round(decimals))) <= _MOST_DOTS:
                break
        path = "".join(f"M{at.real:.{decimals}f} {at.imag:.{decimals}f}h0" for at in visible.tolist())
        self._shapes.append(f'<path class="{kind}" d="{path}"/>')

    def contour(
        self, function: Callable[[Array, Array], Array], kind: str, name: str, *, cells: int, focus: Position
    ) -> None:
        """Draw and label the zero contour of `function(latitudes, longitudes)`, traced on `cells` cells per axis."""
        near = self._pixel(focus)[:, None] + np.append(-_NEAR_FOCUS, _NEAR_FOCUS)
        x, y = np.meshgrid(*(np.union1d(np.linspace(0, _SIZE[axis], cells + 1), near[axis]) for axis in (0, 1)))
        segments, path = _zero_segments(x + 1j * y, function(*self._position(x, y))), ""
        for a, b in segments:
            form = f".{_decimals(abs(a - complex(*near.mean(axis=1))) / _STEPS)}f"
            path += f"M{a.real:{form}} {a.imag:{form}}l{(b - a).real:{form}} {(b - a).imag:{form}}"
        self._shapes.append(f'<path class="{kind}" d="{path}"><title>{text(name)}</title></path>')
        self._curves.append(([start for start, _ in segments], name, kind))

    def mark(self, position: Position, shape: str, kind: str, title: str, answer: int | None = None) -> None:
        """Draw the SVG path `shape` at a position, optionally linked to the report section numbered `answer`."""
        x, y = self._pixel(position)
        if not (0 <= x <= WIDTH and 0 <= y <= HEIGHT):
            return
        moved = f"translate({x:.{_FINEST}f} {y:.{_FINEST}f})"
        mark = f'<path class="{kind}" transform="{moved}" d="{shape}"><title>{text(title)}</title></path>'
        self._shapes.append(mark if answer is None else f'<a href="#answer-{answer}">{mark}</a>')
        self._taken.append((x - 5, y - 5, x + 5, y + 5))

    def taps(self, answers: Sequence[tuple[int, Position]]) -> None:
        """Register clickable positions, each of which opens the report section with the given number."""
        pixels = self._pixels(self._mercator(*np.reshape([at for _, at in answers], (-1, 2)).T)).tolist()
        self._taps += [f"{x:.3f} {y:.3f} {number}" for (number, _), (x, y) in zip(answers, pixels, strict=True)]

    def label(self, position: Position, name: str, kind: str) -> None:
        """Draw a label in free space beside a position. If there is no room, it appears only when zoomed in."""
        x, y = self._pixel(position)
        if not self._label(x, y, name, kind) and 0 <= x <= WIDTH and 0 <= y <= HEIGHT:
            self._spare_labels.append(_text(x + 9, y + 4, _shortened(name), f"{kind} spare", at=(x, y)))

    def svg(self, description: str) -> str:
        """Label a few curves and the largest towns that fit, and return the finished SVG element."""
        for points, name, kind in self._curves[: None if len(self._curves) <= _MOST_NAMED_CURVES else _FEW_CURVES]:
            # Curves are farthest apart at the edge.
            for point in sorted(points, key=lambda point: -abs(point - complex(*_SIZE) / 2)):
                if self._label(point.real, point.imag, name, f"{kind} name"):
                    break
        if self._frame is None and self.width_m >= _TOWNS_FROM_M:
            self._draw_places()
        content = "".join([*self._shapes, *self._labels, *self._spare_labels])
        middle = math.radians(self._longitude) + self._centre[0], self._centre[1]
        view = " ".join(f"{number:.15g}" for number in (*middle, self._scale, MEAN_RADIUS_M, _LAND_FROM_M))
        about = f'viewBox="0 0 {WIDTH} {HEIGHT}" role="group" aria-label="{text(description)}" data-view="{view}"'
        return f'<svg class="map on-{self._background}" {about} data-fixes="{",".join(self._taps)}">{content}</svg>'

    def _label(self, x: float, y: float, name: str, kind: str) -> bool:
        name = _shortened(name)
        width, height = _LETTER[0] * len(name), _LETTER[1]
        right, left = (x + 9, y - height / 2, "start", x + 9), (x - 9 - width, y - height / 2, "end", x - 9)
        above, below = (x - width / 2, y - 7 - height, "middle", x), (x - width / 2, y + 7, "middle", x)
        for start, top, anchor, at in (right, left, above, below):
            end, bottom = start + width, top + height
            covers = any(start < c and a < end and top < d and b < bottom for a, b, c, d in self._taken)
            if not covers and start >= 0 and end <= WIDTH and top >= 0 and bottom <= HEIGHT:
                self._taken.append((start, top, end, bottom))
                self._labels.append(_text(at, bottom - 3, name, kind, anchor, at=(x, y)))
                return True
        return False

    def _mercator(self, latitudes: ArrayLike, longitudes: ArrayLike) -> Array:
        east = (np.asarray(longitudes) - self._longitude + 180) % 360 - 180
        return np.stack([np.radians(east), _northing(latitudes)], axis=-1)

    def _pixels(self, plane: Array) -> Array:
        return np.asarray((plane - self._centre) * (self._scale, -self._scale) + _SIZE / 2)

    def _pixel(self, position: Position) -> Array:
        return self._pixels(self._mercator(*position))

    def _position(self, x: Any, y: Any) -> tuple[Any, Any]:
        east, north = self._centre[0] + (x - WIDTH / 2) / self._scale, self._centre[1] - (y - HEIGHT / 2) / self._scale
        return np.degrees(2 * np.arctan(np.tanh(north / 2))), np.degrees(east) + self._longitude

    def _draw_ground(self) -> str:
        """Draw land and borders, or name the nearest town on a close-up. Return the type of background."""
        if self._frame is not None:
            return "nothing"
        if self.width_m >= _LAND_FROM_M:
            self._draw_world()
            return "sea"
        latitude, longitude = map(float, self._position(WIDTH / 2, HEIGHT / 2))
        centre = latitude, (longitude + 180) % 360 - 180
        beneath = surface(centre)
        where = {"land": "", "sea": "at sea, ", "coast": "near the coast, "}[beneath] + nearest_town(centre)
        self._labels.append(_text(WIDTH - 8, HEIGHT - 34, where, "place", "end"))
        self._taken.append((WIDTH - _LETTER[0] * len(where), HEIGHT - 48, WIDTH, HEIGHT - 30))
        return "nothing" if beneath == "coast" else beneath

    def _draw_world(self) -> None:
        for kind, (plane, starts) in _world().items():
            copies = (plane + np.array([math.radians(turn - self._longitude), 0]) for turn in (-360, 0, 360))
            path = "".join(_visible_paths(self._pixels(copy), starts) for copy in copies)
            self._shapes.append(f'<path class="{kind}" d="{path}"/>')

    def _draw_places(self) -> None:
        names, _, positions, _ = towns()
        pixels = self._pixels(self._mercator(*positions.T))
        shown = 0
        for index in np.flatnonzero(((pixels > 0) & (pixels < _SIZE)).all(axis=1))[: 4 * _PLACES]:
            x, y = pixels[index]
            if shown < _PLACES and self._label(x, y, names[index], "place"):
                self._labels.append(
                    f'<circle class="town" cx="{x:.1f}" cy="{y:.1f}" r="1.5" data-at="{x:.1f} {y:.1f}"/>'
                )
                shown += 1

    def _draw_grid(self) -> None:
        corner, opposite = self._position(0, HEIGHT), self._position(WIDTH, 0)
        if self._frame is None:
            (south, west), (north, east) = corner, opposite
            rows = [(self._pixel((at, self._longitude))[1], name) for at, name in _degree_ticks(south, north, "NS")]
            columns = [((at - west) / (east - west) * WIDTH, name) for at, name in _degree_ticks(west, east, "EW")]
        else:
            (left, bottom), (right, top) = self._frame(corner), self._frame(opposite)
            rows = [((top - at) / (top - bottom) * HEIGHT, f"y {name} m") for at, name in ticks(bottom, top)]
            columns = [((at - left) / (right - left) * WIDTH, f"x {name} m") for at, name in ticks(left, right)]
        for y, name in rows:
            self._shapes.append(f'<path class="grid" d="M0 {y:.{_FINEST}f}H{WIDTH}"/>')
            if _LABELS_BEGIN / 2 < y < HEIGHT - _LABELS_BEGIN:
                self._labels.append(_text(3, y - 3, name, "tick", at=(0, y)))
                self._taken.append((0, y - _LETTER[1], _LETTER[0] * len(name), y))
        for x, name in columns:
            self._shapes.append(f'<path class="grid" d="M{x:.{_FINEST}f} 0V{HEIGHT}"/>')
            if x < WIDTH - _LABELS_BEGIN:
                self._labels.append(_text(x + 3, 12, name, "tick", at=(x, 0)))
        self._taken.append((0, 0, WIDTH, _LETTER[1]))

    def _draw_scale(self) -> None:
        metres = _round_down(self.width_m / 4)
        length = metres / self.width_m * WIDTH
        self._labels.append(f'<path class="scale" d="M10 {HEIGHT - 15}v5h{length:.1f}v-5"/>')
        words = f"{metres:g} m" if metres < _KILOMETRE_M else f"{metres / _KILOMETRE_M:g} km"
        self._labels.append(_text(15, HEIGHT - 16, words, "name length"))
        self._taken.append((0, HEIGHT - 30, length + 15, HEIGHT))


def text(words: str) -> str:
    """Escape a user's text for HTML and SVG."""
    return escape(printable(words))


def _text(  # noqa: PLR0913
    x: float, y: float, words: str, kind: str, anchor: str = "start", *, at: tuple[float, float] | None = None
) -> str:
    """Return an SVG text element that stays attached to the point `at` when the map is zoomed.

    A coordinate of 0 in `at` pins the text to that edge of the map.
    """
    follows = f' data-at="{at[0]:.{_FINEST}f} {at[1]:.{_FINEST}f}"' if at else ""
    return f'<text class="{kind}" x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{follows}>{text(words)}</text>'


def _shortened(name: str) -> str:
    return name if len(name) <= _LONGEST_LABEL else name[: _LONGEST_LABEL - 1] + "…"


def _decimals(step: float) -> int:
    """Return the number of decimals needed to resolve `step` pixels."""
    return max(1, math.ceil(-math.log10(max(step, 10.0**-_FINEST))))


def _middle_longitude(longitudes: Array) -> float:
    """Return the longitude on which to centre a map: the one opposite the widest gap between the given longitudes."""
    ordered = np.sort(longitudes % 360)
    gaps = np.diff(ordered, append=ordered[0] + 360)
    return float((ordered[gaps.argmax()] + gaps.max() / 2) % 360 - 180)


def _northing(latitudes: ArrayLike) -> Array:
    return np.asarray(np.arcsinh(np.tan(np.radians(np.clip(latitudes, -_LAST_LATITUDE_DEG, _LAST_LATITUDE_DEG)))))


def _round_down(value: float) -> float:
    """Round down to a value of the series 1, 2, 5, 10, 20 and so on."""
    power = 10.0 ** math.floor(math.log10(value))
    return max((factor * power for factor in (2, 5) if factor * power <= value), default=power)


def ticks(low: float, high: float, least: int = 2) -> list[tuple[float, str]]:
    """Return axis ticks at round values within a range, as (value, label) pairs.

    The argument `least` is the minimum number of ticks. Up to 2.5 times as many may be returned.
    """
    step = _round_down((high - low) / least)
    decimals = max(0, -math.floor(math.log10(step)))
    indices = range(math.ceil(low / step), math.floor(high / step) + 1)
    return [(index * step, f"{index * step:.{decimals}f}") for index in indices]


def _degree_ticks(low: float, high: float, hemispheres: str) -> list[tuple[float, str]]:
    named = []
    for degrees, plain in ticks(low, high):
        wrapped, decimals = (degrees + 180) % 360 - 180, len(plain.partition(".")[2])
        hemisphere = hemispheres[1] if wrapped < 0 else hemispheres[0]
        named.append((degrees, f"{abs(wrapped):.{decimals}f}° {hemisphere}"))
    return named


def _thinned(pixels: Array, decimals: int) -> Array:
    """Simplify a line by dropping points that coincide at the output precision. Long lines are simplified further."""
    step = 10.0**-decimals
    cells = np.floor(pixels / (max(step, np.ptp(pixels, axis=0).max() / _STEPS) if len(pixels) > _LONG_LINE else step))
    moves = np.diff(cells[:-1], axis=0, prepend=np.inf).any(axis=1)
    return np.asarray(pixels[np.append(moves, True)])


def _path(pixels: Array, decimals: int = 1) -> str:
    return "M" + " ".join(f"{x:.{decimals}f} {y:.{decimals}f}" for x, y in pixels.tolist())


def _visible_paths(pixels: Array, starts: NDArray[np.intp]) -> str:
    """Return SVG path data for several polylines, omitting points that have no visible effect.

    `starts` holds the index of each polyline's first point. If consecutive points lie in the same off-screen region
    (they have the same Cohen-Sutherland outcode), only the first and last are kept.
    """
    codes = np.concatenate([pixels < 0, pixels > _SIZE], axis=1) @ (1, 2, 4, 8)
    ends = np.append(starts[1:], len(codes))
    jumps = np.diff(np.floor(pixels / 1.5), axis=0, prepend=np.inf).any(axis=1)
    needed = ((codes == 0) & jumps) | (codes != np.roll(codes, 1)) | (codes != np.roll(codes, -1))
    needed[starts] = needed[ends - 1] = True
    visible = np.bitwise_and.reduceat(codes, starts) == 0
    return "".join(_path(pixels[a:b][needed[a:b]]) for a, b in zip(starts[visible], ends[visible], strict=True))


def crossings(corners: NDArray[Any], values: Array) -> tuple[NDArray[np.bool_], NDArray[Any]]:
    """Find the zero crossings on the edges of grid cells, as in marching squares.

    The inputs have four corners on their last axis. Return a mask of the crossed edges, and the crossing points as
    complex numbers.
    """
    next_corners, next_values = np.roll(corners, -1, axis=-1), np.roll(values, -1, axis=-1)
    crossed = (values < 0) != (next_values < 0)  # Two or four edges of a cell, so neighbours in the list are pairs.
    share = values[crossed] / (values - next_values)[crossed]
    return crossed, corners[crossed] + share * (next_corners - corners)[crossed]


def _zero_segments(grid: NDArray[Any], values: Array) -> list[list[complex]]:
    """Return the line segments of the zero contour of gridded values, with points as complex numbers."""

    def corners(array: NDArray[Any]) -> NDArray[Any]:
        return np.stack([array[:-1, :-1], array[:-1, 1:], array[1:, 1:], array[1:, :-1]], axis=-1)

    _, points = crossings(corners(grid), corners(values))
    segments: list[list[complex]] = points.reshape(-1, 2).tolist()
    return segments


@cache
def _world() -> dict[str, tuple[Array, NDArray[np.intp]]]:
    """Return land outlines and borders in the Mercator projection, as points and the start index of each line."""
    return {
        kind: (np.stack([np.radians(positions[:, 1]), _northing(positions[:, 0])], axis=-1), starts)
        for kind, (positions, starts) in world().items()
    }

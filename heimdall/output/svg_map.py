"""Draw a small map as SVG: the live map's land and places in the Mercator projection, and marks on top of them."""

import math
from collections.abc import Callable, Sequence
from functools import cache
from html import escape
from importlib.resources import files
from typing import Any, Final

import numpy as np
import orjson
from numpy.typing import ArrayLike, NDArray

from heimdall.output.event_data import EARTH_RADIUS_M
from heimdall.wire.text import printable

Array = NDArray[np.float64]
Position = tuple[float, float]
"""Latitude and longitude, degrees."""

WIDTH: Final = 480
HEIGHT: Final = 400
_SIZE: Final = np.array([WIDTH, HEIGHT])
_FILLED: Final = 0.78
"""Share of the width or height that the content takes; the rest is for its labels."""
_LAST_LATITUDE_DEG: Final = 89.99
_LEAST_WIDTH_M: Final = 10.0
_LAND_FROM_M: Final = 30_000.0
"""Narrower maps have no land and places, because those are only right to about 3 km."""
_PLACES: Final = 10
_LETTER: Final = (7.5, 15.0)
"""Average width and height of a letter."""
_LONGEST_LABEL: Final = 22
_LABELS_BEGIN: Final = 60
"""Distance of the grid's labels from the corners."""
_KILOMETRE_M: Final = 1000.0


class SvgMap:
    """A map that is drawn in the order of the calls, with all labels on top.

    Args:
        positions: what must be visible; they may lie on both sides of the antimeridian.
        least_width_m: the map is at least this wide.
    """

    def __init__(self, positions: Sequence[Position], least_width_m: float) -> None:
        latitudes, longitudes = np.array(positions).T
        self._longitude = _middle_longitude(longitudes)
        plane = self._mercator(latitudes, longitudes)
        self._centre = (plane.min(axis=0) + plane.max(axis=0)) / 2
        metres_per_radian = EARTH_RADIUS_M / math.cosh(self._centre[1])
        width = max(
            *np.ptp(plane, axis=0) * WIDTH / _SIZE / _FILLED, max(least_width_m, _LEAST_WIDTH_M) / metres_per_radian
        )
        self._scale = WIDTH / width
        self.width_m = width * metres_per_radian
        self._shapes: list[str] = []
        self._labels: list[str] = []
        self._taken: list[tuple[float, float, float, float]] = []
        if self.width_m >= _LAND_FROM_M:
            self._draw_world()
        self._draw_graticule()
        self._draw_scale()

    def line(self, positions: Sequence[Position], kind: str) -> None:
        """Draw a line or a ring, with the CSS class `kind`."""
        latitudes, longitudes = np.array(positions).T
        plane = self._mercator(latitudes, longitudes)
        plane[:, 0] = np.unwrap(plane[:, 0])
        self._shapes.append(f'<path class="{kind}" d="{_path(self._pixels(plane))}"/>')

    def contour(self, function: Callable[[Array, Array], Array], kind: str, title: str, *, cells: int) -> None:
        """Draw the curve on which a function of latitudes and longitudes is zero, on a grid of `cells` by `cells`."""
        x, y = np.meshgrid(np.linspace(0, WIDTH, cells + 1), np.linspace(0, HEIGHT, cells + 1))
        segments = _zero_segments(x + 1j * y, function(*self._position(x, y)))
        path = "".join(f"M{a.real:.1f} {a.imag:.1f}l{(b - a).real:.1f} {(b - a).imag:.1f}" for a, b in segments)
        self._shapes.append(f'<path class="{kind}" d="{path}"><title>{text(title)}</title></path>')

    def mark(self, position: Position, shape: str, kind: str, title: str, link: str = "") -> None:
        """Draw a symbol, given as an SVG path around the origin; `link` is the id of the element that it leads to."""
        x, y = self._pixel(position)
        if not (0 <= x <= WIDTH and 0 <= y <= HEIGHT):
            return
        moved = f"translate({x:.1f} {y:.1f})"
        mark = f'<path class="{kind}" transform="{moved}" d="{shape}"><title>{text(title)}</title></path>'
        self._shapes.append(f'<a href="#{link}">{mark}</a>' if link else mark)
        self._taken.append((x - 5, y - 5, x + 5, y + 5))

    def label(self, position: Position, name: str, kind: str) -> bool:
        """Write a name beside a position, where it covers nothing. Returns whether there was such a place."""
        name = name if len(name) <= _LONGEST_LABEL else name[: _LONGEST_LABEL - 1] + "…"
        (x, y), width, height = self._pixel(position), _LETTER[0] * len(name), _LETTER[1]
        right, left = (x + 9, y - height / 2, "start", x + 9), (x - 9 - width, y - height / 2, "end", x - 9)
        above, below = (x - width / 2, y - 7 - height, "middle", x), (x - width / 2, y + 7, "middle", x)
        for start, top, anchor, at in (right, left, above, below):
            end, bottom = start + width, top + height
            covers = any(start < c and a < end and top < d and b < bottom for a, b, c, d in self._taken)
            if not covers and start >= 0 and end <= WIDTH and top >= 0 and bottom <= HEIGHT:
                self._taken.append((start, top, end, bottom))
                self._write(at, bottom - 3, name, kind, anchor)
                return True
        return False

    def svg(self, description: str) -> str:
        """Add the largest places that fit, and return the element."""
        if self.width_m >= _LAND_FROM_M:
            self._draw_places()
        sea = "sea" if self.width_m >= _LAND_FROM_M else "blank"
        content = "".join([*self._shapes, *self._labels])
        box = f"0 0 {WIDTH} {HEIGHT}"
        return f'<svg class="{sea}" viewBox="{box}" role="group" aria-label="{text(description)}">{content}</svg>'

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

    def _write(self, x: float, y: float, words: str, kind: str, anchor: str = "start") -> None:
        self._labels.append(f'<text class="{kind}" x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{text(words)}</text>')

    def _draw_world(self) -> None:
        for kind, (plane, starts) in _world().items():
            copies = (plane + np.array([math.radians(turn - self._longitude), 0]) for turn in (-360, 0, 360))
            path = "".join(_visible_paths(self._pixels(copy), starts) for copy in copies)
            self._shapes.append(f'<path class="{kind}" d="{path}"/>')

    def _draw_places(self) -> None:
        names, positions = _places()
        pixels = self._pixels(self._mercator(*positions.T))
        shown = 0
        for index in np.flatnonzero(((pixels > 0) & (pixels < _SIZE)).all(axis=1))[: 4 * _PLACES]:
            if shown < _PLACES and self.label(positions[index], names[index], "place"):
                self._labels.append('<circle class="town" cx="{:.0f}" cy="{:.0f}" r="1.5"/>'.format(*pixels[index]))
                shown += 1

    def _draw_graticule(self) -> None:
        (north, west), (south, east) = self._position(0, 0), self._position(WIDTH, HEIGHT)
        for degrees, name in _ticks(south, north, "NS"):
            y = self._pixel((degrees, self._longitude))[1]
            self._shapes.append(f'<path class="grid" d="M0 {y:.1f}H{WIDTH}"/>')
            if _LABELS_BEGIN / 2 < y < HEIGHT - _LABELS_BEGIN:
                self._write(3, y - 3, name, "tick")
                self._taken.append((0, y - _LETTER[1], _LETTER[0] * len(name), y))
        for degrees, name in _ticks(west, east, "EW"):
            x = (degrees - west) / (east - west) * WIDTH
            self._shapes.append(f'<path class="grid" d="M{x:.1f} 0V{HEIGHT}"/>')
            if x < WIDTH - _LABELS_BEGIN:
                self._write(x + 3, 12, name, "tick")
        self._taken.append((0, 0, WIDTH, _LETTER[1]))

    def _draw_scale(self) -> None:
        metres = _round_down(self.width_m / 4)
        length = metres / self.width_m * WIDTH
        self._labels.append(f'<path class="scale" d="M10 {HEIGHT - 15}v5h{length:.1f}v-5"/>')
        self._write(
            15, HEIGHT - 16, f"{metres:g} m" if metres < _KILOMETRE_M else f"{metres / _KILOMETRE_M:g} km", "name"
        )
        self._taken.append((0, HEIGHT - 30, length + 15, HEIGHT))


def text(words: str) -> str:
    """Escape a user's text for HTML and SVG."""
    return escape(printable(words))


def _middle_longitude(longitudes: Array) -> float:
    """The longitude opposite to the widest gap between the given ones."""
    ordered = np.sort(longitudes % 360)
    gaps = np.diff(ordered, append=ordered[0] + 360)
    return float((ordered[gaps.argmax()] + gaps.max() / 2) % 360 - 180)


def _northing(latitudes: ArrayLike) -> Array:
    return np.asarray(np.arcsinh(np.tan(np.radians(np.clip(latitudes, -_LAST_LATITUDE_DEG, _LAST_LATITUDE_DEG)))))


def _round_down(value: float) -> float:
    """The next lower of 1, 2, 5, 10, 20 and so on."""
    power = 10.0 ** math.floor(math.log10(value))
    return max((factor * power for factor in (2, 5) if factor * power <= value), default=power)


def _ticks(low: float, high: float, hemispheres: str) -> list[tuple[float, str]]:
    """Two to five round degrees in a range, with their names."""
    step = _round_down((high - low) / 2)
    decimals = max(0, -math.floor(math.log10(step)))
    ticks = []
    for index in range(math.ceil(low / step), math.floor(high / step) + 1):
        wrapped = (index * step + 180) % 360 - 180
        ticks.append((index * step, f"{abs(wrapped):.{decimals}f}° {hemispheres[wrapped < 0]}"))
    return ticks


def _path(pixels: Array) -> str:
    return "M" + " ".join(f"{x:.1f} {y:.1f}" for x, y in pixels.tolist())


def _visible_paths(pixels: Array, starts: NDArray[np.intp]) -> str:
    """The lines that begin at `starts`, without the points that make no difference within the picture.

    A point's code says beyond which edges it lies (Cohen-Sutherland). Of a run with the same code, the ends suffice.
    """
    codes = np.concatenate([pixels < 0, pixels > _SIZE], axis=1) @ (1, 2, 4, 8)
    ends = np.append(starts[1:], len(codes))
    jumps = np.diff(np.floor(pixels / 1.5), axis=0, prepend=np.inf).any(axis=1)
    needed = ((codes == 0) & jumps) | (codes != np.roll(codes, 1)) | (codes != np.roll(codes, -1))
    needed[starts] = needed[ends - 1] = True
    visible = np.bitwise_and.reduceat(codes, starts) == 0
    return "".join(_path(pixels[a:b][needed[a:b]]) for a, b in zip(starts[visible], ends[visible], strict=True))


def _zero_segments(grid: NDArray[Any], values: Array) -> list[list[complex]]:
    """Marching squares: a segment for each cell in which the values change sign. Points are complex numbers."""

    def corners(array: NDArray[Any]) -> NDArray[Any]:
        return np.stack([array[:-1, :-1], array[:-1, 1:], array[1:, 1:], array[1:, :-1]], axis=-1)

    points, levels = corners(grid), corners(values)
    next_points, next_levels = np.roll(points, -1, axis=-1), np.roll(levels, -1, axis=-1)
    crossed = (levels < 0) != (next_levels < 0)  # Two or four edges of a cell, so neighbours in the list are pairs.
    share = levels[crossed] / (levels - next_levels)[crossed]
    segments: list[list[complex]] = (points[crossed] + share * (next_points - points)[crossed]).reshape(-1, 2).tolist()
    return segments


def _static(name: str) -> Any:
    return orjson.loads(files("heimdall").joinpath("map", "static", name).read_bytes())


@cache
def _world() -> dict[str, tuple[Array, NDArray[np.intp]]]:
    """For land and borders: the projected points of all lines, and the index at which each line starts."""
    layers = {}
    for feature in _static("world.geojson")["features"]:
        kind, parts = feature["properties"]["kind"], feature["geometry"]["coordinates"]
        lines = [ring for polygon in parts for ring in polygon] if kind == "land" else parts
        longitudes, latitudes = np.array([point for line in lines for point in line]).T
        starts = np.cumsum([0, *map(len, lines[:-1])])
        layers[kind] = (np.stack([np.radians(longitudes), _northing(latitudes)], axis=-1), starts)
    return layers


@cache
def _places() -> tuple[list[str], Array]:
    """Names and positions, largest place first."""
    places = _static("places.json")["places"]
    return [place[0] for place in places], np.array([place[2:4] for place in places])

"""The maps of the page: of one fix with its hyperbolas, and of all fixes with their tracks."""

from array import array
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from itertools import combinations
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import ArrayLike

from heimdall.geo.paths import travel_time_s
from heimdall.output.entries import Found, Mark
from heimdall.output.event_data import Receivers, ellipse_ring, format_motion, largest_ellipse, receivers_of
from heimdall.output.page.svg_map import Frame, SvgMap, text
from heimdall.output.places import Array, Position
from heimdall.output.wording import format_level, is_doubtful, local_xy_m
from heimdall.wire.geo import Point
from heimdall.wire.result import Fix, MeasuredArrival, SecondPosition, SignalPath

_COLOURS: Final = 10
"""Number of the classes `c0`, `c1`, … in page.css."""
_ALL_PAIRS_UP_TO: Final = 4
_CELLS: Final = 64
"""Of the grid on which hyperbolas are traced; a close-up, where they are nearly straight, needs fewer."""
_SYMBOLS_UP_TO: Final = 100
"""More fixes than this become small dots without ellipses, because they would cover each other."""
_NAMED_UP_TO: Final = 20
"""Sources whose names are written on the overview."""
_CLOSE_UP_BELOW: Final = 0.5
"""The overview gets a close-up if its fixes take less than this share of its width."""
_MARK_WITHIN: Final = 4.0
"""A close-up includes the marks that lie within this multiple of its own width."""
_DOT: Final = "M-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0"
_DIAMOND: Final = "M0-6 6 0 0 6-6 0z"
_TRIANGLE: Final = "M0-6 5 4H-5z"
_CROSS: Final = "M-4-4 4 4M-4 4 4-4"
_SQUARE: Final = "M-4-4h8v8h-8z"


class Pair(NamedTuple):
    """Two receivers, and the colour of their hyperbola and correlation."""

    first: MeasuredArrival
    second: MeasuredArrival
    colour: str

    @property
    def name(self) -> str:
        """Both ids; the pair's delay is the first one's arrival minus the second one's."""
        return f"{self.first.id} \u2212 {self.second.id}"


class _Symbol(NamedTuple):
    """A fix that is drawn with its ellipse, and the id of the section that it leads to."""

    fix: Fix
    name: str
    colour: str = ""
    truth: Position | None = None
    link: str = ""


def pairs_of(fix: Fix, *, with_deaf: bool = False) -> list[Pair]:
    """All pairs of a few receivers. Of more, only those with the first to hear, from which the others follow."""
    heard = [one for one in fix.arrivals if one.heard and one.delay_ns is not None]
    heard.sort(key=lambda one: one.delay_ns or 0.0)
    pairs = list(combinations(heard, 2)) if len(heard) <= _ALL_PAIRS_UP_TO else [(heard[0], one) for one in heard[1:]]
    if with_deaf and heard:
        pairs += [(heard[0], one) for one in fix.arrivals if not one.heard]
    # The first colour is that of the fix.
    return [Pair(later, first, f"c{1 + index % (_COLOURS - 1)}") for index, (first, later) in enumerate(pairs)]


def fix_maps(found: Found, marks: Sequence[Mark], colour: str) -> str:
    """The whole network, and a close-up of the ellipses, which are often too small to be seen in it."""
    fix, frame = found.fix, _frame(found.fix)
    receivers, axis_m = receivers_of(fix), largest_ellipse(fix).semi_major_m
    near = [found.at, *_outline(fix), *([found.truth] if found.truth else [])]
    far = [*(at for _, at in receivers), *(_outline(fix.second_position) if fix.second_position else ())]
    network = SvgMap([*near, *far, *(mark.at for mark in marks)], 0 if receivers else 20 * axis_m, frame)
    close = _close_up(near, 3 * axis_m, marks, frame)
    pairs, symbols = pairs_of(fix), [_Symbol(fix, "Fix", colour, found.truth)]
    for drawing in (network, close):
        cells = max(8, round(_CELLS * min(1, drawing.width_m / network.width_m)))
        for pair in pairs:
            drawing.contour(partial(_misfit_s, fix, pair), f"hyperbola {pair.colour}", pair.name, cells=cells)
        _draw(drawing, symbols, receivers, marks)
    curves = " Each line holds the places that fit the delay between two receivers." if pairs else ""
    levels = " and ".join(map(format_level, sorted(fix.ellipses, key=lambda ellipse: ellipse.confidence)))
    inside = f"If the model is right, the transmitter lies within the ellipse with a probability of {levels}."
    legend = _legend(symbols, receivers, marks)
    return _figures([(network, "The network", f"{legend}.{curves}"), (close, "Close-up", inside)])


class Overview:
    """Any number of fixes with their tracks, at 16 bytes for each."""

    def __init__(self, marks: Sequence[Mark]) -> None:
        self._marks = marks
        self._symbols: list[_Symbol] = []
        self._dots: dict[str, array[float]] = defaultdict(lambda: array("d"))
        self._tracks: dict[tuple[str, str], array[float]] = defaultdict(lambda: array("d"))
        self._motions: dict[str, str] = {}
        self._colours: dict[str, str] = {}
        self._latest: dict[str, Position] = {}
        self._receivers: Receivers = {}

    def add(self, found: Found, source: str | None, link: str) -> str:
        """Add a fix, and return the class of its source's colour; empty if it has no source."""
        fix, colour = found.fix, ""
        if source is not None:
            colour = self._colours.setdefault(source, f"c{len(self._colours) % _COLOURS}")
            self._latest[source] = found.at
        if len(self._symbols) <= _SYMBOLS_UP_TO:
            self._symbols.append(_Symbol(fix, found.name, colour, found.truth, link))
        self._dots[_kind("dots", fix, colour)].extend(found.at)
        if track := found.track:
            self._tracks[found.track_name, colour].extend((track.latitude, track.longitude))
            self._motions[found.track_name] = format_motion(track)
        for key, heard in receivers_of(fix).items():
            self._receivers[key] = heard or self._receivers.get(key, False)
        return colour

    def maps(self) -> str:
        """The network, and a close-up if the fixes are small in it."""
        frame = _frame(self._symbols[0].fix)
        near = np.concatenate([_positions(dots) for dots in self._dots.values()])
        near = np.array([*near, *(one.truth for one in self._symbols if one.truth)])
        seconds = [_at(one.fix.second_position) for one in self._symbols if one.fix.second_position]
        far = [*(at for _, at in self._receivers), *seconds, *(mark.at for mark in self._marks)]
        least_m = 4 * float(np.median([largest_ellipse(one.fix).semi_major_m for one in self._symbols]))
        network, close = SvgMap([*near, *far], least_m, frame), _close_up(list(near), least_m, self._marks, frame)
        legend = _legend(self._symbols, self._receivers, self._marks) + (", ■&nbsp;end of a track" * bool(self._tracks))
        if len(self._symbols) > _SYMBOLS_UP_TO and any("doubtful" in kind for kind in self._dots):
            legend += ". Doubtful fixes are pale"
        figures = [(network, "All fixes", f"{legend}.")]
        if close.width_m < _CLOSE_UP_BELOW * network.width_m:
            figures.append((close, "Close-up", "Lines are tracks." if self._tracks else "The fixes alone."))
        for drawing, _, _ in figures:
            self._draw(drawing)
        return _figures(figures) + self._track_list()

    def _draw(self, drawing: SvgMap) -> None:
        few = len(self._symbols) <= _SYMBOLS_UP_TO
        for kind, dots in () if few else self._dots.items():
            drawing.dots(_positions(dots), kind)
        _draw(drawing, self._symbols if few else [], self._receivers, self._marks)
        for (name, colour), positions in self._tracks.items():
            drawing.line(list(_positions(positions)), f"track {colour}".strip())
            drawing.mark((positions[-2], positions[-1]), _SQUARE, f"track end {colour}".strip(), name)
        for source, at in self._latest.items() if len(self._latest) <= _NAMED_UP_TO else ():
            drawing.label(at, source, f"source name {self._colours[source]}")

    def _track_list(self) -> str:
        items = "".join(
            f'<li><b class="swatch {colour or "c1"}">{text(name)}</b>: {self._motions[name]}</li>'
            for name, colour in list(self._tracks)[:_SYMBOLS_UP_TO]
        )
        return f'<ul class="tracks" aria-label="Tracks">{items}</ul>' if items else ""


def _close_up(near: Sequence[Position], least_width_m: float, marks: Sequence[Mark], frame: Frame | None) -> SvgMap:
    close = SvgMap(near, least_width_m, frame)
    nearby = [mark.at for mark in marks if close.shows(mark.at, _MARK_WITHIN)]
    return SvgMap([*near, *nearby], least_width_m, frame) if nearby else close


def _draw(drawing: SvgMap, symbols: Sequence[_Symbol], receivers: Receivers, marks: Sequence[Mark]) -> None:
    for fix, _, colour, _, _ in symbols:
        for ellipse in fix.ellipses if len(symbols) == 1 else [largest_ellipse(fix)]:
            kind = _kind("ellipse" if len(symbols) <= _NAMED_UP_TO else "ellipse faint", fix, colour)
            drawing.line(ellipse_ring(fix.position, ellipse), kind)
        if second := fix.second_position:
            drawing.line(_outline(second), "ellipse second")
    for (name, at), heard in receivers.items():
        drawing.mark(at, _TRIANGLE, "receiver" if heard else "receiver deaf", name)
    for fix, name, colour, truth, link in symbols:
        if truth:
            drawing.mark(truth, _CROSS, "truth", "True position")
        if fix.second_position:
            drawing.mark(_at(fix.second_position), _DIAMOND, "fix second", f"{name}: second position", link)
        drawing.mark(_at(fix), _DOT, _kind("fix", fix, colour), name, link)
    for mark in marks:
        drawing.mark(mark.at, _CROSS, "truth", mark.name)
    for name, at in (*marks, *receivers):
        drawing.label(at, name, "name")


def _kind(shape: str, fix: Fix, colour: str) -> str:
    return " ".join(filter(None, [shape, "doubtful" * is_doubtful(fix), colour]))


def _figures(figures: Sequence[tuple[SvgMap, str, str]]) -> str:
    content = "".join(
        f"<figure>{drawing.svg(name)}<figcaption><b>{name}.</b> {caption}</figcaption></figure>"
        for drawing, name, caption in figures
    )
    return f'<div class="maps">{content}</div>'


def _legend(symbols: Sequence[_Symbol], receivers: Receivers, marks: Sequence[Mark]) -> str:
    many = len(symbols) > _SYMBOLS_UP_TO
    signs = {
        "● fix": many or not all(is_doubtful(one.fix) for one in symbols),
        "○ doubtful fix": not many and any(is_doubtful(one.fix) for one in symbols),
        "◆ second position": not many and any(one.fix.second_position for one in symbols),
        "\u00d7 true position": not many and any(one.truth for one in symbols),
        "\u00d7 known site": bool(marks),
        "▲ receiver": True in receivers.values(),
        "△ receiver that did not hear it": False in receivers.values(),
    }
    return ", ".join(sign.replace(" ", "&nbsp;", 1) for sign, used in signs.items() if used)


def _frame(fix: Fix) -> Frame | None:
    return partial(local_xy_m, fix) if fix.local_position else None


def _positions(pairs: "array[float]") -> Array:
    return np.array(pairs).reshape(-1, 2)


def _at(place: Fix | SecondPosition | Point) -> Position:
    at = place if isinstance(place, Point) else place.position
    return at.latitude, at.longitude


def _outline(place: Fix | SecondPosition) -> list[Position]:
    return ellipse_ring(place.position, largest_ellipse(place))


def _misfit_s(fix: Fix, pair: Pair, latitudes: Array, longitudes: Array) -> Array:
    """By how much the travel times from these places to two receivers differ more than was measured.

    The measurement is taken from the fix and its residuals where there are any. That cancels the differences between
    `_travel_s` and the model's own geometry, which would move the curves out of a close-up.
    """
    misfits = []
    known = pair.first.residual_ns is not None and pair.second.residual_ns is not None
    for one in (pair.first, pair.second):
        if known:
            measured_s = _travel_s(*_at(fix), one.geolocation, fix.path) + 1e-9 * (one.residual_ns or 0.0)
        else:
            measured_s = np.asarray(1e-9 * (one.delay_ns or 0.0))
        misfits.append(_travel_s(latitudes, longitudes, one.geolocation, fix.path) - measured_s)
    return misfits[0] - misfits[1]


def _travel_s(latitudes: ArrayLike, longitudes: ArrayLike, receiver: Point, path: SignalPath | None) -> Array:
    if path is None or path.height_m is None or path.propagation not in ("sky", "line_of_sight"):
        return travel_time_s((latitudes, longitudes, 0.0), (*_at(receiver), 0.0))
    ends = (latitudes, longitudes, path.height_m), (*_at(receiver), receiver.altitude_m)
    return travel_time_s(*ends, "sky" if path.propagation == "sky" else "line_of_sight")

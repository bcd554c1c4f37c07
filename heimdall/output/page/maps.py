"""Draw the HTML report's maps: single fixes with their hyperbolas, and an overview with tracks."""

from array import array
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from itertools import combinations, cycle
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import ArrayLike

from heimdall.numerics.geo.paths import travel_time_s
from heimdall.output.entries import Found, Mark
from heimdall.output.event_data import Receivers, ellipse_ring, format_motion, largest_ellipse, moved, receivers_of
from heimdall.output.page.regions import regions_of
from heimdall.output.page.svg_map import Frame, SvgMap, text
from heimdall.output.places import Array, Position
from heimdall.output.wording import format_level, is_doubtful, local_xy_m
from heimdall.wire.geo import Point
from heimdall.wire.result import Fix, MeasuredArrival, SecondPosition, SignalPath

_COLOURS: Final = 10
"""Number of colour classes (`c0`, `c1`, …) defined in page.css."""
_ALL_PAIRS_UP_TO: Final = 4
_CELLS: Final = 64
"""Grid cells per axis for tracing hyperbolas. Close-ups use fewer, as the curves are nearly straight there."""
_SYMBOLS_UP_TO: Final = 100
"""Maximum number of fixes drawn with ellipses. With more, all become small dots, to avoid clutter."""
_BOLD_UP_TO: Final = 20
"""Maximum number of ellipses drawn at full strength. With more, all are drawn faintly."""
_FILLED_UP_TO: Final = 3
"""Maximum number of ellipses drawn filled. With more, only outlines are drawn, as the fills would pile up."""
_UNFOLDED_UP_TO: Final = 6
_KEPT: Final = 1000
"""Number of recent points that a live monitoring map keeps for each track and each dot colour.

Older points are dropped in bulk, once twice this number have accumulated.
"""
_CLOSE_UP_BELOW: Final = 0.5
"""Threshold for adding a close-up map: the fixes span less than this fraction of the overview map's width."""
_MARK_WITHIN: Final = 4.0
"""Largest factor by which a map is enlarged to include known sites and search circles."""
_DOT: Final = "M-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0"
_DIAMOND: Final = "M0-6 6 0 0 6-6 0z"
_TRIANGLE: Final = "M0-6 5 4H-5z"
_CROSS: Final = "M-7-7 7 7M-7 7 7-7"
"""SVG path of the cross that marks known positions. It is large enough to show behind a fix's symbol."""
_SQUARE: Final = "M-4-4h8v8h-8z"


class Pair(NamedTuple):
    """Two receivers, and the colour of their hyperbola and correlation."""

    first: MeasuredArrival
    second: MeasuredArrival
    colour: str

    @property
    def name(self) -> str:
        """The pair's label, "first - second", which matches the sign of its delay."""
        return f"{self.first.id} \u2212 {self.second.id}"


class _Symbol(NamedTuple):
    """A fix to draw with its ellipse. `answer` is the number of the report section that it links to."""

    fix: Fix
    name: str
    colour: str = ""
    truth: Position | None = None
    answer: int | None = None


def pairs_of(fix: Fix, *, with_deaf: bool = False) -> list[Pair]:
    """Return the receiver pairs to plot for a fix.

    With up to four receivers, all pairs are used. With more, each is paired with the earliest arrival. `with_deaf` adds
    pairs for the receivers that did not detect the signal.
    """
    heard = [arrival for arrival in fix.arrivals if arrival.heard and arrival.delay_ns is not None]
    heard.sort(key=lambda arrival: arrival.delay_ns or 0.0)
    pairs = (
        list(combinations(heard, 2))
        if len(heard) <= _ALL_PAIRS_UP_TO
        else [(heard[0], arrival) for arrival in heard[1:]]
    )
    if with_deaf and heard:
        pairs += [(heard[0], arrival) for arrival in fix.arrivals if not arrival.heard]
    # The first colour is that of the fix.
    return [Pair(later, first, f"c{1 + index % (_COLOURS - 1)}") for index, (first, later) in enumerate(pairs)]


def fix_maps(found: Found, marks: Sequence[Mark], colour: str) -> str:
    """Render two maps of a fix: the whole receiver network, and a close-up of the error ellipses."""
    fix, frame = found.fix, _frame(found.fix)
    receivers, axis_m = receivers_of(fix), largest_ellipse(fix).semi_major_m
    near = [found.at, *_outline(fix), *([found.truth] if found.truth else [])]
    far = [*(at for _, at in receivers), *(_outline(fix.second_position) if fix.second_position else ())]
    regions = regions_of(fix)
    far += [at for region in regions[:1] for ring in region.rings for at in ring]
    circles = _circles([fix])
    network = _network([*near, *far, *(mark.at for mark in marks)], 0 if receivers else 20 * axis_m, circles, frame)
    close = _close_up(near, 3 * axis_m, marks, frame)
    pairs, symbols = pairs_of(fix), [_Symbol(fix, "Fix", colour, found.truth)]
    for drawing in (network, close):
        cells = max(8, round(_CELLS * min(1, drawing.width_m / network.width_m)))
        for region in regions:
            drawing.line(region.rings, f"region {colour}".strip())
        for pair in pairs:
            misfit_s = partial(_misfit_s, fix, pair)
            drawing.contour(misfit_s, f"hyperbola {pair.colour}", pair.name, cells=cells, focus=found.at)
        _draw(drawing, symbols, receivers, circles, filled=not regions)
        _draw_sites(drawing, symbols, receivers, marks)
    curves = " Each line joins the positions that match the delay between two receivers." if pairs else ""
    levels = " and ".join(map(format_level, sorted(fix.ellipses, key=lambda ellipse: ellipse.confidence)))
    inside = (
        f"If the model is right, each ellipse contains the transmitter with the probability of its level ({levels})."
    )
    if regions:
        curves += " The light shading is the 95 % confidence region, and the dark shading the 68 % region."
        inside = "The ellipse is only an approximation here. Use the shaded regions instead."
    legend = _legend(symbols, receivers, marks)
    return _figures([(network, "The network", f"{legend}.{curves}"), (close, "Close-up", inside)])


class Overview:
    """The overview map of any number of fixes and their tracks. It needs about 16 bytes per fix.

    Args:
        is_monitor: whether a new fix replaces its transmitter's previous one, which remains as a dot for a while.
    """

    def __init__(self, marks: Sequence[Mark], *, is_monitor: bool) -> None:
        self._marks, self._is_monitor = marks, is_monitor
        self._symbols: dict[int | None, _Symbol] = {}
        self._taps: dict[int, Position] = {}
        self._dots: dict[str, array[float]] = defaultdict(lambda: array("d"))
        self._tracks: dict[tuple[str, str], array[float]] = defaultdict(lambda: array("d"))
        self._motions: dict[str, str] = {}
        self._colours: dict[str, str] = {}
        self._latest: dict[str, Position] = {}
        self._receivers: Receivers = {}
        self._palette = cycle(range(_COLOURS))

    def add(self, found: Found, source: str | None, answer: int | None) -> str:
        """Add a fix, linked to the report section numbered `answer` if it has one. Return its CSS colour class."""
        fix, colour = found.fix, ""
        if source is not None:
            colour = self._colours[source] = self._colours.get(source) or f"c{next(self._palette)}"
            self._latest[source] = found.at
        if self._is_monitor or len(self._symbols) <= _SYMBOLS_UP_TO:
            self._symbols[answer] = _Symbol(fix, found.name, colour, found.truth, answer)
        if answer is not None:
            self._taps[answer] = found.at
        self._extend(self._dots[_kind("dots", fix, colour)], found.at)
        if track := found.track:
            self._extend(self._tracks[found.track_name, colour], (track.latitude, track.longitude))
            self._motions[found.track_name] = format_motion(track)
        for key, heard in receivers_of(fix).items():
            self._receivers[key] = heard or self._receivers.get(key, False)
        return colour

    def add_earlier(self, found: Found, colour: str) -> None:
        """Add a fix as a plain dot, because a newer fix of the same transmitter is already shown."""
        self._extend(self._dots[_kind("dots", found.fix, colour)], found.at)

    def forget(self, source: str, answer: int) -> None:
        """Remove a transmitter's symbol and track from a live monitoring map."""
        del self._symbols[answer], self._taps[answer], self._latest[source]
        self._tracks.pop((source, self._colours.pop(source)), None)
        self._motions.pop(source, None)

    def maps(self) -> str:
        """Render the map of all fixes and receivers, plus a close-up if the fixes cover only a small part of it."""
        symbols = list(self._symbols.values())
        frame = _frame(symbols[0].fix)
        near = np.concatenate([_positions(dots) for dots in self._dots.values()])
        near = np.array([*near, *self._taps.values(), *(symbol.truth for symbol in symbols if symbol.truth)])
        seconds = [_at(symbol.fix.second_position) for symbol in symbols if symbol.fix.second_position]
        far = [*(at for _, at in self._receivers), *seconds, *(mark.at for mark in self._marks)]
        least_m = 4 * float(np.median([largest_ellipse(symbol.fix).semi_major_m for symbol in symbols]))
        circles = _circles([symbol.fix for symbol in symbols])
        network = _network([*near, *far], least_m, circles, frame)
        close = _close_up(list(near), least_m, self._marks, frame)
        legend = _legend(symbols, self._receivers, self._marks)
        if self._tracks:
            legend += ", ■&nbsp;end of a track"
        if len(symbols) > _SYMBOLS_UP_TO and any("doubtful" in kind for kind in self._dots):
            legend += ". Fixes that failed a quality check are pale"
        figures = [(network, "All fixes", f"{legend}.{' Small dots are earlier fixes.' if self._is_monitor else ''}")]
        if close.width_m < _CLOSE_UP_BELOW * network.width_m:
            figures.append((close, "Close-up", "Lines are tracks." if self._tracks else "Zoomed in on the fixes."))
        for drawing, _, _ in figures:
            self._draw(drawing, symbols if len(symbols) <= _SYMBOLS_UP_TO else [], circles)
        return _figures(figures) + self._track_list()

    def _extend(self, positions: array[float], at: Position) -> None:
        positions.extend(at)
        if self._is_monitor and len(positions) > 4 * _KEPT:
            del positions[: -2 * _KEPT]

    def _draw(self, drawing: SvgMap, symbols: Sequence[_Symbol], circles: Sequence[Array]) -> None:
        for kind, dots in self._dots.items() if self._is_monitor or not symbols else ():
            drawing.dots(_positions(dots), kind)
        _draw(drawing, symbols, self._receivers, circles, filled=len(symbols) <= _FILLED_UP_TO)
        drawing.taps([*self._taps.items(), *_second_taps(symbols)])
        for (name, colour), positions in self._tracks.items():
            drawing.line([_positions(positions)], f"track {colour}".strip())
            drawing.mark((positions[-2], positions[-1]), _SQUARE, f"track end {colour}".strip(), name)
        _draw_sites(drawing, symbols, self._receivers, self._marks)
        for source, at in self._latest.items() if len(self._latest) <= _SYMBOLS_UP_TO else ():
            drawing.label(at, source, f"source name {self._colours[source]}")

    def _track_list(self) -> str:
        items = "".join(
            f'<li><b class="swatch {colour or "c1"}">{text(name)}</b>: {self._motions[name]}</li>'
            for name, colour in list(self._tracks)[:_SYMBOLS_UP_TO]
        )
        listed = f'<ul class="tracks" aria-label="Tracks">{items}</ul>' if items else ""
        folded = f'<details class="legend"><summary>{len(self._tracks):,} tracks</summary>{listed}</details>'
        return folded if len(self._tracks) > _UNFOLDED_UP_TO else listed


def _second_taps(symbols: Sequence[_Symbol]) -> list[tuple[int, Position]]:
    return [(n, _at(fix.second_position)) for fix, _, _, _, n in symbols if fix.second_position and n is not None]


def _circles(fixes: Sequence[Fix]) -> list[Array]:
    """Return the outline of each distinct search circle (`within`) that the fixes' jobs specified."""
    stated = dict.fromkeys(
        (_at(fix.within.centre), fix.within.radius_m) for fix in fixes if fix.within and fix.within.centre
    )
    bearings = np.radians(np.arange(0, 361, 2))
    return [np.column_stack(moved(centre, np.asarray(radius_m), bearings)) for centre, radius_m in stated]


def _network(shown: Sequence[Position], least_width_m: float, circles: Sequence[Array], frame: Frame | None) -> SvgMap:
    """Create the network map, enlarged to include the search circles unless they are much larger than it."""
    network = SvgMap(shown, least_width_m, frame)
    outlines = [at for circle in circles if all(network.shows(at, _MARK_WITHIN) for at in circle) for at in circle]
    return SvgMap([*shown, *outlines], least_width_m, frame) if outlines else network


def _close_up(near: Sequence[Position], least_width_m: float, marks: Sequence[Mark], frame: Frame | None) -> SvgMap:
    close = SvgMap(near, least_width_m, frame)
    nearby = [mark.at for mark in marks if close.shows(mark.at, _MARK_WITHIN)]
    return SvgMap([*near, *nearby], least_width_m, frame) if nearby else close


def _draw(
    drawing: SvgMap, symbols: Sequence[_Symbol], receivers: Receivers, circles: Sequence[Array], *, filled: bool
) -> None:
    if circles:
        drawing.line(circles, "within")
    shape = "ellipse" if filled else "ellipse bare"
    if len(symbols) > _BOLD_UP_TO:
        shape += " faint"
    for fix, _, colour, _, _ in symbols:
        for ellipse in fix.ellipses if len(symbols) == 1 else [largest_ellipse(fix)]:
            drawing.line([ellipse_ring(fix.position, ellipse)], _kind(shape, fix, colour))
        if second := fix.second_position:
            drawing.line([_outline(second)], f"{shape} second")
        if fix.candidates and len(symbols) == 1:
            drawing.line([ellipse_ring(each.position, each.ellipse) for each in fix.candidates], f"{shape} second")
    for (name, at), heard in receivers.items():
        drawing.mark(at, _TRIANGLE, "receiver" if heard else "receiver deaf", name)
    for fix, name, colour, _, answer in symbols:
        if fix.second_position:
            drawing.mark(_at(fix.second_position), _DIAMOND, "fix second", f"{name}: second position", answer)
        drawing.mark(_at(fix), _DOT, _kind("fix", fix, colour), name, answer)


def _draw_sites(drawing: SvgMap, symbols: Sequence[_Symbol], receivers: Receivers, marks: Sequence[Mark]) -> None:
    """Draw true positions, known sites and labels. Call this last, so that fixes and tracks do not hide them."""
    for symbol in symbols:
        if symbol.truth:
            drawing.mark(symbol.truth, _CROSS, "truth", "True position")
    for mark in marks:
        drawing.mark(mark.at, _CROSS, "truth", mark.name)
    for name, at in (*marks, *receivers):
        drawing.label(at, name, "name")


def _kind(shape: str, fix: Fix, colour: str) -> str:
    return " ".join(filter(None, [shape, "doubtful" if is_doubtful(fix) else "", colour]))


def _figures(figures: Sequence[tuple[SvgMap, str, str]]) -> str:
    content = "".join(
        f"<figure>{drawing.svg(name)}<figcaption><b>{name}.</b> {caption}</figcaption></figure>"
        for drawing, name, caption in figures
    )
    return f'<div class="maps">{content}</div>'


def _legend(symbols: Sequence[_Symbol], receivers: Receivers, marks: Sequence[Mark]) -> str:
    many = len(symbols) > _SYMBOLS_UP_TO
    signs = {
        "● fix": many or not all(is_doubtful(symbol.fix) for symbol in symbols),
        "○ doubtful fix": not many and any(is_doubtful(symbol.fix) for symbol in symbols),
        "◆ second position": not many and any(symbol.fix.second_position for symbol in symbols),
        "◌ candidate position": len(symbols) == 1 and bool(symbols[0].fix.candidates),
        "\u00d7 true position": not many and any(symbol.truth for symbol in symbols),
        "\u00d7 known site": bool(marks),
        "◌ search area (within)": any(symbol.fix.within for symbol in symbols),
        "▲ receiver": True in receivers.values(),
        "△ receiver that did not detect the signal": False in receivers.values(),
    }
    return ", ".join(sign.replace(" ", "&nbsp;", 1) for sign, used in signs.items() if used)


def _frame(fix: Fix) -> Frame | None:
    return partial(local_xy_m, fix) if fix.local_position else None


def _positions(pairs: array[float]) -> Array:
    return np.array(pairs).reshape(-1, 2)


def _at(place: Fix | SecondPosition | Point) -> Position:
    at = place if isinstance(place, Point) else place.position
    return at.latitude, at.longitude


def _outline(place: Fix | SecondPosition) -> list[Position]:
    return ellipse_ring(place.position, largest_ellipse(place))


def _misfit_s(fix: Fix, pair: Pair, latitudes: Array, longitudes: Array) -> Array:
    """Return a receiver pair's predicted minus measured TDOA at the given positions. It is zero on their hyperbola.

    Where possible, the measured TDOA is reconstructed from the fix and its residuals. This module computes travel times
    slightly differently from the model. With the raw measurement, that difference could shift the hyperbola off a
    close-up map.
    """
    misfits = []
    known = pair.first.residual_ns is not None and pair.second.residual_ns is not None
    for arrival in (pair.first, pair.second):
        if known:
            measured_s = _travel_s(*_at(fix), arrival.geolocation, fix.path) + 1e-9 * (arrival.residual_ns or 0.0)
        else:
            measured_s = np.asarray(1e-9 * (arrival.delay_ns or 0.0))
        misfits.append(_travel_s(latitudes, longitudes, arrival.geolocation, fix.path) - measured_s)
    return misfits[0] - misfits[1]


def _travel_s(latitudes: ArrayLike, longitudes: ArrayLike, receiver: Point, path: SignalPath | None) -> Array:
    if path is None or path.height_m is None or path.propagation not in ("sky", "line_of_sight"):
        return travel_time_s((latitudes, longitudes, 0.0), (*_at(receiver), 0.0))
    ends = (latitudes, longitudes, path.height_m), (*_at(receiver), receiver.altitude_m)
    return travel_time_s(*ends, "sky" if path.propagation == "sky" else "line_of_sight")

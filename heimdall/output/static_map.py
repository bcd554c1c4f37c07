"""Write answers as one HTML page with maps. It has no scripts, and loads nothing."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.resources import files
from itertools import combinations
from pathlib import Path
from typing import Final

import numpy as np
from geographiclib.constants import Constants
from numpy.typing import ArrayLike

from heimdall.output.event_data import EARTH_RADIUS_M, ellipse_ring, fix_rows, largest_ellipse, problem_lines
from heimdall.output.svg_map import Array, Position, SvgMap, text
from heimdall.output.terminal import format_capture, format_decimal, format_length, is_doubtful, warnings
from heimdall.wire.geo import Point
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, Fix, JobFields, JobResult, MeasuredArrival, SecondPosition, SignalPath

_DRAWN: Final = 100
"""Number of fixes that get maps of their own, which take about 50 kB each."""
_ALL_PAIRS_UP_TO: Final = 4
_LIGHT_M_PER_NS: Final = 0.299792458
_DOT: Final = "M-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0"
_DIAMOND: Final = "M0-6 6 0 0 6-6 0z"
_TRIANGLE: Final = "M0-6 5 4H-5z"
_CROSS: Final = "M-4-4 4 4M-4 4 4-4"
_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>Heimdall: {title}</title>
<style>{style}</style>
<main><h1>{title}</h1>
{content}
</main>
<footer>Made by Heimdall. Land and borders: Natural Earth, right to about 3 km. Places: GeoNames (CC BY 4.0).</footer>
</html>
"""


@dataclass(frozen=True, slots=True)
class _JobFix:
    """A fix with its job, and the true position if that is known."""

    fix: Fix
    job: JobFields
    truth: Position | None


def write_map(
    path: Path, answers: Sequence[tuple[str, JobResult | Problem]], truths: Sequence[Position | None] | None = None
) -> None:
    """Write a page that shows where each fix is, and why.

    Args:
        path: the HTML file.
        answers: each with a name, such as that of its file.
        truths: latitude and longitude of the transmitter, for each answer.

    Raises:
        OSError: the file cannot be written.
    """
    entries = list(_entries(answers, truths or [None] * len(answers)))
    if len(entries) == 1:
        title, entry = entries[0]
        content = f'<p class="answer">{_headline(entry)}</p>{_section(entry, drawn=True)}'
    else:
        located = sum(isinstance(entry, _JobFix) for _, entry in entries)
        title, content = f"{located} of {len(entries)} located", _several(entries)
    style = files("heimdall.output").joinpath("static_map.css").read_text("utf-8")
    Path(path).write_text(_PAGE.format(title=text(title), style=style, content=content), "utf-8")


def _entries(
    answers: Sequence[tuple[str, JobResult | Problem]], truths: Sequence[Position | None]
) -> Iterator[tuple[str, _JobFix | Problem]]:
    """A name and an outcome for each sample."""
    for (name, answer), truth in zip(answers, truths, strict=True):
        if isinstance(answer, BatchResult):
            for one in answer.predictions:
                yield f"{name}[{one.sample}]", one if isinstance(one, Problem) else _JobFix(one, answer, truth)
        else:
            yield name, answer if isinstance(answer, Problem) else _JobFix(answer, answer, truth)


def _several(entries: Sequence[tuple[str, _JobFix | Problem]]) -> str:
    """One map of all fixes, and a section for each answer, which a click on its fix or its line opens."""
    located = {f"answer-{index}": (name, one) for index, (name, one) in enumerate(entries) if isinstance(one, _JobFix)}
    parts, drawn = [], list(located)[:_DRAWN]
    if located:
        more = f" Only the first {_DRAWN} fixes have maps of their own." if len(located) > _DRAWN else ""
        caption = f"{_legend([one for _, one in located.values()])}. Click a fix or a line below for details.{more}"
        parts.append(f'<div class="maps">{_figure(_overview(located), "All fixes", caption)}</div>')
    for index, (name, entry) in enumerate(entries):
        count = len(warnings(entry.fix)) if isinstance(entry, _JobFix) else 0
        warned = f"<span>⚠ {count} warning{'s' * (count > 1)}</span>" if count else ""
        section = _section(entry, drawn=f"answer-{index}" in drawn)
        parts.append(
            f"<details{'' if located else ' open'}><summary><span><b>{text(name)}</b></span>{_headline(entry)}{warned}"
            f'</summary><section id="answer-{index}">{section}</section></details>'
        )
    return "\n".join(parts)


def _headline(entry: _JobFix | Problem) -> str:
    if isinstance(entry, Problem):
        return f'<span class="problem">No position: {text(entry.title)}</span>'
    largest = largest_ellipse(entry.fix)
    axes = f"±{format_length(largest.semi_major_m)} by ±{format_length(largest.semi_minor_m)}"
    return f"<span>{format_decimal(entry.fix.position)}</span><span>{axes} ({largest.confidence * 100:g} %)</span>"


def _section(entry: _JobFix | Problem, *, drawn: bool) -> str:
    if isinstance(entry, Problem):
        return "".join(f"<p>{text(line)}</p>" for line in problem_lines(entry))
    fix, job = entry.fix, entry.job
    items = "".join(f"<li>{text(warning)}</li>" for warning in warnings(fix))
    rows = [*fix_rows(fix, job), ("Captured", format_capture(job)), ("Session", job.session_id), ("Job", job.job_id)]
    facts = "".join(f'<tr><th scope="row">{name}</th><td>{text(value)}</td></tr>' for name, value in rows if value)
    warned = f'<ul class="warnings" aria-label="Warnings">{items}</ul>' if items else ""
    return f"{warned}{_maps(entry) if drawn else ''}{_receiver_table(fix.arrivals)}<table>{facts}</table>"


def _receiver_table(arrivals: Sequence[MeasuredArrival]) -> str:
    """What was measured at each receiver. Times are in nanoseconds, because 1 ns is 0.3 m."""
    if not arrivals:
        return ""

    def cell(value: float | None, form: str) -> str:
        return "<td>\u2013</td>" if value is None else f"<td>{value:{form}}</td>"

    names = ("Receiver", "Heard", "Coherence", "Delay (ns)", "Frequency offset (Hz)", "Residual (ns)")
    head = "".join(f'<th scope="col">{name}</th>' for name in names)
    rows = "".join(
        f"<tr><td>{text(one.id)}</td><td>{'yes' if one.heard else 'no'}</td>{cell(one.coherence, '.2f')}"
        f"{cell(one.delay_ns, '+z,.0f')}{cell(one.offset_hz, '+z.2f')}{cell(one.residual_ns, '+z,.1f')}</tr>"
        for one in arrivals
    )
    return f'<div class="scroll" tabindex="0"><table class="receivers"><tr>{head}</tr>{rows}</table></div>'


def _maps(located: _JobFix) -> str:
    """The whole network, and a close-up of the ellipses, which are often too small to be seen in it."""
    fix = located.fix
    receivers, axis_m = _receivers(fix), largest_ellipse(fix).semi_major_m
    near = [_at(fix), *_outline(fix), *([located.truth] if located.truth else [])]
    far = [*(at for _, at in receivers), *(_outline(fix.second_position) if fix.second_position else ())]
    network = SvgMap(near + far, 0 if receivers else 20 * axis_m)
    close = SvgMap(near, 3 * axis_m)
    pairs = _pairs(fix)
    for drawing, cells in ((network, 64), (close, max(8, round(64 * min(1, close.width_m / network.width_m))))):
        for pair in pairs:
            drawing.contour(partial(_misfit_m, fix, pair), "hyperbola", f"{pair[0].id} and {pair[1].id}", cells=cells)
        _draw(drawing, {"": ("Fix", located)})
    curves = " Each line holds the places that fit the delay between two receivers." if pairs else ""
    levels = " and ".join(f"{level * 100:g} %" for level in sorted(one.confidence for one in fix.ellipses))
    inside = f"If the model is right, the transmitter lies within the ellipse with a probability of {levels}."
    figures = _figure(network, "The network", f"{_legend([located])}.{curves}") + _figure(close, "Close-up", inside)
    return f'<div class="maps">{figures}</div>'


def _overview(located: dict[str, tuple[str, _JobFix]]) -> SvgMap:
    positions: list[Position] = []
    for _, one in located.values():
        positions += [_at(one.fix), *(at for _, at in _receivers(one.fix)), *([one.truth] if one.truth else [])]
        positions += [_at(one.fix.second_position)] if one.fix.second_position else []
    smallest_m = min(largest_ellipse(one.fix).semi_major_m for _, one in located.values())
    drawing = SvgMap(positions, 4 * smallest_m)
    _draw(drawing, located)
    return drawing


def _draw(drawing: SvgMap, located: dict[str, tuple[str, _JobFix]]) -> None:
    """Draw ellipses, receivers and fixes. `located` has a name and a fix by the id that the fix links to."""
    receivers: dict[tuple[str, Position], bool] = {}
    for _, one in located.values():
        fix = one.fix
        for ellipse in fix.ellipses if len(located) == 1 else [largest_ellipse(fix)]:
            drawing.line(ellipse_ring(fix.position, ellipse), "ellipse doubtful" if is_doubtful(fix) else "ellipse")
        if second := fix.second_position:
            drawing.line(_outline(second), "ellipse second")
        receivers |= {key: heard or receivers.get(key, False) for key, heard in _receivers(fix).items()}
    for (name, at), heard in receivers.items():
        drawing.mark(at, _TRIANGLE, "receiver" if heard else "receiver deaf", name)
    for link, (name, one) in located.items():
        if one.truth:
            drawing.mark(one.truth, _CROSS, "truth", "True position")
        if one.fix.second_position:
            drawing.mark(_at(one.fix.second_position), _DIAMOND, "fix second", f"{name}: second position", link)
        drawing.mark(_at(one.fix), _DOT, "fix doubtful" if is_doubtful(one.fix) else "fix", name, link)
    for name, at in receivers:
        drawing.label(at, name, "name")


def _figure(drawing: SvgMap, name: str, caption: str) -> str:
    return f"<figure>{drawing.svg(name)}<figcaption><b>{name}.</b> {caption}</figcaption></figure>"


def _legend(located: Sequence[_JobFix]) -> str:
    heard = {hears for one in located for hears in _receivers(one.fix).values()}
    signs = {
        "● fix": not all(is_doubtful(one.fix) for one in located),
        "○ doubtful fix": any(is_doubtful(one.fix) for one in located),
        "◆ second position": any(one.fix.second_position for one in located),
        "\u00d7 true position": any(one.truth for one in located),
        "▲ receiver": True in heard,
        "△ receiver that did not hear it": False in heard,
    }
    return ", ".join(sign.replace(" ", "&nbsp;", 1) for sign, used in signs.items() if used)


def _at(place: Fix | SecondPosition | Point) -> Position:
    if isinstance(place, Point):
        return place.coordinates[1], place.coordinates[0]
    return place.position.latitude, place.position.longitude


def _outline(place: Fix | SecondPosition) -> list[Position]:
    return ellipse_ring(place.position, largest_ellipse(place))


def _receivers(fix: Fix) -> dict[tuple[str, Position], bool]:
    """Whether each receiver heard the signal, by id and position."""
    used = {(one.id, _at(one.geolocation)): True for one in fix.receivers_used if one.geolocation}
    return {(one.id, _at(one.geolocation)): one.heard for one in fix.arrivals} or used


def _pairs(fix: Fix) -> list[tuple[MeasuredArrival, MeasuredArrival]]:
    """All pairs of a few receivers. Of more, only those with the first to hear, from which the others follow."""
    heard = [one for one in fix.arrivals if one.heard and one.delay_ns is not None]
    heard.sort(key=lambda one: one.delay_ns or 0.0)
    return list(combinations(heard, 2)) if len(heard) <= _ALL_PAIRS_UP_TO else [(heard[0], one) for one in heard[1:]]


def _misfit_m(fix: Fix, pair: Sequence[MeasuredArrival], latitudes: Array, longitudes: Array) -> Array:
    """By how much the paths from these places to two receivers differ more than was measured.

    The measurement is taken from the fix and its residuals where there are any. That cancels the differences between
    `_path_m` and the model's own geometry, which would move the curves out of a close-up.
    """
    misfits = []
    known = all(one.residual_ns is not None for one in pair)
    for one in pair:
        if known:
            measured = _path_m(*_at(fix), one.geolocation, fix.path) + _LIGHT_M_PER_NS * (one.residual_ns or 0.0)
        else:
            measured = np.asarray(_LIGHT_M_PER_NS * (one.delay_ns or 0.0))
        misfits.append(_path_m(latitudes, longitudes, one.geolocation, fix.path) - measured)
    return misfits[0] - misfits[1]


def _path_m(latitudes: ArrayLike, longitudes: ArrayLike, receiver: Point, path: SignalPath | None) -> Array:
    """Length of the signal's path to a receiver: along the ground, straight, or with one reflection."""
    longitude, latitude, *altitude = receiver.coordinates
    chord = np.linalg.norm(_on_ellipsoid(latitudes, longitudes) - _on_ellipsoid(latitude, longitude), axis=-1)
    angle = 2 * np.arcsin(np.minimum(chord / EARTH_RADIUS_M / 2, 1))
    if path is None or path.height_m is None or path.propagation not in ("sky", "line_of_sight"):
        return np.asarray(EARTH_RADIUS_M * angle)
    legs = 2 if path.propagation == "sky" else 1
    low, high = EARTH_RADIUS_M + sum(altitude), EARTH_RADIUS_M + path.height_m
    return np.asarray(legs * np.sqrt((high - low) ** 2 + 4 * high * low * np.sin(angle / legs / 2) ** 2))


def _on_ellipsoid(latitudes: ArrayLike, longitudes: ArrayLike) -> Array:
    """Earth-centred coordinates on WGS84, metres."""
    north, east, flattening = np.radians(latitudes), np.radians(longitudes), Constants.WGS84_f
    reduced = np.arctan2((1 - flattening) * np.sin(north), np.cos(north))
    axes = (np.cos(reduced) * np.cos(east), np.cos(reduced) * np.sin(east), (1 - flattening) * np.sin(reduced))
    return np.asarray(Constants.WGS84_a * np.stack(axes, axis=-1))

"""Assemble the HTML report from fixes, warnings, maps, diagnostic plots and tables."""

import base64
import hashlib
import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache
from importlib.resources import files
from pathlib import Path
from typing import Final

from heimdall.infra.whole_files import write_whole
from heimdall.output.entries import Entry, Failed, Found, Mark
from heimdall.output.event_data import fix_rows, format_track, largest_ellipse, problem_lines
from heimdall.output.page.maps import Overview, fix_maps
from heimdall.output.page.panels import correlation_panels, spectrogram_panel
from heimdall.output.page.svg_map import text
from heimdall.output.page.title import Title
from heimdall.output.places import whereabouts
from heimdall.output.swapped import swap_hint
from heimdall.output.wording import doubts, format_capture, format_length, format_level, format_position
from heimdall.wire.result import MeasuredArrival
from heimdall.wire.time import parse_datetime_ns

_LISTED: Final = 500
"""Maximum number of results that get their own section in the report. Each takes about 2 kB."""
_WITH_LINES: Final = 1500
"""Maximum number of results that are listed in the report. Later fixes appear only as dots on the overview map."""
_ALL_WITH_MAPS_UP_TO: Final = 100
"""Largest number of fixes for which every fix gets its own maps, at about 20 kB and 40 ms each.

In a larger report, only the first `_SAMPLE_WITH_MAPS` fixes get maps.
"""
_SAMPLE_WITH_MAPS: Final = 10
_WITH_EVIDENCE: Final = 20
"""Maximum number of fixes that get diagnostic plots. Each rereads its recording, and takes about 100 kB."""
_HEAD: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<meta http-equiv="Content-Security-Policy"
 content="default-src 'none'; style-src 'unsafe-inline'; img-src data:; script-src 'sha256-{script}'">
<title>Heimdall: {title}</title>
<style>body {{ margin: 0; background: #fff; }}
@media (prefers-color-scheme: dark) {{ body {{ background: #161b22; }} }}</style>
"""
_RELOAD: Final = '<noscript><meta http-equiv="refresh" content="10"></noscript>'
_LIVE: Final = '<p class="note live">Results are still arriving. This page reloads itself.</p>'
_CREDIT: Final = (
    "Made by Heimdall. Land and borders: Natural Earth, accurate to about 3 km. Places: GeoNames (CC BY 4.0)."
)
_INDOORS_NS: Final = 1000.0
_OSM_ZOOMS: Final = (3, 18)
_OSM_WIDTH_M: Final = 1e7
"""Size of an error ellipse, in metres, for which a link to OpenStreetMap uses zoom level 0.

The zoom level rises by one each time the ellipse's size halves.
"""


@dataclass(slots=True)
class _Section:
    """The report's section for one result, with its rendered maps and plots."""

    number: int
    entry: Entry
    colour: str = ""
    evidence: str = ""
    maps: str = ""


class Page:
    """Builds an HTML report incrementally, keeping only the data that the report will show.

    Args:
        marks: known sites to draw and to compare the fixes with.
        is_monitor: whether to show only each transmitter's latest fix, the latest spectrogram and the latest error.
    """

    def __init__(self, marks: Sequence[Mark] = (), *, is_monitor: bool = False) -> None:
        self._marks, self._is_monitor = marks, is_monitor
        self._overview, self._title = Overview(marks, is_monitor=is_monitor), Title()
        self._sections: dict[int | str | None, _Section] = {}
        self._lines: list[str] = []
        self._spectrograms: list[str] = []
        self._located = self._count = 0
        self._latest_ns = -math.inf

    def __len__(self) -> int:
        return self._count

    def add(self, entries: Sequence[Entry]) -> None:
        """Add fixes and errors. Fixes from the same capture share one spectrogram, each in its own colour."""
        is_late = self._is_monitor and _latest_ns(entries) < self._latest_ns
        if self._is_monitor:
            self._latest_ns = max(self._latest_ns, _latest_ns(entries, undated=-math.inf))
        fixes_of = Counter(id(entry.capture) for entry in entries if isinstance(entry, Found) and entry.capture)
        shared: dict[int, list[tuple[Found, str]]] = {}
        for entry in entries:
            key = entry.source if self._is_monitor else self._count
            if is_late and isinstance(entry, Found) and self._is_superseded(entry):
                self._overview.add_earlier(entry, self._sections[key].colour)
                self._title.add(entry)
                self._located, self._count = self._located + 1, self._count + 1
                continue
            listed = self._is_monitor or self._count < _LISTED
            earlier = self._sections.pop(key, None)
            section = _Section(earlier.number if earlier else self._count, entry)
            has_row = listed or self._count < _WITH_LINES
            if isinstance(entry, Found):
                shares = fixes_of[id(entry.capture)] > 1
                source = entry.name if shares else entry.source
                section.colour = self._overview.add(entry, source, section.number if has_row else None)
                if shares and listed:
                    shared.setdefault(id(entry.capture), []).append((entry, section.colour))
                section.evidence = self._evidence(entry, section.colour, shares=shares)
                section.entry = replace(entry, capture=None)
                self._title.add(entry)
                self._located += 1
            if listed:
                self._sections[key] = section
            elif has_row:
                self._lines.append(f'<p id="answer-{section.number}">{_row(section)}</p>')
            self._count += 1
        if self._is_monitor and entries:
            self._forget_the_silent()
        if entries and not is_late:
            kept = [] if self._is_monitor else self._spectrograms
            self._spectrograms = [*kept, *map(spectrogram_panel, shared.values())]

    def write(self, path: Path, *, is_live: bool = False) -> None:
        """Write the report as a standalone HTML file. With `is_live`, the page reloads itself periodically.

        Raises:
            OSError: the file cannot be written.
        """
        digest = base64.b64encode(hashlib.sha256(_resource("page.js").encode()).digest()).decode()
        head = _HEAD.format(title=text(self._heading()), script=digest) + (_RELOAD if is_live else "")
        body = self._element(" data-file", _LIVE if is_live else "")
        write_whole(path, f"{head}<main>{body}</main></html>\n".encode())

    def fragment(self) -> str:
        """Return the report as an embeddable HTML element, whose styles and script do not affect the host page."""
        return self._element("", "")

    def _element(self, attributes: str, note: str) -> str:
        content = self._single(*self._sections.values()) if self._count == 1 else self._several()
        what, comma, when = self._heading().partition(", ")
        return (
            f'<div class="heimdall"{attributes}><style>{_resource("page.css")}</style>\n'
            f"<h1>{text(what)}{comma}<span>{text(when)}</span></h1>\n{note}{content}\n"
            f"<footer>{_CREDIT}</footer><script>{_resource('page.js')}</script></div>"
        )

    @property
    def _with_maps(self) -> int:
        fixes = len(self._sections) if self._is_monitor else self._located
        return self._located if fixes <= _ALL_WITH_MAPS_UP_TO else _SAMPLE_WITH_MAPS

    def _is_superseded(self, found: Found) -> bool:
        """Return whether a newer fix of the same transmitter is already shown.

        Fixes can arrive out of order when a group of recordings has waited for a late receiver.
        """
        shown = self._sections.get(found.source)
        return shown is not None and _latest_ns([found]) < _latest_ns([shown.entry], undated=-math.inf)

    def _forget_the_silent(self) -> None:
        for source in list(self._sections)[:-_LISTED]:
            section = self._sections.pop(source)
            if isinstance(source, str):
                self._overview.forget(source, section.number)

    def _evidence(self, found: Found, colour: str, *, shares: bool) -> str:
        """Render a fix's spectrogram and correlation plots, or return an empty string if they are skipped.

        To save time, a live monitoring report skips the plots when several fixes share one capture.
        """
        if found.capture is None or (shares if self._is_monitor else self._located >= _WITH_EVIDENCE):
            return ""
        return ("" if shares else spectrogram_panel([(found, colour)])) + correlation_panels(found)

    def _heading(self) -> str:
        return self._title.words(sum(map(bool, self._sections)) if self._is_monitor else None)

    def _single(self, section: _Section) -> str:
        row = _headline(section.entry) if self._located else _row(section)
        return f'<p class="answer">{row}</p>{self._body(section, with_maps=True)}'

    def _several(self) -> str:
        """Render the body of a report with several results: overview maps, and an expandable section per result."""
        parts = []
        if not self._located or self._located != self._count:
            parts.append(f"<p>{self._located:,} of {self._count:,} located.</p>")
        if self._located:
            parts += [self._overview.maps(), *self._spectrograms, f"<p>{self._guide()}</p>"]
        fixes = 0
        for section in sorted(self._sections.values(), key=lambda section: section.number):
            fixes += isinstance(section.entry, Found)
            parts.append(
                f"<details{'' if self._located else ' open'}><summary>{_row(section)}</summary>"
                f'<section id="answer-{section.number}">'
                f"{self._body(section, with_maps=fixes <= self._with_maps)}</section></details>"
            )
        if lines := "".join(self._lines):
            parts.append(
                f'<details class="lines"><summary>{len(self._lines):,} more</summary><div>{lines}</div></details>'
            )
        return "\n".join(parts)

    def _guide(self) -> str:
        guide = "Tap a fix, or open a line below, for its details."
        if self._located > self._with_maps:
            guide += f" The first {self._with_maps} fixes have maps of their own."
        if self._count > _WITH_LINES and not self._is_monitor:
            guide += f" Only the first {_WITH_LINES:,} answers are listed; <code>--csv</code> gives all."
        return guide

    def _body(self, section: _Section, *, with_maps: bool) -> str:
        found = section.entry
        if isinstance(found, Failed):
            return "".join(f"<p>{text(line)}</p>" for line in problem_lines(found.problem))
        fix = found.fix
        hint = swap_hint(fix) if with_maps else None
        items = "".join(f"<li>{text(doubt)}</li>" for doubt in (*doubts(fix), hint) if doubt)
        section.maps = section.maps or (fix_maps(found, self._marks, section.colour) if with_maps else "")
        rows = [
            *fix_rows(fix, fix, found.start_s),
            ("Input", found.name if self._count == 1 and found.name not in ("Fix", found.source) else None),
            ("Source", found.source),
            ("Track", found.track and format_track(fix, found.track)),
            ("Captured", format_capture(fix)),
            ("Session", fix.session_id),
            ("Job", fix.job_id),
        ]
        facts = "".join(f'<tr><th scope="row">{name}</th><td>{text(value)}</td></tr>' for name, value in rows if value)
        return "".join(
            [
                f'<ul class="warnings" aria-label="Warnings">{items}</ul>' if items else "",
                *(f"<p>{text(mark.compared_with(fix))}.</p>" for mark in self._marks),
                section.maps if with_maps else "",
                _openstreetmap(found),
                section.evidence,
                _receiver_table(fix.arrivals),
                f"<table>{facts}</table>",
            ]
        )


def _latest_ns(entries: Sequence[Entry], undated: float = math.inf) -> float:
    """Return the Unix time of the latest fix, or `undated` if no fix has a time."""
    dates = (entry.fix.capture_time for entry in entries if isinstance(entry, Found))
    return max(map(parse_datetime_ns, filter(None, dates)), default=undated)


@cache
def _resource(name: str) -> str:
    return files(__package__).joinpath(name).read_text("utf-8")


def _row(section: _Section) -> str:
    entry = section.entry
    count = len(doubts(entry.fix)) if isinstance(entry, Found) else 0
    warned = f"<span>⚠ {count} warning{'s' if count > 1 else ''}</span>" if count else ""
    name = f'<b class="swatch {section.colour}">' if section.colour else "<b>"
    return f"<span>{name}{text(entry.name)}</b></span>{_headline(entry)}{warned}"


def _headline(entry: Entry) -> str:
    if isinstance(entry, Failed):
        return f'<span class="problem">No position: {text(entry.problem.title)}</span>'
    fix, largest = entry.fix, largest_ellipse(entry.fix)
    axes = f"±{format_length(largest.semi_major_m)} by ±{format_length(largest.semi_minor_m)}"
    parts = (format_position(fix), f"{axes} ({format_level(largest)})", whereabouts(fix), fix.caption())
    return "".join(f"<span>{text(part)}</span>" for part in parts if part)


def _openstreetmap(found: Found) -> str:
    if found.fix.local_position:
        return ""
    fitting = math.log2(_OSM_WIDTH_M / max(largest_ellipse(found.fix).semi_major_m, 1.0))
    zoom = min(max(round(fitting), _OSM_ZOOMS[0]), _OSM_ZOOMS[1])
    latitude, longitude = (f"{degrees:.6f}" for degrees in found.at)
    address = f"https://www.openstreetmap.org/?mlat={latitude}&amp;mlon={longitude}#map={zoom}/{latitude}/{longitude}"
    return f'<p><a href="{address}" target="_blank" rel="noreferrer">Show the fix on OpenStreetMap</a></p>'


def _receiver_table(arrivals: Sequence[MeasuredArrival]) -> str:
    """Render an HTML table of each receiver's measurements, with times in nanoseconds (1 ns is 0.3 m)."""
    if not arrivals:
        return ""
    indoors = max(abs(arrival.delay_ns or 0.0) for arrival in arrivals) < _INDOORS_NS
    columns = {
        "Coherence": ([arrival.coherence for arrival in arrivals], ".2f"),
        "Delay (ns)": ([arrival.delay_ns for arrival in arrivals], "+z.2f" if indoors else "+z,.0f"),
        "Frequency offset (Hz)": ([arrival.offset_hz for arrival in arrivals], "+z.2f"),
        "Residual (ns)": ([arrival.residual_ns for arrival in arrivals], "+z.2f" if indoors else "+z,.1f"),
    }
    cells = {
        "Receiver": [text(arrival.id) for arrival in arrivals],
        "Heard": ["yes" if arrival.heard else "no" for arrival in arrivals],
    }
    for name, (values, form) in columns.items():
        if any(value is not None for value in values):
            cells[name] = ["\u2013" if value is None else format(value, form) for value in values]
    head = "".join(f'<th scope="col">{name}</th>' for name in cells)
    rows = "".join(f"<tr><td>{'</td><td>'.join(row)}</td></tr>" for row in zip(*cells.values(), strict=True))
    return f'<div class="scroll" tabindex="0"><table class="receivers"><tr>{head}</tr>{rows}</table></div>'

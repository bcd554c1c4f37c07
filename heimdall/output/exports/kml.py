"""Fixes, ellipses, receivers, tracks and marks as KML 2.2, for Google Earth. Each kind is a folder."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from html import escape
from tempfile import SpooledTemporaryFile
from typing import Final

from heimdall.numerics.geo.wgs84 import wrap_longitude
from heimdall.output.entries import Entry, Found
from heimdall.output.event_data import Receivers, ellipse_ring, fix_rows, format_motion, largest_ellipse, receivers_of
from heimdall.output.exports.export import Export, ExportOptions
from heimdall.output.places import Position
from heimdall.output.rows import Row, row
from heimdall.output.wording import doubts, format_level, is_doubtful
from heimdall.wire.result import Candidate, Fix, SecondPosition
from heimdall.wire.text import printable

_COLOURS: Final = {
    "fix": "1e1ec8",
    "doubtful": "00a5ff",
    "second": "0953b4",
    "receiver": "ffffff",
    "track": "b4771f",
    "mark": "3ca02c",
}
"""The colour of each style, in KML's blue-green-red order."""
_STYLE: Final = (
    '<Style id="{0}"><IconStyle><color>ff{1}</color></IconStyle><LineStyle><color>ff{1}</color><width>2</width>'
    "</LineStyle><PolyStyle><color>33{1}</color></PolyStyle></Style>\n"
)
_OPENING: Final = (
    '<?xml version="1.0" encoding="UTF-8"?>\n<kml xmlns="http://www.opengis.net/kml/2.2"><Document>'
    f"<name>Heimdall</name>\n{''.join(_STYLE.format(*style) for style in _COLOURS.items())}"
    "<Folder><name>Fixes</name>\n"
)
_IN_MEMORY_BYTES: Final = 1 << 22


class Kml(Export):
    """Writes KML. Fixes are written immediately, and their ellipses are buffered in a file for a later folder."""

    def __init__(self, write: Callable[[bytes], object], options: ExportOptions) -> None:
        super().__init__(write, options)
        self._opening = _OPENING
        self._ellipses = SpooledTemporaryFile(_IN_MEMORY_BYTES)  # noqa: SIM115 - `end` closes it
        self._receivers: Receivers = {}
        self._tracks: dict[tuple[str | None, str], list[Position]] = defaultdict(list)
        self._motions: dict[tuple[str | None, str], str] = {}

    def add(self, entries: Sequence[Entry]) -> None:
        """Write the next fixes. A failed job becomes a placemark without coordinates."""
        self._text(_fix(entry) if isinstance(entry, Found) else _error(row(entry)) for entry in entries)
        for found in (entry for entry in entries if isinstance(entry, Found)):
            self._ellipses.write(_ellipses(found).encode())
            self._receivers |= receivers_of(found.fix)
            if track := found.track:
                key = found.fix.publisher, found.track_name
                self._tracks[key].append((track.latitude, track.longitude))
                self._motions[key] = format_motion(track)

    def end(self) -> None:
        """Write the folders of ellipses, receivers, tracks and marks, and close the document."""
        self._text(["</Folder>\n<Folder><name>Ellipses</name>\n"])
        with self._ellipses as ellipses:
            ellipses.seek(0)
            for piece in iter(partial(ellipses.readlines, _IN_MEMORY_BYTES), []):
                self._write(b"".join(piece))
        folders = {
            "Receivers": [_placemark(name, "receiver", _point(at)) for name, at in self._receivers],
            "Tracks": [
                _placemark(key[1], "track", _line(positions), _description([self._motions[key]]))
                for key, positions in self._tracks.items()
            ],
            "Marks": [_placemark(mark.name, "mark", _point(mark.at)) for mark in self._options.marks],
        }
        self._text(["</Folder>\n"])
        self._text(f"<Folder><name>{name}</name>\n{''.join(of)}</Folder>\n" for name, of in folders.items() if of)
        self._text(["</Document></kml>\n"])

    def _text(self, pieces: Iterable[str]) -> None:
        self._write("".join([self._opening, *pieces]).encode())
        self._opening = ""


def _fix(found: Found) -> str:
    fix = found.fix
    facts = [f"{label}: {value}" for label, value in fix_rows(fix, fix, found.start_s)]
    about = _description([*(f"⚠ {doubt}" for doubt in doubts(fix)), *facts]) + _when(found)
    cells = row(found)
    style = "doubtful" if is_doubtful(fix) else "fix"
    text = _placemark(found.name, style, _data(cells) + _point(found.at), about)
    if second := fix.second_position:
        at = second.position.latitude, second.position.longitude
        text += _placemark(f"{found.name}: second position", "second", _point(at), about)
    return text


def _error(cells: Row) -> str:
    return _placemark(str(cells["transmission"]), "doubtful", _data(cells), _description([str(cells["error"])]))


def _ellipses(found: Found) -> str:
    fix = found.fix
    name, about = f"{found.name}: {format_level(largest_ellipse(fix))}", _description(doubts(fix)) + _when(found)
    text = _placemark(name, "doubtful" if is_doubtful(fix) else "fix", _polygon(fix), about)
    if fix.second_position:
        text += _placemark(f"{name}, second position", "second", _polygon(fix.second_position), about)
    for rank, candidate in enumerate(fix.candidates, 1):
        text += _placemark(f"{found.name}: candidate {rank}", "second", _polygon(candidate), about)
    return text


def _placemark(name: str, style: str, content: str, about: str = "") -> str:
    return f"<Placemark><name>{_escaped(name)}</name>{about}<styleUrl>#{style}</styleUrl>{content}</Placemark>\n"


def _description(lines: Sequence[str]) -> str:
    """Return a description element. Its text is escaped twice, because viewers interpret it as HTML."""
    return f"<description>{escape('<br>'.join(map(_escaped, lines)), quote=False)}</description>" if lines else ""


def _when(found: Found) -> str:
    time = found.fix.capture_time
    return f"<TimeStamp><when>{_escaped(time)}</when></TimeStamp>" if time else ""


def _data(cells: Row) -> str:
    known = {name: _escaped(str(cell)) for name, cell in cells.items() if cell is not None}
    values = "".join(f'<Data name="{escape(name)}"><value>{value}</value></Data>' for name, value in known.items())
    return f"<ExtendedData>{values}</ExtendedData>"


def _point(at: Position) -> str:
    return f"<Point>{_coordinates([at])}</Point>"


def _line(positions: list[Position]) -> str:
    """Return a LineString element. A single position is repeated, because KML needs at least two points."""
    drawn = positions if len(positions) > 1 else positions * 2
    return f"<LineString><tessellate>1</tessellate>{_coordinates(drawn)}</LineString>"


def _polygon(place: Fix | SecondPosition | Candidate) -> str:
    ring = ellipse_ring(place.position, largest_ellipse(place))
    outline = f"<outerBoundaryIs><LinearRing>{_coordinates([*ring[:-1], ring[0]])}</LinearRing></outerBoundaryIs>"
    return f"<Polygon><tessellate>1</tessellate>{outline}</Polygon>"


def _coordinates(positions: Iterable[Position]) -> str:
    pairs = " ".join(f"{wrap_longitude(longitude):.8f},{latitude:.8f}" for latitude, longitude in positions)
    return f"<coordinates>{pairs}</coordinates>"


def _escaped(text: str) -> str:
    return escape(printable(text), quote=False)

"""Fixes and tracks as GeoJSON: one collection (RFC 7946), or a text sequence (RFC 8142).

Results already contain GeoJSON features. This module adds each fix's table row to their properties.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

import orjson

from heimdall.output.entries import Entry, Found
from heimdall.output.event_data import track_ellipse
from heimdall.output.exports.export import Export, ExportOptions
from heimdall.output.rows import filled_cells
from heimdall.output.wording import local_xy_m
from heimdall.wire.text import printable

Feature = dict[str, Any]

RECORD_SEPARATOR: Final = b"\x1e"
"""The byte that precedes each record in a GeoJSON text sequence (RFC 8142, section 2)."""
_OPENING: Final = b'{"type":"FeatureCollection","features":['
_ALSO_OF_ELLIPSES: Final = ("transmission", "source", "flags", "warnings")


class GeojsonSequence(Export):
    """Writes a GeoJSON text sequence with each fix's ellipses (largest first), position and track."""

    def add(self, entries: Sequence[Entry]) -> None:
        """Write a line for each feature."""
        self._write(b"".join(RECORD_SEPARATOR + text + b"\n" for text in _texts(entries)))


class GeojsonCollection(Export):
    """Writes all fixes as a single GeoJSON FeatureCollection. If every job failed, nothing is written."""

    def __init__(self, write: Callable[[bytes], object], options: ExportOptions) -> None:
        super().__init__(write, options)
        self._has_entries = self._is_open = False
        self._fixes = 0
        self._box: list[float] | None = None

    def add(self, entries: Sequence[Entry]) -> None:
        """Write the next features."""
        self._has_entries |= bool(entries)
        for entry in entries:
            if isinstance(entry, Found):
                self._fixes += 1
                self._box = entry.fix.geojson.get("bbox")
        if texts := _texts(entries):
            self._write((b"," if self._is_open else _OPENING) + b",".join(texts))
            self._is_open = True

    def end(self) -> None:
        """Close the FeatureCollection. If it holds a single fix, it gets that fix's bounding box."""
        box = b',"bbox":' + orjson.dumps(self._box) if self._fixes == 1 and self._box else b""
        if self._is_open or not self._has_entries:
            self._write((b"" if self._is_open else _OPENING) + b"]" + box + b"}\n")


def track_members(found: Found) -> dict[str, Any]:
    """Return the JSON fields that describe the state of the track after a fix."""
    track = found.track
    assert track is not None
    local = found.fix.local_position and local_xy_m(found.fix, (track.latitude, track.longitude))
    return {
        "position": {"latitude": track.latitude, "longitude": track.longitude},
        **({"local_position": {"x_m": local[0], "y_m": local[1]}} if local else {}),
        "covariance_m2": track.covariance_m2,
        "ellipse": track_ellipse(found.fix, track)._asdict(),
        "source": printable(found.track_name),
        "session_id": found.fix.session_id,
        "publisher": found.fix.publisher,
        "capture_time": found.track_time,
        "speed_m_s": track.speed_m_s,
        "course_deg": track.course_deg,
        "fixes": track.fixes,
        "speed_sigma_m_s": track.speed_sigma_m_s,
        "speed_known": track.speed_known,
        "course_known": track.course_known,
    }


def _texts(entries: Sequence[Entry]) -> list[bytes]:
    return [orjson.dumps(feature) for entry in entries if isinstance(entry, Found) for feature in _features(entry)]


def _features(found: Found) -> list[Feature]:
    of_point = filled_cells(replace(found, track=None))
    of_ellipse = {name: of_point[name] for name in _ALSO_OF_ELLIPSES if name in of_point}
    # A compact answer has no features.
    own = found.fix.geojson.get("features") or [_point(*found.at, {"kind": "fix"})]
    features = [
        feature
        | {"properties": feature["properties"] | (of_point if feature["geometry"]["type"] == "Point" else of_ellipse)}
        for feature in own
    ]
    if found.track:
        # It has no `job_id`, so that no reader takes it for a fix.
        members = track_members(found)
        position, ellipse, _ = members.pop("position"), members.pop("ellipse"), members.pop("covariance_m2")
        features.append(_point(position["latitude"], position["longitude"], {"kind": "track", **members, **ellipse}))
    return features


def _point(latitude: float, longitude: float, properties: dict[str, Any]) -> Feature:
    geometry = {"type": "Point", "coordinates": [round(longitude, 7), round(latitude, 7)]}
    return {"type": "Feature", "geometry": geometry, "properties": properties}

"""Read GeoJSON positions leniently: a Point's extra members are ignored, with a note."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.wire.geo import Point
from heimdall.wire.validation import explain

_AXES: Final = 3
_READ: Final = frozenset({"type", "coordinates"})


@dataclass(frozen=True, slots=True)
class Place:
    """A position, and notes about ignored members."""

    point: Point
    notes: tuple[str, ...] = ()


def read_place(value: Any, where: str) -> Place:
    """Read a GeoJSON Point, or a MultiPoint of one position.

    Args:
        value: parsed JSON; foreign members, `bbox` and coordinates after the altitude are ignored.
        where: file and field, for messages.

    Raises:
        CaptureError: it is another geometry, or the position is not on Earth.
    """
    if not isinstance(value, Mapping):
        raise CaptureError(
            f'{where}: it must be a GeoJSON Point, such as {{"type": "Point", "coordinates": [7.6, 45]}}'
        )
    position = _position(value, where)
    try:
        point = Point.model_validate({"type": "Point", "coordinates": position[:_AXES]})
    except ValidationError as error:
        raise CaptureError(f"{where}: {explain(error)}; longitude comes first") from None
    return Place(point, tuple(_left_out(value, position, where)))


def _position(value: Mapping[str, Any], where: str) -> list[Any]:
    kind, coordinates = value.get("type"), value.get("coordinates")
    if kind == "MultiPoint" and isinstance(coordinates, list):
        if len(coordinates) != 1:
            raise CaptureError(f"{where}: a MultiPoint of {len(coordinates)} positions; an antenna is in one place")
        kind, coordinates = "Point", coordinates[0]
    if kind != "Point":
        raise CaptureError(f"{where}: type is {str(kind)[:32]!r}; it must be a GeoJSON Point; longitude comes first")
    if not isinstance(coordinates, list):
        raise CaptureError(f"{where}: coordinates must be [longitude, latitude] or [longitude, latitude, altitude]")
    known_altitude = len(coordinates) >= _AXES and coordinates[_AXES - 1] is not None
    return coordinates if known_altitude else coordinates[: _AXES - 1]


def _left_out(value: Mapping[str, Any], position: list[Any], where: str) -> list[str]:
    foreign = sorted(str(name) for name in value if name not in _READ)
    notes = [f"{where}: ignored: {', '.join(foreign)}"] if foreign else []
    if len(position) > _AXES:
        notes.append(f"{where}: ignored: coordinates after longitude, latitude and altitude")
    return notes

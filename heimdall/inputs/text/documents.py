"""Read JSON and GeoJSON files as people and programs save them, accepting NaN and unknown fields."""

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import orjson
from pydantic import BaseModel, ValidationError

from heimdall.errors import CaptureError
from heimdall.infra.decoding import decode_text
from heimdall.wire.geo import Point
from heimdall.wire.validation import explain

_INTEGERS: Final = range(-(2**63), 2**64)
"""The integers that can be sent on in JSON. Larger ones become floats."""
_AXES: Final = 3
_READ: Final = frozenset({"type", "coordinates"})


def read_bytes(path: Path, where: str) -> bytes:
    """Read a file.

    Args:
        where: the file's name, for error messages.

    Raises:
        CaptureError: the file is unreadable.
    """
    try:
        return path.read_bytes()
    except OSError as error:
        raise CaptureError(f"{where}: {error.strerror}") from None
    except ValueError as error:  # The file system does not allow the name.
        raise CaptureError(f"{where}: {error}") from None


def parse_json(data: bytes, where: str) -> Any:
    """Parse JSON; NaN, infinity and numbers out of range become null.

    Args:
        where: the file's name, for error messages.

    Raises:
        CaptureError: it is not JSON.
    """
    text = decode_text(data, where)
    try:
        document = json.loads(text, parse_constant=lambda _: None, parse_float=_finite, parse_int=_integer)
        orjson.dumps(document)  # It refuses what could not be sent on: lone surrogates, and very deep nesting.
    except (ValueError, TypeError, RecursionError) as error:
        raise CaptureError(f"{where}: not valid JSON: {error}") from None
    return document


def read_as[Model: BaseModel](model: type[Model], path: Path) -> Model:
    """Read a JSON file and validate it.

    Raises:
        CaptureError: the file is unreadable or not valid; the message names the file and the field.
    """
    return parse_as(model, read_bytes(path, str(path)), str(path))


def parse_as[Model: BaseModel](model: type[Model], text: bytes, where: str) -> Model:
    """Parse and validate JSON.

    Raises:
        CaptureError: it is not valid; the message names `where` and the field.
    """
    try:
        return model.model_validate(parse_json(text, where))
    except ValidationError as error:
        raise CaptureError(f"{where}: {explain(error)}") from None


def _finite(text: str) -> float | None:
    number = float(text)
    return number if math.isfinite(number) else None


def _integer(text: str) -> int | float | None:
    number = _finite(text)
    return int(text) if number is not None and int(text) in _INTEGERS else number


@dataclass(frozen=True, slots=True)
class Place:
    """A position read from GeoJSON, with notes about any fields that were ignored."""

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
        raise CaptureError(f"{where}: {explain(error)}. In GeoJSON, longitude comes first") from None
    return Place(point, tuple(_left_out(value, position, where)))


def _position(value: Mapping[str, Any], where: str) -> list[Any]:
    kind, coordinates = value.get("type"), value.get("coordinates")
    if kind == "MultiPoint" and isinstance(coordinates, list):
        if len(coordinates) != 1:
            raise CaptureError(
                f"{where}: this MultiPoint has {len(coordinates)} positions, but a receiver must have exactly one"
            )
        kind, coordinates = "Point", coordinates[0]
    if kind != "Point":
        raise CaptureError(
            f"{where}: type is {str(kind)[:32]!r}; it must be a GeoJSON Point. In GeoJSON, longitude comes first"
        )
    if not isinstance(coordinates, list):
        raise CaptureError(f"{where}: coordinates must be [longitude, latitude] or [longitude, latitude, altitude]")
    known_altitude = len(coordinates) >= _AXES and coordinates[_AXES - 1] is not None
    return coordinates if known_altitude else coordinates[: _AXES - 1]


def _left_out(value: Mapping[str, Any], position: list[Any], where: str) -> list[str]:
    foreign = sorted(str(name) for name in value if name not in _READ)
    notes = [f"{where}: ignored: {', '.join(foreign)}"] if foreign else []
    if len(position) > _AXES:
        notes.append(f"{where}: only longitude, latitude and altitude are used; further coordinates are ignored")
    return notes

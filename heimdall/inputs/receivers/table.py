"""Read receivers from GeoJSON or a CSV table, and write such a table.

| column                                              | value                                              |
|-----------------------------------------------------|----------------------------------------------------|
| `id`, `name`, `receiver` or `station`               | the first is the id; the others are further names  |
| `callsign`, `serial`                                | further names; the id if there is no other         |
| `latitude` or `lat`                                 | degrees north, WGS84; see `numerics.geo.degrees`   |
| `longitude`, `lon`, `lng` or `long`                 | degrees east                                       |
| `altitude`, `alt`, `altitude_m` or `elevation`      | metres; optional                                   |
| `height` or `height_m`                              | the altitude, if no other column gives it          |
| `locator`                                           | Maidenhead, instead of latitude and longitude      |
| `x_m`, `y_m`, `z_m`                                 | local metres, instead of these; also `_cm`, `_mm`  |
| `time_error_ns`, `time_sigma_ns`, `full_scale_dbm`  | as in `heimdall:receivers`; optional               |
| `clock_…`, `frequency_error_ppm`                    | see the module `clock_cells`; optional             |
"""

import csv
import io
import logging
import math
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.clock import Clock
from heimdall.inputs.receivers.clock_cells import CLOCK_COLUMNS, as_text, clock_cells, clock_in
from heimdall.inputs.receivers.listed import ListedReceiver, frame_of, listed, names_of, receiver
from heimdall.inputs.receivers.names import words_of
from heimdall.inputs.text.documents import parse_json, read_place
from heimdall.inputs.text.tables import TableRow, fields_of, read_table, read_text
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.numerics.geo.maidenhead import cell_of
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable

logger = logging.getLogger(__name__)

_STATED: Final = ("time_error_ns", "time_sigma_ns", "full_scale_dbm")
_LOCAL: Final = ("x_m", "y_m", "z_m")
_EARTH_RADII_M: Final = (6.34e6, 6.4e6)
"""The range of distances from the Earth's centre to a receiver, from the poles to above the equator's mountains."""
_SAME_ALTITUDE_M: Final = 1.0
"""Difference up to which two statements of one altitude agree. One may be rounded to whole metres."""
_OTHER_ALTITUDE: Final = re.compile(r"ele(?:v|[^a-z]|$)|masl|.*msl", re.IGNORECASE)
"""Properties that give the ground's altitude, or one above sea level. They may differ from a geometry's altitude."""
_HIGHEST_LOCAL_M: Final = 20e3
"""Largest z that may be a height. A national grid's x and y alone can be as large as the Earth's radius."""
RECEIVER_COLUMNS: Final = {
    **dict.fromkeys(("id", "name", "receiver", "station"), "name"),
    **dict.fromkeys(("latitude", "lat", "latitude_deg", "lat_deg"), "latitude"),
    **dict.fromkeys(("longitude", "lon", "lng", "long", "longitude_deg", "lon_deg"), "longitude"),
    **dict.fromkeys(("altitude", "alt", "altitude_m", "alt_m", "elevation", "elevation_m"), "altitude_m"),
    **dict.fromkeys(("ele", "elev", "altitude_msl", "masl"), "altitude_m"),
    **dict.fromkeys(("height", "height_m"), "height_m"),
    **dict.fromkeys(("callsign", "call_sign", "call"), "name_callsign"),
    **dict.fromkeys(("serial", "serial_number"), "name_serial"),
    **dict.fromkeys(("locator", "maidenhead", "grid", "gridsquare", "grid_square", "qth_locator"), "locator"),
    **{name: name for name in (*_LOCAL, *_STATED, *CLOCK_COLUMNS)},
}
"""Maps each accepted column name to the receiver field that it sets."""
_OF_PROPERTIES: Final = frozenset({"altitude_m", "height_m", *_STATED, *CLOCK_COLUMNS})
"""The fields that a GeoJSON feature's properties can set. Its geometry gives the position."""
_NEEDED: Final = ("name", "latitude", "longitude")


class ReceiverTable(tuple[Receiver, ...]):
    """The rows of a receiver table. Unlike that of a list, their order was not chosen for any files."""

    __slots__ = ()


def read_receivers(path: str | Path) -> tuple[Receiver, ...]:
    """Read receivers from GeoJSON or a CSV table.

    A GeoJSON feature's id is its `id`, or its property `id` or `name`. Its other properties count like the columns of
    a table. If the receivers have a clock calibration or local coordinates, the returned ones
    carry them, and they are applied to every job that uses these receivers.

    Raises:
        CaptureError: the file is missing or has another format; the message names the feature or the line.
    """
    where = f"receiver table {path}"
    text = read_text(Path(path), where)
    if text.lstrip()[:1] in {"{", "["}:
        receivers = tuple(_features(parse_json(text.encode(), where), where))
    else:
        receivers = _of_table(_with_unique_serials(list(read_table(text, where, RECEIVER_COLUMNS, _NEEDED))), where)
    if not receivers:
        raise CaptureError(f"{where}: it contains no receivers")
    return ReceiverTable(receivers)


def read_clocks(path: Path) -> dict[str, Clock]:
    """Read the clock calibrations in a receiver table, keyed by receiver id and alias. Positions are not required.

    Raises:
        CaptureError: the file cannot be read, or a clock's cells are not valid.
    """
    where = f"receiver table {path}"
    text = read_text(path, where)
    if "offset" not in text.lower() or text.lstrip().startswith(("{", "[")):
        return {}
    rows = _with_unique_serials(list(read_table(text, where, RECEIVER_COLUMNS, ["name"])))
    return {name: clock for row in rows if (clock := clock_in(row)) for name in _names(row)}


def receivers_table(receivers: Sequence[Receiver], clocks: Mapping[str, Clock]) -> str:
    """Format receivers and their clock calibrations as a CSV table."""
    rows = [_receiver_cells(entry) | clock_cells(clocks.get(entry.id)) for entry in receivers]
    columns = [name for name in rows[0] if any(row[name] is not None for row in rows)]
    text = io.StringIO()
    writer = csv.DictWriter(text, columns, extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def _receiver_cells(receiver: Receiver) -> dict[str, object]:
    names = [as_text(name) for name in names_of(receiver)]
    return {
        "id": names[0],
        "name": names[1] if len(names) > 1 else None,
        **position_cells(receiver),
        **{name: getattr(receiver, name) for name in _STATED},
    }


def position_cells(receiver: Receiver) -> dict[str, float | None]:
    """Return a receiver's position as table cells, in local metres if it was read that way."""
    longitude, latitude, *altitude = receiver.geolocation.coordinates
    height_m = altitude[0] if altitude else None
    if frame := frame_of([receiver]):
        # To a micrometre, which drops the last digits' noise from the way through degrees.
        x_m, y_m = (round(metres, 6) for metres in frame.metres(latitude, longitude))
        return {"x_m": x_m, "y_m": y_m, "z_m": height_m}
    return {"latitude": latitude, "longitude": longitude, "altitude_m": height_m}


def _features(document: Any, where: str) -> Iterator[Receiver]:
    features = document.get("features") if isinstance(document, dict) else None
    if not isinstance(features, list) or not features:
        raise CaptureError(f"{where}: it must be a GeoJSON FeatureCollection with at least one Point")
    for index, feature in enumerate(features):
        yield _feature(feature, f"{where}: features[{index}]")


def _feature(feature: Any, where: str) -> Receiver:
    properties = (feature.get("properties") or {}) if isinstance(feature, dict) else None
    if not isinstance(properties, dict):
        raise CaptureError(f"{where}: it must be a GeoJSON Feature, and its properties an object")
    stated = (feature.get("id"), *(properties.get(key) for key in ("id", "name", "Name", "NAME")))
    names = [str(value) for value in stated if isinstance(value, str | int)]
    if not names:
        raise CaptureError(f"{where}: the feature has no name: give it an `id`, or a property `id` or `name`")
    place = read_place(feature.get("geometry"), f"{where}: geometry")
    for note in place.notes:
        logger.info("%s", note)
    longitude, latitude, *altitude_m = place.point.coordinates
    keys = [key for key, value in properties.items() if value not in (None, "")]
    if any(altitude_m):
        keys = [key for key in keys if not _OTHER_ALTITUDE.match(key)]
    fields, units = fields_of(keys, RECEIVER_COLUMNS, where)
    for key, field in zip(keys, fields, strict=True):
        if field is None and key.casefold().endswith("ns") and isinstance(properties[key], int | float):
            logger.warning("%s: the property %s is ignored: a delay is named time_error_ns", where, printable(key))
    cells = {field: _cell(properties[key]) for key, field in zip(keys, fields, strict=True) if field in _OF_PROPERTIES}
    row = TableRow(where, {str(field): cell for field, cell in cells.items()}, ",", units)
    numbers = _numbers(row, ())
    if any(altitude_m):  # GIS programs write 0 for a layer without heights.
        if "altitude_m" in row.cells and abs(numbers["altitude_m"] - altitude_m[0]) > _SAME_ALTITUDE_M:
            raise CaptureError(
                f"{where}: its geometry has the altitude {altitude_m[0]:g} m, but its properties "
                f"{numbers['altitude_m']:g} m: remove one"
            )
        numbers["altitude_m"] = altitude_m[0]
    elif altitude_m:
        numbers.setdefault("altitude_m", 0.0)
    return _receiver(row, names, numbers | {"latitude": latitude, "longitude": longitude}, {})


def _cell(value: object) -> str:
    return " ".join(map(str, value)) if isinstance(value, list) else str(value)


def _numbers(row: TableRow, position: Sequence[str]) -> dict[str, float]:
    """Return a row's numbers. A height stands in for a missing altitude: even one above the ground beats 0 m."""
    numbers = row.numbers((*position, "altitude_m", *_STATED))
    if "altitude_m" not in numbers and (height := row.numbers(("height_m",))):
        numbers["altitude_m"] = height["height_m"]
    return numbers


def _with_unique_serials(rows: list[TableRow]) -> list[TableRow]:
    """Stop using a serial number as a receiver's alias if several table rows share it, as cheap dongles often do.

    A row keeps its serial number if it has no other name.
    """
    owners = Counter(name for row in rows for name in set(map(words_of, _names(row))))
    kept = []
    for row in rows:
        serials = [field for field in row.cells if field.startswith("name_serial")]
        shared = [field for field in serials if owners[words_of(row.cells[field])] > 1]
        kept.append(_without(row, shared) if len(serials) < len(_names(row)) else row)
    return kept


def _without(row: TableRow, fields: Collection[str]) -> TableRow:
    return replace(row, cells={field: cell for field, cell in row.cells.items() if field not in fields})


def _of_table(rows: Sequence[TableRow], where: str) -> tuple[Receiver, ...]:
    frame = None
    if any("x_m" in row.cells for row in rows) and not any(row.cells.keys() & {"latitude", "locator"} for row in rows):
        for row in rows:
            row.require(_LOCAL[:2])
        x_m, y_m = zip(*(row.numbers(_LOCAL[:2]).values() for row in rows), strict=True)
        frame = LocalFrame.around(x_m, y_m)
        _refuse_earth_centred(rows, where)
    receivers = tuple(_row(row, frame) for row in rows)
    coarse = {
        entry.id: entry.position_sigma_m
        for entry in receivers
        if isinstance(entry, ListedReceiver) and entry.position_sigma_m
    }
    if coarse:
        logger.warning(
            "%s: the position of %s is only a Maidenhead locator, so its uncertainty of up to %.0f m (one sigma) is "
            "included in its timing uncertainty (time_sigma_ns)",
            where,
            ", ".join(coarse),
            max(coarse.values()),
        )
    return receivers


def _refuse_earth_centred(rows: Sequence[TableRow], where: str) -> None:
    """Raise CaptureError if the rows' x, y and z lie on the Earth as seen from its centre."""
    points_m = [[row.numbers(_LOCAL).get(axis, 0.0) for axis in _LOCAL] for row in rows]
    is_on_earth = all(_EARTH_RADII_M[0] < math.hypot(*point_m) < _EARTH_RADII_M[1] for point_m in points_m)
    if is_on_earth and max(abs(z_m) for *_, z_m in points_m) > _HIGHEST_LOCAL_M:
        raise CaptureError(
            f"{where}: x_m, y_m and z_m mean east, north and up, but these are Earth-centred coordinates (ECEF): "
            "convert them to latitude, longitude and altitude_m, for example with `cs2cs EPSG:4978 EPSG:4979`"
        )


def _names(row: TableRow) -> list[str]:
    fields = (field for field in row.cells if field.startswith("name"))
    return [row.cells[field] for field in sorted(fields, key=lambda key: ("serial" in key, "callsign" in key))]


def _row(row: TableRow, frame: LocalFrame | None) -> Receiver:
    if row.cells.keys().isdisjoint({"name_callsign", "name_serial"}):
        row.require(["name"])
    return _receiver(row, _names(row), *_position(row, frame))


def _receiver(row: TableRow, names: Sequence[str], numbers: Mapping[str, Any], known: dict[str, Any]) -> Receiver:
    """Build a receiver from its names and numbers, with the clock calibration in its row."""
    name, *others = names
    try:
        parsed = receiver(name, **numbers)
    except CaptureError as error:
        raise CaptureError(f"{row.where}: {error}") from None
    known |= {"aliases": tuple(other for other in others if other != name), "clock": clock_in(row)}
    return listed(parsed, **known, time_sigma_ns=None).with_time_sigma(parsed.time_sigma_ns)


def _position(row: TableRow, frame: LocalFrame | None) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a row's numeric fields, with the position in degrees, and its local frame or position sigma."""
    if frame is not None:
        numbers = _numbers(row, _LOCAL)
        numbers["latitude"], numbers["longitude"] = frame.degrees(numbers.pop("x_m"), numbers.pop("y_m"))
        if "z_m" in numbers:
            numbers["altitude_m"] = numbers.pop("z_m")
        return numbers, {"frame": frame}
    numbers = _numbers(row, ("latitude", "longitude"))
    if "locator" not in row.cells or numbers.keys() & {"latitude", "longitude"}:
        row.require(_NEEDED[1:])
        return numbers, {}
    try:
        cell = cell_of(row.cells["locator"])
    except ValueError as error:
        raise CaptureError(f"{row.where}: locator: {printable(row.cells['locator'][:32])!r} {error}") from None
    return numbers | {"latitude": cell.latitude_deg, "longitude": cell.longitude_deg}, {
        "position_sigma_m": cell.sigma_m
    }

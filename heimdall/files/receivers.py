"""Read receivers from GeoJSON or a CSV table, and find the receiver that a file is named after.

| column                                              | value                                              |
|-----------------------------------------------------|----------------------------------------------------|
| `id`, `name`, `receiver`, `station` or `callsign`   | the first is the id; the others are further names  |
| `latitude` or `lat`                                 | degrees north, WGS84; see `heimdall.geo.degrees`   |
| `longitude`, `lon`, `lng` or `long`                 | degrees east                                       |
| `altitude`, `alt`, `altitude_m` or `elevation`      | metres; optional                                   |
| `locator`                                           | Maidenhead, instead of latitude and longitude      |
| `x_m`, `y_m`, `z_m`                                 | local metres, instead of all these                 |
| `time_error_ns`, `time_sigma_ns`, `full_scale_dbm`  | as in `heimdall:receivers`; optional               |
"""

import logging
import math
import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any, Final, Self

from pydantic import Field, ValidationError

from heimdall.capture import receiver
from heimdall.errors import CaptureError
from heimdall.files.documents import parse_json, read_place
from heimdall.files.tables import TableRow, read_table, read_text
from heimdall.geo.local_frame import LocalFrame
from heimdall.geo.maidenhead import cell_of
from heimdall.geo.paths import SPEED_IN_AIR_M_S
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.validation import explain

logger = logging.getLogger(__name__)

_STATED: Final = ("time_error_ns", "time_sigma_ns", "full_scale_dbm")
_LOCAL: Final = ("x_m", "y_m", "z_m")
_CALIBRATION: Final = (
    "clock_format",
    "clock_times_s",
    "clock_wander_ns",
    "clock_sigma_ns",
    "clock_offset_ns",
    "clock_drift_ppm",
    "clock_epoch",
    "clock_from",
    "clock_until",
    "frequency_error_ppm",
)
"""Columns that `heimdall.calibration` reads."""
RECEIVER_COLUMNS: Final = {
    **dict.fromkeys(("id", "name", "receiver", "station"), "name"),
    **dict.fromkeys(("latitude", "lat", "latitude_deg", "lat_deg"), "latitude"),
    **dict.fromkeys(("longitude", "lon", "lng", "long", "longitude_deg", "lon_deg"), "longitude"),
    **dict.fromkeys(("altitude", "alt", "altitude_m", "alt_m", "elevation", "elevation_m"), "altitude_m"),
    **dict.fromkeys(("callsign", "call_sign", "call"), "name_callsign"),
    **dict.fromkeys(("locator", "maidenhead", "grid", "gridsquare", "grid_square", "qth_locator"), "locator"),
    **{name: name for name in (*_LOCAL, *_STATED, *_CALIBRATION)},
}
"""Accepted column name → field."""
_ONLY_IN_TABLES: Final = ("altitude_m", *_CALIBRATION)
"""In GeoJSON, the altitude is the third coordinate."""
_NEEDED: Final = ("name", "latitude", "longitude")
_WORDS: Final = re.compile(r"\d+|[^\W\d_]+")


class ListedReceiver(Receiver):
    """A receiver with what only its table knows. These fields are never sent.

    Attributes:
        aliases: further names, which match files and arrivals.
        position_sigma_m: standard deviation of a position that is known only by its locator.
        frame: of a position in local metres.
    """

    aliases: tuple[str, ...] = Field((), exclude=True)
    position_sigma_m: float = Field(0.0, exclude=True)
    frame: LocalFrame | None = Field(None, exclude=True)

    def with_time_sigma(self, sigma_ns: float | None) -> Self:
        """Includes the position's error, since a misplaced antenna shifts arrivals as a wrong clock does."""
        position_ns = self.position_sigma_m / SPEED_IN_AIR_M_S * NANOSECONDS
        return super().with_time_sigma(None if sigma_ns is None else math.hypot(sigma_ns, position_ns))


def read_receivers(path: str | Path) -> tuple[Receiver, ...]:
    """Read receivers from GeoJSON or a CSV table.

    A GeoJSON feature's id is its `id`, or its property `id` or `name`. Its properties `time_error_ns`, `time_sigma_ns`
    and `full_scale_dbm` are used too.

    Raises:
        CaptureError: the file is missing or has another format; the message names the feature or the line.
    """
    where = f"--receivers {path}"
    text = read_text(Path(path), where)
    if text.lstrip()[:1] in {"{", "["}:
        found = tuple(_features(parse_json(text.encode(), where), where))
    else:
        found = _rows(list(read_table(text, where, RECEIVER_COLUMNS, _NEEDED)), where)
    if not found:
        raise CaptureError(f"{where}: it contains no receivers")
    return found


def read_without_clocks(path: Path) -> tuple[Receiver, ...]:
    """Like `read_receivers`, for callers that cannot apply a table's calibrated clocks; it warns if there are any."""
    found = read_receivers(path)
    if "clock_offset_ns" in read_text(path, f"--receivers {path}").lower():
        logger.warning(
            "%s: its calibrated clocks are not applied: give the table as --receivers, or as `receivers` to "
            "heimdall.locate, or correct each capture with heimdall.Calibration",
            path,
        )
    return found


def names_of(listed: Receiver) -> tuple[str, ...]:
    """A receiver's id, then its further names."""
    return (listed.id, *listed.aliases) if isinstance(listed, ListedReceiver) else (listed.id,)


def frame_of(receivers: Iterable[Receiver]) -> LocalFrame | None:
    """The frame of receivers whose table has local metres; None for others."""
    return next((one.frame for one in receivers if isinstance(one, ListedReceiver)), None)


def position_cells(listed: Receiver) -> dict[str, float | None]:
    """The cells that state a receiver's position in a table, in local metres if it was read in those."""
    longitude, latitude, *altitude = listed.geolocation.coordinates
    height_m = altitude[0] if altitude else None
    if frame := frame_of([listed]):
        # To a micrometre, which drops the last digits' noise from the way through degrees.
        x_m, y_m = (round(one, 6) for one in frame.metres(latitude, longitude))
        return {"x_m": x_m, "y_m": y_m, "z_m": height_m}
    return {"latitude": latitude, "longitude": longitude, "altitude_m": height_m}


def named_in(files: Sequence[str], receivers: Sequence[Receiver]) -> list[Receiver | None]:
    """The receiver that each file is named after; None if the name contains no receiver's, or several.

    The first rule that names every file applies. Whole words go before parts of words, and names before numbers, which
    also occur as counters. A number is never found within another, such as a date.

    Raises:
        CaptureError: a file's receiver is listed twice.
    """
    attempts = [
        [_named(file, receivers, numbers=numbers, whole=whole) for file in files]
        for numbers, whole in product((False, True), (True, False))
    ]
    return max(attempts, key=lambda found: (all(found), len({one.id for one in found if one})))


def _named(file: str, receivers: Sequence[Receiver], *, numbers: bool, whole: bool) -> Receiver | None:
    text = _words(file)
    names = [(_words(name), one) for one in receivers for name in names_of(one) if numbers or not name.isdigit()]
    found = [(name, one) for name, one in names if name.strip() and _contains(text, name, whole=whole)]
    # Not North in North_East.
    longest = [one for name, one in found if not any(name.strip() in other and name != other for other, _ in found)]
    if len({one.id for one in longest}) != 1:
        return None
    if len(set(longest)) > 1:
        raise CaptureError(f"{file}: the receiver {longest[0].id!r} is listed twice, with different values")
    return longest[0]


def _contains(text: str, name: str, *, whole: bool) -> bool:
    if whole or name.strip().isdigit():
        return name in text
    letters = re.escape(name.replace(" ", ""))
    return (
        re.search(letters + (r"(?!\d)" if letters[-1].isdigit() else ""), re.sub(r"(?<!\d) | (?!\d)", "", text))
        is not None
    )


def _words(name: str) -> str:
    """Words and numbers in lower case, without accents and leading zeros, each between spaces."""
    plain = "".join(one for one in unicodedata.normalize("NFKD", name.casefold()) if not unicodedata.combining(one))
    return f" {' '.join(word.lstrip('0') or '0' for word in _WORDS.findall(plain))} "


def _with_aliases(listed: Receiver, names: Iterable[str]) -> Receiver:
    aliases = tuple(name for name in names if name != listed.id)
    return ListedReceiver(**dict(listed) | {"aliases": aliases}) if aliases else listed


def _features(document: Any, where: str) -> Iterator[Receiver]:
    features = document.get("features") if isinstance(document, dict) else None
    if not isinstance(features, list) or not features:
        raise CaptureError(f"{where}: it must be a GeoJSON FeatureCollection with at least one Point")
    for index, feature in enumerate(features):
        yield _feature(feature, f"{where}: features[{index}]")
    stated = (key for one in features for key, value in (one.get("properties") or {}).items() if value is not None)
    if ignored := dict.fromkeys(key for key in stated if RECEIVER_COLUMNS.get(key.lower()) in _ONLY_IN_TABLES):
        logger.warning("%s: properties ignored: %s; only a CSV table can state them", where, ", ".join(ignored))


def _feature(feature: Any, where: str) -> Receiver:
    properties = (feature.get("properties") or {}) if isinstance(feature, dict) else None
    if not isinstance(properties, dict):
        raise CaptureError(f"{where}: it must be a GeoJSON Feature, and its properties an object")
    stated = (feature.get("id"), *(properties.get(key) for key in ("id", "name", "Name", "NAME")))
    names = [str(one) for one in stated if isinstance(one, str | int)]
    if not names:
        raise CaptureError(f"{where}: give it an `id`, or a property `id` or `name`")
    place = read_place(feature.get("geometry"), f"{where}: geometry")
    for note in place.notes:
        logger.info("%s", note)
    try:
        listed = Receiver(id=names[0], geolocation=place.point, **{one: properties.get(one) for one in _STATED})
    except ValidationError as error:
        raise CaptureError(f"{where}: {explain(error)}") from None
    return _with_aliases(listed, names)


def _rows(rows: Sequence[TableRow], where: str) -> tuple[Receiver, ...]:
    frame = None
    if any("x_m" in row.cells for row in rows) and not any(row.cells.keys() & {"latitude", "locator"} for row in rows):
        for row in rows:
            row.require(_LOCAL[:2])
        x_m, y_m = zip(*(row.numbers(_LOCAL[:2]).values() for row in rows), strict=True)
        frame = LocalFrame.around(x_m, y_m)
    found = tuple(_row(row, frame) for row in rows)
    if coarse := {
        one.id: one.position_sigma_m for one in found if isinstance(one, ListedReceiver) and one.position_sigma_m
    }:
        logger.warning(
            "%s: only a locator places %s: the error of up to %.0f m (one sigma) counts as one of the clock",
            where,
            ", ".join(coarse),
            max(coarse.values()),
        )
    return found


def _row(row: TableRow, frame: LocalFrame | None) -> Receiver:
    names = [cell for field, cell in row.cells.items() if field.startswith("name") and "callsign" not in field]
    names += [cell for field, cell in row.cells.items() if "callsign" in field]
    if "name_callsign" not in row.cells:
        row.require(["name"])
    numbers, known = _position(row, frame)
    try:
        listed = receiver(names[0], **numbers)
    except CaptureError as error:
        raise CaptureError(f"{row.where}: {error}") from None
    if known:
        listed = ListedReceiver(**dict(listed) | known | {"time_sigma_ns": None}).with_time_sigma(listed.time_sigma_ns)
    return _with_aliases(listed, names)


def _position(row: TableRow, frame: LocalFrame | None) -> tuple[dict[str, Any], dict[str, Any]]:
    """The numbers of a row, with its position in degrees, and what a `ListedReceiver` keeps of that position."""
    if frame is not None:
        numbers = row.numbers((*_LOCAL, "altitude_m", *_STATED))
        numbers["latitude"], numbers["longitude"] = frame.degrees(numbers.pop("x_m"), numbers.pop("y_m"))
        if "z_m" in numbers:
            numbers["altitude_m"] = numbers.pop("z_m")
        return numbers, {"frame": frame}
    numbers = row.numbers(("latitude", "longitude", "altitude_m", *_STATED))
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

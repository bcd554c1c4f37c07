"""Fixes and their error ellipses as GeoJSON (RFC 7946), for a whole batch at once."""

from collections.abc import Iterable, Sequence
from decimal import Decimal
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple

import numpy as np
import orjson
from numpy.typing import ArrayLike

from worker.geo.ellipse import ErrorEllipse
from worker.geo.outlines import enclosing_boxes, outlines
from worker.geo.ring import coordinate_decimals, round_degrees
from worker.geo.serialised import HOLE, LIST, row_texts
from worker.geo.wgs84 import is_valid_position, normalise_longitude

_IDENTITY: Final = {"job_id": HOLE, "session_id": HOLE, "capture_time": HOLE, "model_version": HOLE}
_AXES: Final = {"confidence": HOLE, "semi_major_m": HOLE, "semi_minor_m": HOLE, "azimuth_deg": HOLE}
# simplestyle-spec 1.1, which viewers such as geojson.io support. Fills of nested ellipses add up, so they are faint.
_ELLIPSE_STYLE: Final = {
    "stroke": "#1f78b4",
    "stroke-width": 2,
    "stroke-opacity": 0.9,
    "fill": "#1f78b4",
    "fill-opacity": 0.15,
}
_FIX_STYLE: Final = {"marker-color": "#e31a1c", "marker-size": "small"}
_ELLIPSE: Final = orjson.dumps(
    {
        "type": "Feature",
        "id": HOLE,
        "bbox": LIST,
        "geometry": HOLE,
        "properties": {"kind": "ellipse", **_IDENTITY, **_AXES, **_ELLIPSE_STYLE},
    }
)
_FIX: Final = orjson.dumps(
    {
        "type": "Feature",
        "id": HOLE,
        "geometry": {"type": "Point", "coordinates": LIST},
        "properties": {"kind": "fix", **_IDENTITY, **_FIX_STYLE},
    }
)
_COLLECTION: Final = orjson.dumps({"type": "FeatureCollection", "bbox": LIST, "features": LIST})


class FixIdentity(NamedTuple):
    """What identifies a fix on a map: job, index of the sample within the job, and origin."""

    job_id: str
    sample: int
    session_id: str | None
    capture_time: str | None
    model_version: str


def feature_collections(
    identities: Sequence[FixIdentity],
    latitude_deg: ArrayLike,
    longitude_deg: ArrayLike,
    ellipses: Sequence[Sequence[ErrorEllipse]],
    every: Sequence[int] = (),
) -> list[bytes]:
    """One FeatureCollection per fix: its ellipses, largest first so that small ones are drawn on top, then the fix.

    Of ellipses with the same confidence, only one is drawn. A fix and its ellipses have the same number of decimals: 6,
    or more if the smallest ellipse needs them to keep its shape.

    Args:
        identities: B fixes.
        latitude_deg: (B,), in [-90, 90].
        longitude_deg: (B,), any finite longitude.
        ellipses: B lists, each with at least one ellipse of that fix.
        every: step between the drawn points of each fix's rings (B,), see `outlines`; by default all are drawn.

    Returns:
        B documents in JSON.

    Raises:
        ValueError: a position is invalid, a fix has no ellipse, or the lengths differ.
    """
    latitude = np.asarray(latitude_deg, dtype=np.float64)
    longitude = normalise_longitude(longitude_deg)
    drawn = [_largest_first(of_fix) for of_fix in ellipses]
    if not len(identities) == latitude.size == longitude.size == len(ellipses):
        raise ValueError("identities, positions and ellipses differ in number")
    if not is_valid_position(latitude, longitude).all() or not all(drawn):
        raise ValueError("each fix needs a finite position with a latitude in [-90, 90] and at least one ellipse")
    if not identities:
        return []
    counts = [len(of_fix) for of_fix in drawn]
    fix = np.repeat(np.arange(len(drawn)), counts)
    figures = np.array([ellipse for of_fix in drawn for ellipse in of_fix])
    decimals = coordinate_decimals(np.array([of_fix[-1].semi_minor_m for of_fix in drawn]))
    steps = np.array(every or [1] * len(drawn))
    geometries, boxes = outlines(latitude[fix], longitude[fix], figures[:, :3], decimals[fix], steps[fix])
    points = round_degrees(np.column_stack((longitude, latitude)), decimals[:, None])
    places = zip(row_texts(points), row_texts(enclosing_boxes(boxes, counts, points[:, 0])), strict=True)
    shapes = zip(geometries, row_texts(boxes), row_texts(figures), strict=True)
    return [
        _collection(identity, *place, islice(shapes, count))
        for identity, place, count in zip(identities, places, counts, strict=True)
    ]


def _largest_first(ellipses: Sequence[ErrorEllipse]) -> list[ErrorEllipse]:
    by_confidence = {ellipse.confidence: ellipse for ellipse in ellipses}
    return [by_confidence[confidence] for confidence in sorted(by_confidence, reverse=True)]


def _collection(
    identity: FixIdentity, point: bytes, bbox: bytes, shapes: Iterable[tuple[bytes, bytes, bytes]]
) -> bytes:
    """One document from serialised parts: position and box of the fix; geometry, box and figures of each ellipse."""
    name = orjson.dumps(f"{identity.job_id}/{identity.sample}")[:-1]
    texts = (identity.job_id, identity.session_id, identity.capture_time, identity.model_version)
    properties = [orjson.dumps(text) for text in texts]
    features = []
    for geometry, box, figures in shapes:
        major, minor, azimuth, confidence = figures.split(b",")
        feature_id = b'%b/ellipse-%b"' % (name, _percent(confidence))
        features.append(_ELLIPSE % (feature_id, box, geometry, *properties, confidence, major, minor, azimuth))
    features.append(_FIX % (name + b'/fix"', point, *properties))
    return _COLLECTION % (bbox, b",".join(features))


@lru_cache(maxsize=256)
def _percent(confidence: bytes) -> bytes:
    """95 for 0.95, 99.5 for 0.995. Decimal arithmetic gives different confidences different ids."""
    return f"{(Decimal(confidence.decode()) * 100).normalize():f}".encode()

"""Fixes and their error ellipses as GeoJSON (RFC 7946), for a whole batch at once."""

import math
from collections.abc import Sequence
from decimal import Decimal
from functools import lru_cache
from itertools import islice, repeat
from typing import Final, NamedTuple

import numpy as np
import orjson
from numpy.typing import ArrayLike

from worker.geo.cut import enclosing_box
from worker.geo.ellipse import ErrorEllipse
from worker.geo.outlines import Outline, outlines
from worker.geo.ring import Ring, coordinate_decimals
from worker.geo.serialised import HOLE, LIST, elements, members
from worker.geo.wgs84 import normalise_longitude

_POLE_DEG: Final = 90.0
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
        "properties": orjson.Fragment(b'{"kind":"ellipse",%%b,%b}' % members(_AXES | _ELLIPSE_STYLE)),
    }
)
_FIX: Final = orjson.dumps(
    {
        "type": "Feature",
        "id": HOLE,
        "geometry": {"type": "Point", "coordinates": LIST},
        "properties": orjson.Fragment(b'{"kind":"fix",%%b,%b}' % members(_FIX_STYLE)),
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
        every: step between the drawn points of each fix's rings (B,), see `Ring`; by default all are drawn.

    Returns:
        B documents in JSON.

    Raises:
        ValueError: a position is invalid, a fix has no ellipse, or the lengths differ.
    """
    latitudes = np.asarray(latitude_deg, dtype=np.float64).tolist()
    longitudes = normalise_longitude(longitude_deg).tolist()
    if not len(identities) == len(latitudes) == len(longitudes) == len(ellipses):
        raise ValueError("identities, positions and ellipses differ in number")
    drawn = [_largest_first(of_fix) for of_fix in ellipses]
    rings = list(map(_rings, latitudes, longitudes, drawn, every or repeat(1)))
    if not rings:
        return []
    found = iter(outlines([ring for of_fix in rings for ring in of_fix]))
    return [
        _collection(identity, around[0].centre, of_fix, list(islice(found, len(of_fix))))
        for identity, around, of_fix in zip(identities, rings, drawn, strict=True)
    ]


def _largest_first(ellipses: Sequence[ErrorEllipse]) -> list[ErrorEllipse]:
    by_confidence = {ellipse.confidence: ellipse for ellipse in ellipses}
    return [by_confidence[confidence] for confidence in sorted(by_confidence, reverse=True)]


def _rings(latitude_deg: float, longitude_deg: float, ellipses: Sequence[ErrorEllipse], every: int) -> list[Ring]:
    """The rings of one fix, whose smallest ellipse comes last."""
    if not (abs(latitude_deg) <= _POLE_DEG and math.isfinite(longitude_deg) and ellipses):
        raise ValueError("each fix needs a finite position with a latitude in [-90, 90] and at least one ellipse")
    decimals = coordinate_decimals(ellipses[-1].semi_minor_m)
    return [Ring(latitude_deg, longitude_deg, a, b, azimuth, decimals, every) for a, b, azimuth, _ in ellipses]


def _collection(
    identity: FixIdentity, point: tuple[float, float], ellipses: Sequence[ErrorEllipse], shapes: Sequence[Outline]
) -> bytes:
    """The document of one fix, from its longitude and latitude, its ellipses and their outlines."""
    job_id, sample, session_id, capture_time, version = identity
    name = orjson.dumps(f"{job_id}/{sample}")[:-1]
    properties = members(
        {"job_id": job_id, "session_id": session_id, "capture_time": capture_time, "model_version": version}
    )
    features = []
    for ellipse, (geometry, box) in zip(ellipses, shapes, strict=True):
        major, minor, azimuth, confidence, bbox = elements([*ellipse, *box]).split(b",", 4)
        feature_id = b'%b/ellipse-%b"' % (name, _percent(confidence))
        features.append(_ELLIPSE % (feature_id, bbox, geometry, properties, confidence, major, minor, azimuth))
    features.append(_FIX % (name + b'/fix"', elements(point), properties))
    return _COLLECTION % (elements(enclosing_box([box for _, box in shapes], point[0])), b",".join(features))


@lru_cache(maxsize=256)
def _percent(confidence: bytes) -> bytes:
    """95 for 0.95, 99.5 for 0.995. Decimal arithmetic gives different confidences different ids."""
    return f"{(Decimal(confidence.decode()) * 100).normalize():f}".encode()

"""Fixes and their error ellipses as GeoJSON (RFC 7946), for a whole batch at once."""

import math
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from functools import lru_cache
from itertools import repeat
from typing import Any, Final, NamedTuple

from heimdall.numerics.geo.cut import enclosing_box
from heimdall.numerics.geo.ellipse import ErrorEllipse
from heimdall.numerics.geo.outlines import Outline, outlines
from heimdall.numerics.geo.ring import Ring, coordinate_decimals
from heimdall.numerics.geo.wgs84 import POLE_DEG, wrap_longitude

# simplestyle-spec 1.1, which viewers such as geojson.io support. Fills of nested ellipses add up, so they are faint.
_ELLIPSE_STYLE: Final = {
    "stroke": "#1f78b4",
    "stroke-width": 2,
    "stroke-opacity": 0.9,
    "fill": "#1f78b4",
    "fill-opacity": 0.15,
}
_CANDIDATE_STYLE: Final = _ELLIPSE_STYLE | {"stroke": "#e31a1c", "stroke-width": 1, "fill": "#e31a1c"}
_FIX_STYLE: Final = {"marker-color": "#e31a1c", "marker-size": "small"}
_CANDIDATE_STEP: Final = 2
"""A candidate's outline has every second point of a ring. It is small beside the ellipse that covers it."""


class FixIdentity(NamedTuple):
    """The properties that identify a fix in GeoJSON. `sample` is the fix's index within a batch job."""

    job_id: str
    sample: int
    session_id: str | None
    capture_time: str | None
    model_version: str


def feature_collections(
    identities: Sequence[FixIdentity],
    latitude_deg: Sequence[float],
    longitude_deg: Sequence[float],
    ellipses: Sequence[Sequence[ErrorEllipse]],
    every: Sequence[int] = (),
) -> list[dict[str, Any]]:
    """Build one FeatureCollection per fix, containing its ellipses and its position.

    The largest ellipse comes first, so that smaller ones are drawn on top.

    Only one ellipse is drawn for each confidence level. A fix and its ellipses have the same number of decimals: 6,
    or more if the smallest ellipse needs them to keep its shape.

    Args:
        identities: the identity of each of the B fixes.
        latitude_deg: their latitudes, from -90 to 90.
        longitude_deg: their longitudes, which may have any finite value.
        ellipses: at least one ellipse for each fix.
        every: for each fix, the step between the outline points to draw (see `Ring`). By default, all are drawn.

    Returns:
        B documents. Their rings are arrays, which orjson serialises with `OPT_SERIALIZE_NUMPY`.

    Raises:
        ValueError: a position is invalid, a fix has no ellipse, or the lengths differ.
    """
    if not len(identities) == len(latitude_deg) == len(longitude_deg) == len(ellipses):
        raise ValueError("identities, positions and ellipses differ in number")
    drawn = list(map(_largest_first, ellipses))
    rings = list(map(_rings, latitude_deg, map(wrap_longitude, longitude_deg), drawn, every or repeat(1), strict=False))
    if not rings:
        return []
    shapes = iter(outlines([ring for of_fix in rings for ring in of_fix]))
    return [
        _collection(identity, around[0].centre, of_fix, shapes)
        for identity, around, of_fix in zip(identities, rings, drawn, strict=True)
    ]


def with_candidates(collections: Sequence[dict[str, Any]], candidates: Sequence[Sequence[Mapping[str, Any]]]) -> None:
    """Add the ellipses of each fix's `candidates` to its collection, after its large ellipses and before its point."""
    listed = [
        (collection, rank, candidate)
        for collection, of_fix in zip(collections, candidates, strict=True)
        for rank, candidate in enumerate(of_fix, 1)
    ]
    if not listed:
        return
    shapes = outlines([_candidate_ring(candidate["position"], candidate["ellipse"]) for _, _, candidate in listed])
    for (collection, rank, candidate), (geometry, box) in zip(listed, shapes, strict=True):
        point = collection["features"][-1]
        about = {name: value for name, value in point["properties"].items() if name not in _FIX_STYLE}
        axes = {name: value for name, value in candidate["ellipse"].items() if name != "area_m2"}
        properties = {**about, "kind": "candidate", "rank": rank, **axes, **_CANDIDATE_STYLE}
        label = f"{point['id'].removesuffix('/fix')}/candidate-{rank}"
        feature = {"type": "Feature", "id": label, "bbox": box, "geometry": geometry, "properties": properties}
        collection["features"].insert(-1, feature)
        collection["bbox"] = enclosing_box([collection["bbox"], box], point["geometry"]["coordinates"][0])


def _candidate_ring(position: Mapping[str, float], ellipse: Mapping[str, float]) -> Ring:
    axes = ErrorEllipse(*(ellipse[name] for name in ErrorEllipse._fields))
    return _rings(position["latitude"], position["longitude"], [axes], _CANDIDATE_STEP)[0]


def _largest_first(ellipses: Sequence[ErrorEllipse]) -> list[ErrorEllipse]:
    by_confidence = {ellipse.confidence: ellipse for ellipse in ellipses}
    return [by_confidence[confidence] for confidence in sorted(by_confidence, reverse=True)]


def _rings(latitude_deg: float, longitude_deg: float, ellipses: Sequence[ErrorEllipse], every: int) -> list[Ring]:
    """Return the rings that outline one fix's ellipses. The smallest ellipse must come last."""
    if not (abs(latitude_deg) <= POLE_DEG and math.isfinite(longitude_deg) and ellipses):
        raise ValueError("each fix needs a finite position with a latitude in [-90, 90] and at least one ellipse")
    decimals = coordinate_decimals(ellipses[-1].semi_minor_m)
    return [Ring(latitude_deg, longitude_deg, a, b, azimuth, decimals, every) for a, b, azimuth, _ in ellipses]


def point_feature(
    identity: FixIdentity, latitude_deg: float, longitude_deg: float, semi_minor_m: float
) -> dict[str, Any]:
    """Build only the last feature of a fix's FeatureCollection: its position, rounded to suit its ellipse."""
    decimals = coordinate_decimals(semi_minor_m)
    return _point(*_described(identity), (round(longitude_deg, decimals), round(latitude_deg, decimals)))


def _described(identity: FixIdentity) -> tuple[str, dict[str, Any]]:
    """Return the beginning of the ids of a fix's features, and the properties that they share."""
    job_id, sample, session_id, capture_time, version = identity
    about = {"job_id": job_id, "session_id": session_id, "capture_time": capture_time, "model_version": version}
    return f"{job_id}/{sample}", about


def _point(name: str, about: Mapping[str, Any], point: tuple[float, float]) -> dict[str, Any]:
    geometry, properties = {"type": "Point", "coordinates": point}, {"kind": "fix", **about, **_FIX_STYLE}
    return {"type": "Feature", "id": f"{name}/fix", "geometry": geometry, "properties": properties}


def _collection(
    identity: FixIdentity, point: tuple[float, float], ellipses: Sequence[ErrorEllipse], shapes: Iterator[Outline]
) -> dict[str, Any]:
    """Build the FeatureCollection of one fix, consuming one outline from `shapes` per ellipse."""
    name, about = _described(identity)
    features: list[dict[str, Any]] = []
    boxes = []
    for major_m, minor_m, azimuth_deg, confidence in ellipses:
        geometry, box = next(shapes)
        axes = {"confidence": confidence, "semi_major_m": major_m, "semi_minor_m": minor_m, "azimuth_deg": azimuth_deg}
        properties = {"kind": "ellipse", **about, **axes, **_ELLIPSE_STYLE}
        label = f"{name}/ellipse-{_percent(confidence)}"
        features.append({"type": "Feature", "id": label, "bbox": box, "geometry": geometry, "properties": properties})
        boxes.append(box)
    features.append(_point(name, about, point))
    return {"type": "FeatureCollection", "bbox": enclosing_box(boxes, point[0]), "features": features}


@lru_cache(maxsize=256)
def _percent(confidence: float) -> str:
    """Format a confidence level as an exact percentage for a feature id, such as "99.5" for 0.995."""
    return f"{(Decimal(str(confidence)) * 100).normalize():f}"

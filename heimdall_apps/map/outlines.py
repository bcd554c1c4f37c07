"""The outlines of the ellipses that the live map draws, as GeoJSON geometries."""

from typing import Any

from heimdall.numerics.geo.ellipse import ErrorEllipse
from heimdall.numerics.geo.ring import coordinate_decimals
from heimdall.numerics.tracking.track import TrackPoint
from heimdall.output.event_data import Located, ellipse_ring
from heimdall.wire.result import Coordinates, Ellipse


def rings_of(fix: Located) -> list[dict[str, Any]]:
    """Return a fix's ellipses, largest first, and then those of its candidates.

    Each has a `geometry`, and the properties `kind`, `confidence` and, for a candidate, `rank`. The geometries are the
    result's own. They are computed here only if it has none, as a compact result does.
    """
    ellipses = _stated_rings(fix, "ellipse") or [
        {"kind": "ellipse", "confidence": ellipse.confidence, "geometry": outline(fix.position, ellipse)}
        for ellipse in sorted(fix.ellipses, key=lambda ellipse: -ellipse.confidence)
    ]
    small = _stated_rings(fix, "candidate") or [
        {
            "kind": "candidate",
            "rank": rank,
            "confidence": candidate.ellipse.confidence,
            "geometry": outline(candidate.position, candidate.ellipse),
        }
        for rank, candidate in enumerate(fix.candidates, 1)
    ]
    return ellipses + small


def outline(centre: Coordinates | TrackPoint, ellipse: Ellipse | ErrorEllipse) -> dict[str, Any]:
    """Return an ellipse as a polygon. It is not cut at the antimeridian, so its longitudes may exceed ±180°."""
    decimals = coordinate_decimals(ellipse.semi_minor_m)
    ring = [(round(east, decimals), round(north, decimals)) for north, east in ellipse_ring(centre, ellipse)]
    return {"type": "Polygon", "coordinates": [ring]}


def _stated_rings(fix: Located, kind: str) -> list[dict[str, Any]]:
    rings = []
    for feature in fix.geojson.get("features", ()):
        geometry, properties = feature.get("geometry") or {}, feature.get("properties") or {}
        if properties.get("kind") == kind and geometry.get("type") in ("Polygon", "MultiPolygon"):
            kept = {name: properties[name] for name in ("kind", "rank", "confidence") if name in properties}
            rings.append(kept | {"geometry": geometry})
    return rings

"""Generate the land and borders of `heimdall map` from Natural Earth.

    npm pack world-atlas@2.0.2 && tar xzf world-atlas-2.0.2.tgz
    python -m examples.map.world package/countries-50m.json heimdall/output/basemap/world.geojson

The input is TopoJSON from the npm package `world-atlas`. Its arcs are delta-encoded and quantised (section 2.1.2 of the
specification). An arc that two countries share is a border. Land is the union of all countries.
"""

import json
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import shapely
from shapely import affinity
from shapely.geometry.base import BaseGeometry

TOLERANCE_DEG: Final = 0.03
"""Tolerance for simplifying outlines. About 3 km is enough, because the map serves only for orientation."""
DECIMALS: Final = 2
MIN_ISLAND_DEG2: Final = 3e-3
SOURCE: Final = "Natural Earth 4.1, Admin 0 countries 1:50m, by the npm package world-atlas 2.0.2; simplified to 0.03°"
LICENCE: Final = "Natural Earth is in the public domain (naturalearthdata.com); world-atlas: ISC, Michael Bostock"


def decoded_arcs(topology: dict[str, Any]) -> list[list[tuple[float, float]]]:
    """Decode every TopoJSON arc to longitudes and latitudes in degrees."""
    (scale_x, scale_y), (move_x, move_y) = topology["transform"]["scale"], topology["transform"]["translate"]
    arcs = []
    for deltas in topology["arcs"]:
        x = y = 0
        arc = []
        for step_x, step_y in deltas:
            x, y = x + step_x, y + step_y
            arc.append((x * scale_x + move_x, y * scale_y + move_y))
        arcs.append(arc)
    return arcs


def rings_of(geometry: dict[str, Any]) -> Iterator[list[int]]:
    """Return the arc indices of each ring of a Polygon or MultiPolygon. The index ~i means arc i reversed."""
    polygons = geometry["arcs"] if geometry["type"] == "MultiPolygon" else [geometry["arcs"]]
    for polygon in polygons:
        yield from polygon


def borders(topology: dict[str, Any], arcs: Sequence[Sequence[tuple[float, float]]]) -> BaseGeometry:
    """Return the national borders, which are the TopoJSON arcs that two countries share."""
    uses: Counter[int] = Counter()
    for country in topology["objects"]["countries"]["geometries"]:
        if country["type"] in ("Polygon", "MultiPolygon"):
            uses.update({arc if arc >= 0 else ~arc for ring in rings_of(country) for arc in ring})
    return shapely.line_merge(shapely.MultiLineString([arcs[arc] for arc, times in uses.items() if times > 1]))


def land(topology: dict[str, Any], arcs: Sequence[Sequence[tuple[float, float]]]) -> BaseGeometry:
    """Return the union of all land polygons, minus inland water such as the Caspian Sea."""
    outlines, lakes = [], []
    for geometry in topology["objects"]["land"]["geometries"]:
        polygons = geometry["arcs"] if geometry["type"] == "MultiPolygon" else [geometry["arcs"]]
        for outline, *holes in polygons:
            outlines.append(whole_world(unwrapped(stitched(outline, arcs))))
            lakes += [shapely.Polygon(stitched(hole, arcs)) for hole in holes]
    islands = [island for island in outlines if island.area > MIN_ISLAND_DEG2]
    return shapely.union_all(islands).difference(shapely.union_all(lakes))


def stitched(ring: Sequence[int], arcs: Sequence[Sequence[tuple[float, float]]]) -> list[tuple[float, float]]:
    """Join arcs into one ring of points. Each arc begins where the previous arc ends."""
    points: list[tuple[float, float]] = []
    for arc in ring:
        part = arcs[arc] if arc >= 0 else arcs[~arc][::-1]
        points += part[1:] if points else part
    return points


def unwrapped(ring: Sequence[tuple[float, float]]) -> Sequence[tuple[float, float]]:
    """Unwrap a ring's longitudes across the antimeridian. A ring around a pole is returned unchanged."""
    points = [ring[0]]
    for longitude, latitude in ring[1:]:
        points.append((longitude + 360 * round((points[-1][0] - longitude) / 360), latitude))
    return ring if abs(points[-1][0] - points[0][0]) > 1 else points


def whole_world(ring: Sequence[tuple[float, float]]) -> BaseGeometry:
    """Split a polygon at the antimeridian, so that all longitudes lie within ±180°."""
    polygon = shapely.Polygon(ring).buffer(0)
    parts = [
        affinity.translate(polygon.intersection(shapely.box(start, -90, start + 360, 90)), -180 - start)
        for start in (-540, -180, 180)
    ]
    return shapely.union_all([part for part in parts if part.area > 0])


def feature(kind: str, geometry: BaseGeometry) -> dict[str, Any]:
    """Simplify a geometry and return it as a GeoJSON feature."""
    plain = shapely.set_precision(geometry.simplify(TOLERANCE_DEG), 10.0**-DECIMALS)
    if kind == "land":
        plain = shapely.MultiPolygon([part for part in shapely.get_parts(plain) if part.area > 0])
    document = json.loads(shapely.to_geojson(plain), parse_float=lambda text: round(float(text), DECIMALS))
    return {"type": "Feature", "properties": {"kind": kind}, "geometry": document}


def main(argv: Sequence[str]) -> int:
    """Convert the TopoJSON file in the first argument to the GeoJSON file in the second."""
    topology = json.loads(Path(argv[0]).read_text())
    arcs = decoded_arcs(topology)
    features = [feature("land", land(topology, arcs)), feature("border", borders(topology, arcs))]
    document = {"type": "FeatureCollection", "source": SOURCE, "licence": LICENCE, "features": features}
    Path(argv[1]).write_text(json.dumps(document, separators=(",", ":"), ensure_ascii=False) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

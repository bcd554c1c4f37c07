"""Outlines of error ellipses for maps: the GeoJSON geometry of each ellipse, and its bounding box.

Positions are (longitude, latitude) in degrees. An outline's 65 points are kept in a numpy array, because converting
them to lists would take longer than serialising them.
"""

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.cut import bounding_box, cut_at_antimeridian
from heimdall.numerics.geo.ring import Ring, antimeridian_crossings, bounding_boxes, ellipse_rings

_HALF_TURN_DEG: Final = 180.0

Outline = tuple[dict[str, Any], list[float]]
"""A GeoJSON geometry with its bounding box (west, south, east, north). Across ±180°, west exceeds east."""


def outlines(rings: Sequence[Ring]) -> list[Outline]:
    """Return the GeoJSON geometry and bounding box of each ring. At least one ring is required."""
    points = ellipse_rings(rings)
    return list(map(_outline, rings, points[:, np.newaxis], bounding_boxes(points).tolist(), strict=True))


def _outline(ring: Ring, points: NDArray[np.float64], box: list[float]) -> Outline:
    """Build one ring's GeoJSON geometry and bounding box, cutting it at the antimeridian if necessary.

    `points` has shape (1, points, 2), and `box` is their plain bounding box.
    """
    if box[2] - box[0] > _HALF_TURN_DEG:  # True of every ring that crosses ±180°.
        [crosses], [winding] = antimeridian_crossings(points)
        if crosses:
            return _cut_outline(points[0], int(winding), ring.decimals)
    elif ring.every > 1 and ring.ordinary:
        points = np.ascontiguousarray(points[:, :: ring.every])
        [box] = bounding_boxes(points).tolist()
    return {"type": "Polygon", "coordinates": points}, box


def _cut_outline(points: NDArray[np.float64], winding: int, decimals: int) -> Outline:
    """Cut a ring at the antimeridian. The box is that of the pieces, because the cut drops those without an area."""
    geometry = cut_at_antimeridian(points, winding, decimals)
    polygons = [geometry["coordinates"]] if geometry["type"] == "Polygon" else geometry["coordinates"]
    return geometry, bounding_box(np.concatenate([exterior for [exterior] in polygons]), winding)

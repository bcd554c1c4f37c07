"""Outlines of error ellipses for maps: the GeoJSON geometry of each ellipse, and its bounding box.

Positions are (longitude, latitude) in degrees. Rings stay arrays, because lists of their 130 numbers would take longer
to build than to serialise.
"""

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.geo.cut import bounding_box, cut_at_antimeridian
from heimdall.geo.ring import Ring, antimeridian_crossings, bounding_boxes, ellipse_rings

_HALF_TURN_DEG: Final = 180.0

Outline = tuple[dict[str, Any], list[float]]
"""A geometry, and its west, south, east and north in degrees; west > east if it crosses ±180°."""


def outlines(rings: Sequence[Ring]) -> list[Outline]:
    """The outline of each ring; at least one must be given."""
    points = ellipse_rings(rings)
    return list(map(_outline, rings, points[:, np.newaxis], bounding_boxes(points).tolist()))


def _outline(ring: Ring, points: NDArray[np.float64], box: list[float]) -> Outline:
    """The outline of one ring, from all its points (1, P, 2) and their bounding box."""
    if box[2] - box[0] > _HALF_TURN_DEG:  # True of every ring that crosses ±180°.
        [crosses], [winding] = antimeridian_crossings(points)
        if crosses:
            return cut_at_antimeridian(points[0], int(winding), ring.decimals), bounding_box(points[0], int(winding))
    elif ring.every > 1 and ring.ordinary:
        points = np.ascontiguousarray(points[:, :: ring.every])
        [box] = bounding_boxes(points).tolist()
    return {"type": "Polygon", "coordinates": points}, box

"""Outlines of error ellipses for maps: the serialised GeoJSON geometry of each ellipse, and its bounding box.

Positions are (longitude, latitude) in degrees. Only the rings are arrays: for the few other numbers of an ellipse, a
call of numpy takes longer than the arithmetic.
"""

from collections.abc import Sequence
from typing import Final

import numpy as np
import orjson
from numpy.typing import NDArray

from worker.geo.cut import bounding_box, cut_at_antimeridian
from worker.geo.ring import Ring, antimeridian_crossings, bounding_boxes, ellipse_rings
from worker.geo.serialised import LIST, row_texts

_HALF_TURN_DEG: Final = 180.0
_POLYGON: Final = orjson.dumps({"type": "Polygon", "coordinates": [[LIST]]})


Outline = tuple[bytes, list[float]]
"""A geometry in JSON, and its west, south, east and north in degrees; west > east if it crosses ±180°."""


def outlines(rings: Sequence[Ring]) -> list[Outline]:
    """The outline of each ring; at least one must be given."""
    points = ellipse_rings(rings)
    boxes = bounding_boxes(points).tolist()
    # Every ring that crosses ±180° spans more than half a turn.
    wide = {r for r, (west, _, east, _) in enumerate(boxes) if east - west > _HALF_TURN_DEG}
    steps = [ring.every if ring.every > 1 and ring.ordinary and r not in wide else 1 for r, ring in enumerate(rings)]
    found = _polygons(points, boxes) if max(steps) == 1 else _thinned(points, steps)
    for r in wide:
        [crosses], [winding] = antimeridian_crossings(points[r : r + 1])
        if crosses:
            geometry = orjson.dumps(cut_at_antimeridian(points[r], int(winding), rings[r].decimals))
            found[r] = geometry, bounding_box(points[r], int(winding))
    return found


def _polygons(points: NDArray[np.float64], boxes: Sequence[list[float]]) -> list[Outline]:
    """Serialise each ring of (R, P, 2) as a polygon."""
    return [(_POLYGON % text, box) for text, box in zip(row_texts(points), boxes, strict=True)]


def _thinned(points: NDArray[np.float64], steps: Sequence[int]) -> list[Outline]:
    """Serialise each ring with a step between its points."""
    by_step = {}
    for step in set(steps):
        kept = points[np.equal(steps, step), ::step]
        by_step[step] = iter(_polygons(kept, bounding_boxes(kept).tolist()))
    return [next(by_step[step]) for step in steps]

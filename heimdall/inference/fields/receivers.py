"""Encode receivers for JSON results. Positions are cached, because the same receivers recur in many jobs."""

from functools import lru_cache
from typing import Any

import orjson

from heimdall.wire.geo import Receiver


@lru_cache(maxsize=4096)
def geolocation_json(coordinates: tuple[float, ...]) -> orjson.Fragment:
    """Return a pre-encoded GeoJSON Point with these coordinates."""
    return orjson.Fragment(orjson.dumps({"type": "Point", "coordinates": coordinates}))


def receiver_json(receiver: Receiver) -> dict[str, Any]:
    """Return a receiver's id and position, as an entry for a result's `receivers_used` list."""
    return {"id": receiver.id, "geolocation": geolocation_json(receiver.geolocation.coordinates)}

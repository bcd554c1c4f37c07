"""Receivers in the JSON of results. Each is encoded once, because a network's receivers recur in all its jobs."""

from functools import lru_cache
from typing import Any

import orjson

from heimdall.wire.geo import Receiver


@lru_cache(maxsize=4096)
def geolocation_json(coordinates: tuple[float, ...]) -> orjson.Fragment:
    """The GeoJSON Point with these coordinates."""
    return orjson.Fragment(orjson.dumps({"type": "Point", "coordinates": coordinates}))


def receiver_json(receiver: Receiver) -> dict[str, Any]:
    """An entry of `receivers_used`."""
    return {"id": receiver.id, "geolocation": geolocation_json(receiver.geolocation.coordinates)}

"""Tests of recognising the input digests that earlier releases gave to time-of-arrival jobs."""

from heimdall.wire.geo import Point
from heimdall.wire.job import Arrival, Arrivals


def body(arrival_ns=5, **fields):
    """Encode a time-of-arrival job as the client does."""
    arrival = Arrival(id="a", geolocation=Point(coordinates=(7, 45)), arrival_ns=arrival_ns)
    return Arrivals(receivers=[arrival], **fields).model_dump_json(exclude_none=True).encode()

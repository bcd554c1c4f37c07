"""Simulated arrival times from UWB tags in a room of 4 m by 6 m."""

import math
from decimal import Decimal
from typing import NamedTuple

import numpy as np

PLACES = {"a": (0, 0), "b": (4, 0), "c": (4, 6), "d": (0, 6), "e": (2, 0), "f": (2, 6)}
ANCHORS = "name,x_m,y_m,z_m\n" + "".join(f"{name},{x},{y},1\n" for name, (x, y) in PLACES.items())
HEADER = "transmission,source,receiver,arrival_ns"
FREE = dict(zip(PLACES, [(0, 1), (3e9, -2), (7e9, 0.5), (1.2e10, 3), (5e6, -1), (1.5e10, 0)], strict=True))
"""The offset (ns) and drift (ppm) of each anchor's free-running clock."""


class Heard(NamedTuple):
    """The reception of one UWB tag transmission (blink) by one receiver (anchor)."""

    number: int
    tag: str
    anchor: str
    sent_ns: int
    flight_ns: float


def blinks(tags, count, lost=0.0, interval_s=0.1):
    """Simulate the tags' blinks and return their receptions in time order, with 0.1 ns of timing noise.

    Each tag's sequence numbers start at 0.
    """
    rng = np.random.default_rng(1)
    return [
        Heard(number, tag, anchor, sent_ns, math.dist(place, at) / 0.2997 + rng.normal(0, 0.1))
        for number in range(count)
        for turn, (tag, place) in enumerate(tags.items())
        for sent_ns in [round(interval_s * 1e9 * (1 + number + turn / len(tags))) + int(rng.integers(10**6))]
        for anchor, at in PLACES.items()
        if rng.random() >= lost
    ]


def stamp_ns(reception, clocks=None):
    """Return a reception's timestamp on its anchor's clock, in nanoseconds with picosecond precision."""
    offset_ns, drift_ppm = clocks[reception.anchor] if clocks else (0, 0)
    return (
        reception.sent_ns
        + int(offset_ns)
        + Decimal(f"{reception.flight_ns + reception.sent_ns * drift_ppm * 1e-6:.3f}")
    )


def table(heard, clocks=None, wrap=256, written=str, header=HEADER):
    """Format receptions as a CSV table, with sequence numbers taken modulo `wrap`."""
    rows = (f"{blink.number % wrap},{blink.tag},{blink.anchor},{written(stamp_ns(blink, clocks))}\n" for blink in heard)
    return f"{header}\n{''.join(rows)}"


def error_m(result, place):
    """Return the distance in metres between a JSON result's local position and `place`."""
    return math.dist((result["local_position"]["x_m"], result["local_position"]["y_m"]), place)

"""Time stamps of UWB tags in a room of 4 by 6 m, as a table with sequence numbers."""

import math
from decimal import Decimal
from typing import NamedTuple

import numpy as np

PLACES = {"a": (0, 0), "b": (4, 0), "c": (4, 6), "d": (0, 6), "e": (2, 0), "f": (2, 6)}
ANCHORS = "name,x_m,y_m,z_m\n" + "".join(f"{name},{x},{y},1\n" for name, (x, y) in PLACES.items())
HEADER = "transmission,source,receiver,arrival_ns"
FREE = dict(zip(PLACES, [(0, 1), (3e9, -2), (7e9, 0.5), (1.2e10, 3), (5e6, -1), (1.5e10, 0)], strict=True))
"""Offset in nanoseconds and drift in ppm of clocks that run by themselves."""


class Heard(NamedTuple):
    """One anchor's reception of a tag's blink."""

    number: int
    tag: str
    anchor: str
    sent_ns: int
    flight_ns: float


def blinks(tags, count, lost=0.0, interval_s=0.1):
    """The receptions in the order of time, with noise of 0.1 ns. Each tag counts from 0."""
    rng = np.random.default_rng(1)
    return [
        Heard(number, tag, anchor, sent_ns, math.dist(place, at) / 0.2997 + rng.normal(0, 0.1))
        for number in range(count)
        for turn, (tag, place) in enumerate(tags.items())
        for sent_ns in [round(interval_s * 1e9 * (1 + number + turn / len(tags))) + int(rng.integers(10**6))]
        for anchor, at in PLACES.items()
        if rng.random() >= lost
    ]


def stamp_ns(one, clocks=None):
    """By its anchor's clock, to a picosecond."""
    offset_ns, drift_ppm = clocks[one.anchor] if clocks else (0, 0)
    return one.sent_ns + int(offset_ns) + Decimal(f"{one.flight_ns + one.sent_ns * drift_ppm * 1e-6:.3f}")


def table(heard, clocks=None, wrap=256, written=str, header=HEADER):
    """Their table; sequence numbers wrap."""
    rows = (f"{one.number % wrap},{one.tag},{one.anchor},{written(stamp_ns(one, clocks))}\n" for one in heard)
    return f"{header}\n{''.join(rows)}"


def error_m(result, place):
    """Of a result's JSON."""
    return math.dist((result["local_position"]["x_m"], result["local_position"]["y_m"]), place)

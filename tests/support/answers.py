"""Synthetic TDOA results with geodesically computed delays, for testing the code that displays results."""

import math
from typing import Any

import numpy as np
from geographiclib.geodesic import Geodesic

from heimdall.wire.result import LocalizationResult
from tests.support.fake_worker import ELLIPSE, result

EUROPE = ((50.0155, 9.0108), (46.5, 8.8), (51.5, 3.6), (52.4, 13.1))
FIJI = ((-17.0, 179.95), (-18.1, 178.4), (-16.4, 179.4), (-18.2, -178.8))
"""Positions of a transmitter, followed by its receivers, on both sides of the antimeridian."""
MARKUP = '"></title></text></svg><img src=x onerror=alert(1)>'
SMALL = ELLIPSE | {"semi_major_m": 40.0, "semi_minor_m": 15.0}
_RADIUS_M = 6.371e6


def timed(network, *, fix=None, propagation="ground", height_m=None, ids="rx", **changes: Any) -> LocalizationResult:
    """Build a result with noise-free delays for `network`, which lists a transmitter and then its receivers.

    `fix` is the reported position, and defaults to the transmitter's true position.
    """
    truth, *receivers = network
    fix = fix or truth

    def delays_ns(source) -> np.ndarray:
        paths = [_path_m(Geodesic.WGS84.Inverse(*source, *at)["s12"], propagation, height_m) for at in receivers]
        return (paths - np.mean(paths)) / 0.299792458

    places = [
        {"id": f"{ids}{n}", "geolocation": {"type": "Point", "coordinates": at[::-1]}} for n, at in enumerate(receivers)
    ]
    arrivals = [
        place | {"heard": True, "coherence": 0.9, "delay_ns": delay, "offset_hz": 0.25, "residual_ns": delay - fitted}
        for place, delay, fitted in zip(places, delays_ns(truth), delays_ns(fix), strict=True)
    ]
    fields = {
        "position": {"latitude": fix[0], "longitude": fix[1]},
        "covariance_m2": [[98.4, 101.3], [101.3, 206.2]],
        "ellipse": SMALL,
        "ellipses": [SMALL],
        "receivers_used": places,
        "receivers_ignored": [],
        "arrivals": arrivals,
        "flags": [],
        "signal": {"band_hz": [-1500, 2500], "start_s": 0.5, "duration_s": 20, "source": "found"},
        "path": {"propagation": propagation, "height_m": height_m, "height_sigma_m": height_m and height_m / 10},
    }
    return result("job", **fields | changes)


def second_position(latitude: float, longitude: float) -> dict[str, Any]:
    """Build the `second_position` field of a result."""
    position = {"latitude": latitude, "longitude": longitude}
    return {"position": position, "covariance_m2": [[1e6, 0], [0, 1e6]], "ellipses": [ELLIPSE]}


def _path_m(ground_m: float, propagation: str, height_m: float) -> float:
    if propagation == "ground":
        return ground_m
    legs = 2 if propagation == "sky" else 1
    high = _RADIUS_M + height_m
    return legs * math.sqrt(_RADIUS_M**2 + high**2 - 2 * _RADIUS_M * high * math.cos(ground_m / legs / _RADIUS_M))

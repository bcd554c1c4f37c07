"""Turn a simulated scene into a job that has a user's mistake in it, or that omits what the model needs to know."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from heimdall import Arrivals, Capture
from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.numerics.geo.sites import coordinates_of
from heimdall.numerics.geo.wgs84 import destination, geodesic_distance_m
from heimdall.simulation.network import Array
from heimdall.simulation.situations import SimulatedCapture
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrival
from heimdall.wire.transmitter import Transmitter

Rng = np.random.Generator
Mistake = Callable[[SimulatedCapture, Rng], Capture | Arrivals]

_CLOCK_ERRORS_NS: Final = (1e3, 1e5)
_SURVEY_ERRORS_M: Final = (300.0, 10e3)
_CEILING_M: Final = (1.0, 3.0)
_FLIGHT_M: Final = (3e3, 12e3)
_PLATEAU_M: Final = (800.0, 2000.0)
_PATTERN_SAMPLES: Final = (100, 1000)


def one_wrong_clock(scene: SimulatedCapture, rng: Rng) -> Arrivals:
    """Shift one receiver's clock by 1 to 100 µs."""
    return _with_wrong_clocks(scene, 1, rng)


def two_wrong_clocks(scene: SimulatedCapture, rng: Rng) -> Arrivals:
    """Shift two receivers' clocks by 1 to 100 µs each."""
    return _with_wrong_clocks(scene, 2, rng)


def misplaced_receiver(scene: SimulatedCapture, rng: Rng) -> Arrivals:
    """State one receiver's position 0.3 to 10 km off."""
    first, *others = scene.capture.receivers
    place, offset_m = first.geolocation, _log_uniform(_SURVEY_ERRORS_M, rng) * np.exp(2j * np.pi * rng.random())
    latitude, longitude = destination(place.latitude, place.longitude, offset_m.real, offset_m.imag)
    return _stamps([_moved(first, longitude, latitude), *others], 1e9 * scene.delays_s)


def swapped_coordinates(scene: SimulatedCapture, _: Rng) -> Capture:
    """Swap one receiver's latitude and longitude."""
    first, *others = scene.capture.receivers
    return replace(scene.capture, receivers=[_moved(first, *first.geolocation.coordinates[1::-1]), *others])


def rounded_coordinates(scene: SimulatedCapture, _: Rng) -> Arrivals:
    """Round the receivers' coordinates to two decimals."""
    receivers = [_moved(each, *np.round(each.geolocation.coordinates, 2)) for each in scene.capture.receivers]
    return _stamps(receivers, 1e9 * scene.delays_s)


def stamps_in_a_wrong_unit(scene: SimulatedCapture, _: Rng) -> Arrivals:
    """Give picoseconds as nanoseconds."""
    return _stamps(scene.capture.receivers, 1e12 * scene.delays_s)


def under_a_ceiling(scene: SimulatedCapture, rng: Rng) -> Arrivals:
    """Put the transmitter 1 to 3 m below receivers that state no heights."""
    return _stamps(scene.capture.receivers, _slanted_ns(scene, rng.uniform(*_CEILING_M)))


def in_flight(scene: SimulatedCapture, rng: Rng) -> Arrivals:
    """Put the transmitter 3 to 12 km high, without stating it."""
    return _stamps(scene.capture.receivers, _slanted_ns(scene, rng.uniform(*_FLIGHT_M)))


def without_altitudes(scene: SimulatedCapture, rng: Rng) -> Arrivals:
    """State an aircraft's height, but not that the receivers are 0.8 to 2 km above the sea."""
    height_m, ground_m = rng.uniform(*_FLIGHT_M), rng.uniform(*_PLATEAU_M)
    stated = Transmitter(height_m=height_m, height_sigma_m=50)
    return _stamps(scene.capture.receivers, _slanted_ns(scene, height_m - ground_m), stated)


def back_to_back(scene: SimulatedCapture, _: Rng) -> Capture:
    """Send one receiver's samples after the other's, instead of interleaving them."""
    return replace(scene.capture, samples=scene.capture.array().tobytes())


def floats_as_integers(scene: SimulatedCapture, _: Rng) -> Capture:
    """Declare `cf32_le` as `ci16_le`."""
    return replace(scene.capture, samples=scene.capture.array().T.tobytes(), datatype="ci16_le")


def wrong_byte_order(scene: SimulatedCapture, _: Rng) -> Capture:
    """Declare `ci16_be` as `ci16_le`."""
    values = np.ascontiguousarray(scene.capture.array().T).view(np.float32)
    return replace(scene.capture, samples=(2**15 * values).astype(">i2").tobytes(), datatype="ci16_le")


def all_zero(scene: SimulatedCapture, _: Rng) -> Capture:
    """Send a buffer that was never filled."""
    return replace(scene.capture, samples=np.zeros_like(scene.capture.array()))


def own_pattern(scene: SimulatedCapture, rng: Rng) -> Capture:
    """Add one periodic pattern to all receivers without any delay, at -12 to 0 dB."""
    samples = scene.capture.array()
    pattern = rng.standard_normal(2 * rng.integers(*_PATTERN_SAMPLES), np.float32).view(np.complex64)
    gains = samples.std() * 10 ** rng.uniform(-0.6, 0) * np.exp(2j * np.pi * rng.random((len(samples), 1)))
    added = gains / pattern.std() * np.resize(pattern, samples.shape[1])
    return replace(scene.capture, samples=(samples + added).astype(np.complex64))


def _with_wrong_clocks(scene: SimulatedCapture, count: int, rng: Rng) -> Arrivals:
    delays_ns = 1e9 * scene.delays_s
    for wrong in rng.choice(len(delays_ns), count, replace=False):
        delays_ns[wrong] += rng.choice([-1, 1]) * _log_uniform(_CLOCK_ERRORS_NS, rng)
    return _stamps(scene.capture.receivers, delays_ns)


def _slanted_ns(scene: SimulatedCapture, rise_m: float) -> Array:
    """Return the delays for a transmitter that is this far above or below the receivers."""
    latitudes, longitudes, _ = coordinates_of(receiver.geolocation for receiver in scene.capture.receivers)
    ground_m = geodesic_distance_m(*scene.transmitters[0], latitudes, longitudes)
    return np.asarray(1e9 * scene.delays_s + (np.hypot(ground_m, rise_m) - ground_m) / METRES_PER_NS)


def _stamps(receivers: Sequence[Receiver], delays_ns: Array, stated: Transmitter | None = None) -> Arrivals:
    arrivals = [
        Arrival(**receiver.model_dump(), arrival_ns=delay_ns)
        for receiver, delay_ns in zip(receivers, delays_ns.tolist(), strict=True)
    ]
    return Arrivals(receivers=arrivals, transmitter=stated)


def _moved(receiver: Receiver, longitude: float, latitude: float) -> Receiver:
    return receiver.model_copy(update={"geolocation": Point(coordinates=(float(longitude), float(latitude)))})


def _log_uniform(limits: tuple[float, float], rng: Rng) -> float:
    return float(np.exp(rng.uniform(*np.log(limits))))

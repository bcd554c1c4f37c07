"""Random receiver and transmitter layouts, with arrival times computed independently of the solver."""

from dataclasses import dataclass
from functools import cache

import numpy as np
from pyproj import Transformer

from heimdall.client.local import Locator
from heimdall.inputs.job.capture import Capture
from heimdall.numerics.geo.paths import refractive_index
from heimdall.numerics.geo.wgs84 import enu_to_wgs84, geodesic_distance_m, wgs84_to_enu
from heimdall.wire.geo import Receiver
from heimdall.wire.job import Arrivals

AIR = 1.000315
NS_PER_M = AIR / 0.299792458
"""Propagation delay in nanoseconds per metre of air at sea level.

Path lengths in this module are scaled so that multiplying them by this constant gives the true delay.
"""
RADIUS_M = 6_371_000.0
UNIX_NS = 1_790_000_000 * 10**9
_ECEF = Transformer.from_crs(4979, 4978)


@cache
def builtin():
    """Return a cached `Locator` with the built-in model."""
    return Locator()


@dataclass
class Layout:
    """The positions of several receivers and one transmitter.

    Attributes:
        places: latitude, longitude and altitude of each receiver, with shape (n, 3).
        truth: the transmitter's latitude and longitude.
    """

    places: np.ndarray
    truth: tuple[float, float]

    @classmethod
    def of(cls, receivers_m, transmitter_m, origin=(48.0, 9.0), altitude_m=0.0):
        """Create a layout from coordinates in metres east and north of `origin`."""
        latitude, longitude = enu_to_wgs84(*origin, *np.transpose(receivers_m))
        places = np.column_stack([latitude, longitude, np.broadcast_to(altitude_m, len(latitude))])
        return cls(places, tuple(map(float, enu_to_wgs84(*origin, *transmitter_m))))

    @classmethod
    def random(cls, rng, count, radius_m, distance=(0.0, 0.6), **options):
        """Create a layout with receivers roughly on a ring and a randomly placed transmitter.

        `distance` is the range of the transmitter's distance from the centre, in ring radii.
        """
        angles = 2 * np.pi * (np.arange(count) + rng.uniform(0, 0.5, count)) / count
        ring = radius_m * rng.uniform(0.7, 1, count) * np.exp(1j * angles)
        place = radius_m * rng.uniform(*distance) * np.exp(2j * np.pi * rng.uniform())
        return cls.of(np.column_stack([ring.real, ring.imag]), (place.real, place.imag), **options)

    def ground_m(self, position=None):
        """Return the geodesic distance from the transmitter, or from `position`, to each receiver."""
        return geodesic_distance_m(*(position or self.truth), *self.places.T[:2])

    def straight_m(self, height_m, position=None):
        """Return the line-of-sight path length to each receiver, scaled for the air's refractive index."""
        sites = np.transpose(_ECEF.transform(*self.places.T))
        index = refractive_index(height_m, self.places[:, 2])
        return np.linalg.norm(sites - _ECEF.transform(*(position or self.truth), height_m), axis=1) * index / AIR

    def sky_m(self, height_m, position=None):
        """Return the single-hop skywave path length to each receiver, for a spherical Earth."""
        top = RADIUS_M + height_m
        cosine = np.cos(self.ground_m(position) / 2 / RADIUS_M)
        return 2 * np.sqrt(RADIUS_M**2 + top**2 - 2 * RADIUS_M * top * cosine) / AIR

    def receivers(self, sigma_ns=100.0):
        """Return the receivers as dicts in the job message format."""
        return [
            {"id": f"rx{index}", "geolocation": {"coordinates": place}, "time_sigma_ns": sigma_ns}
            for index, place in enumerate(self.places[:, [1, 0, 2]].tolist())
        ]

    def arrivals(self, lengths_m, sigma_ns=100.0, rng=None, **fields):
        """Build an arrival time job from path lengths. If `rng` is given, add Gaussian timing noise."""
        stamps = lengths_m * NS_PER_M + (0 if rng is None else sigma_ns * rng.standard_normal(len(lengths_m)))
        receivers = [
            entry | {"arrival_ns": at} for entry, at in zip(self.receivers(sigma_ns), stamps.tolist(), strict=True)
        ]
        return Arrivals(receivers=receivers, **fields)

    def capture(self, lengths_m, deaf=(), rate=12_000.0, samples=2048, **fields):
        """Simulate recordings of a ±4 kHz noise signal at 25 dB SNR. Receivers listed in `deaf` get no signal."""
        rng = np.random.default_rng(1)
        frequency_hz = np.fft.fftfreq(samples, 1 / rate)
        sent = (rng.standard_normal((samples, 2)) @ [1, 1j]) * (np.abs(frequency_hz) < 4000) * 0.1 * np.sqrt(samples)
        delay_s = (lengths_m - lengths_m.mean()) * NS_PER_M / 1e9
        iq = np.fft.ifft(sent * np.exp(-2j * np.pi * frequency_hz * delay_s[:, np.newaxis]))
        iq[list(deaf)] = 0
        iq += 0.005 * rng.standard_normal((*iq.shape, 2)) @ [1, 1j]
        receivers = [Receiver(**entry) for entry in self.receivers()]
        return Capture(
            samples=iq.astype(np.complex64),
            sample_rate=rate,
            **{"center_frequency": 145e6, "receivers": receivers} | fields,
        )

    def offset_m(self, fix):
        """Return the east and north offset in metres from an estimated position to the true transmitter."""
        return np.ravel(wgs84_to_enu(fix.position.latitude, fix.position.longitude, *self.truth))

    def error_m(self, fix):
        """Return the distance in metres from a fix to the true transmitter."""
        return float(np.hypot(*self.offset_m(fix)))

    def covered(self, fix):
        """Return whether the fix's 95 % ellipse contains the true transmitter."""
        offset = self.offset_m(fix)
        return offset @ np.linalg.solve(fix.covariance_m2, offset) < -2 * np.log(0.05)

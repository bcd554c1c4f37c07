"""Compare the located transmitters with the ground truth."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np

from bench.accuracy.band.scenes import Placed, Scene
from heimdall.client.band.emission import shared
from heimdall.client.band.transmitters import LocatedTransmitter
from heimdall.client.local import locate
from heimdall.errors import LocalizationError
from heimdall.numerics.geo.ellipse import chi_square_scale
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.simulation.network import Array
from heimdall.wire.result import LocalizationResult
from heimdall.wire.transmitter import Transmitter

FOUND_WITHIN_M: Final = 1000.0
_TOLD_EMISSIONS: Final = 5


class Match(NamedTuple):
    """A true transmitter, paired with the nearest detection that overlaps it in time and frequency."""

    truth: Placed
    found: LocatedTransmitter | None

    @property
    def error_m(self) -> float:
        """The distance between the true and the located position, or infinity if the transmitter was missed."""
        return np.inf if self.found is None else float(np.hypot(*_offset_m(self.truth, self.found)))

    @property
    def is_covered(self) -> bool:
        """Whether the 95 % ellipse contains the true position."""
        if self.found is None:
            return False
        offset_m = _offset_m(self.truth, self.found)
        return bool(offset_m @ np.linalg.solve(self.found.covariance_m2, offset_m) <= chi_square_scale(0.95) ** 2)


def match(scene: Scene, found: Sequence[LocatedTransmitter]) -> tuple[list[Match], list[LocatedTransmitter]]:
    """Pair true and located transmitters, nearest first. Returns a match per true transmitter, and the false alarms."""
    pairs = [Match(truth, located) for truth in scene.transmitters for located in found if _coincide(truth, located)]
    matches = {id(truth): Match(truth, None) for truth in scene.transmitters}
    left = {located.transmitter: located for located in found}
    for pair in sorted(pairs, key=lambda pair: pair.error_m):
        assert pair.found is not None
        is_free = matches[id(pair.truth)].found is None and pair.found.transmitter in left
        if is_free and (pair.error_m <= FOUND_WITHIN_M or pair.is_covered):
            matches[id(pair.truth)] = pair
            del left[pair.found.transmitter]
    return list(matches.values()), list(left.values())


def error_when_told_m(scene: Scene, truth: Placed) -> float:
    """Compute the baseline position error that results when a transmitter's true band and times are known.

    The transmitter's longest emissions are located separately, and the fixes are averaged with inverse-covariance
    weights.
    """
    capture, half_hz, iq = scene.capture, truth.station.mode.width_hz / 2, scene.capture.array()
    emissions = [(middle_hz, span) for middle_hz, spans in truth.station.channels.items() for span in spans]
    information, weighted_m = np.zeros((2, 2)), np.zeros(2)
    for middle_hz, span in sorted(emissions, key=lambda emission: emission[1][0] - emission[1][1])[:_TOLD_EMISSIONS]:
        start, stop = (round(time_s * capture.sample_rate) for time_s in span)
        told = Transmitter(band_hz=(middle_hz - half_hz, middle_hz + half_hz))
        with contextlib.suppress(LocalizationError):
            fix = locate(
                replace(capture, samples=iq[:, start:stop], datatype="cf32_le", transmitter=told), compact=True
            )
            weight = np.linalg.inv(fix.covariance_m2)
            information += weight
            weighted_m += weight @ _offset_m(truth, fix)
    return float(np.hypot(*np.linalg.solve(information, weighted_m))) if information.any() else np.inf


def _offset_m(truth: Placed, fix: LocalizationResult) -> Array:
    return np.array(wgs84_to_enu(truth.latitude, truth.longitude, fix.position.latitude, fix.position.longitude))


def _coincide(truth: Placed, found: LocatedTransmitter) -> bool:
    half_hz = truth.station.mode.width_hz / 2
    return any(
        shared(emission.band_hz, (middle_hz - half_hz, middle_hz + half_hz)) > 0 and shared(emission.span_s, span) > 0
        for middle_hz, spans in truth.station.channels.items()
        for span in spans
        for emission in found.emissions
    )

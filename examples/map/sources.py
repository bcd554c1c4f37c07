"""Simulate moving transmitters for `heimdall map`, and publish their recordings.

Each transmitter follows a closed curve within the receiver network, and has its own session id. The recordings are
timestamped with the current time. All results shown are simulated.
"""

import asyncio
import itertools
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

import numpy as np

from heimdall import Capture, HeimdallClient, Receiver
from heimdall.simulation.network import Network
from heimdall.simulation.propagation import SHADOWING_SIGMA_DB, Scenes, draw_present, mean_received_dbm
from heimdall.simulation.scenes import interleaved, receivers_json
from heimdall.simulation.simulator import PLAIN, SAMPLE_RATE_HZ, Conditions, receive

ROUND_S: Final = 180.0
"""Seconds that a simulated transmitter needs for one lap of its closed path."""
RADIUS_M: Final = 11_000.0
TOO_SHORT: Final = 100
"""A recording length, in samples per receiver, that every model rejects as too short."""
CI16_BYTES: Final = 4
SOURCES: Final = 5
RATE_HZ: Final = 5.0
"""Total number of jobs per second that the simulated transmitters publish."""
BAD_EVERY: Final = 75
"""Interval, in jobs, at which an invalid (too short) recording is sent, so that the map also shows errors."""
SEED: Final = 1


@dataclass(frozen=True)
class MovingSource:
    """A transmitter that moves along an ellipse around the network's origin.

    Attributes:
        session_id: the session of its jobs.
        phase: starting point, as a fraction of a lap.
        narrowness: ratio of the minor to the major axis.
        tilt_rad: angle of the major axis, counter-clockwise from east.
        shadowing_db: deviation of the level at each receiver from that expected by distance (R,).
    """

    session_id: str
    phase: float
    narrowness: float
    tilt_rad: float
    shadowing_db: np.ndarray[Any, np.dtype[np.float64]]

    def position_m(self, elapsed_s: float) -> np.ndarray[Any, np.dtype[np.float64]]:
        """Return the transmitter's position at a given time, in metres east and north of the network's origin."""
        angle = 2 * np.pi * (self.phase + elapsed_s / ROUND_S)
        along, across = RADIUS_M * np.cos(angle), RADIUS_M * self.narrowness * np.sin(angle)
        cosine, sine = np.cos(self.tilt_rad), np.sin(self.tilt_rad)
        return np.array([along * cosine - across * sine, along * sine + across * cosine])


def moving_sources(network: Network, count: int, seed: int) -> list[MovingSource]:
    """Create moving transmitters with different paths. The result is reproducible."""
    rng = np.random.default_rng(seed)
    return [
        MovingSource(
            f"source-{index + 1}",
            index / count,
            rng.uniform(0.3, 0.8),
            rng.uniform(0, np.pi),
            SHADOWING_SIGMA_DB * rng.standard_normal(len(network.sites)),
        )
        for index in range(count)
    ]


def capture_of(
    network: Network,
    source: MovingSource,
    elapsed_s: float,
    rng: np.random.Generator,
    conditions: Conditions = PLAIN,
) -> Capture:
    """Simulate a recording of a moving transmitter, timestamped with the current time."""
    truth_m = source.position_m(elapsed_s)[np.newaxis]
    received_dbm = mean_received_dbm(network, truth_m) + source.shadowing_db
    present = draw_present(received_dbm.shape, network.max_missing, rng)
    reception = receive(network, Scenes(truth_m, received_dbm, present), 0, rng, conditions=conditions)
    places = receivers_json(network, reception.present, reception.full_scale_dbm, conditions)
    return Capture(
        samples=interleaved(reception),
        datatype="ci16_le",
        channels=len(places),
        sample_rate=SAMPLE_RATE_HZ,
        center_frequency=network.frequency_hz,
        receivers=[Receiver.model_validate(place) for place in places],
        capture_time=datetime.now(UTC).isoformat(),
    )


def too_short(capture: Capture) -> Capture:
    """Shorten a capture so that a worker answers with an error."""
    assert isinstance(capture.samples, bytes)
    return replace(capture, samples=capture.samples[: TOO_SHORT * capture.num_channels * CI16_BYTES])


async def publish_sources(url: str, network: Network, conditions: Conditions) -> None:
    """Publish a recording of each simulated transmitter in turn, until cancelled."""
    loop, rng = asyncio.get_running_loop(), np.random.default_rng(SEED)
    began_s = loop.time()
    async with HeimdallClient(url) as client:
        for number, source in enumerate(itertools.cycle(moving_sources(network, SOURCES, SEED))):
            await asyncio.sleep(max(0.0, began_s + number / RATE_HZ - loop.time()))
            elapsed_s = loop.time() - began_s
            capture = await asyncio.to_thread(capture_of, network, source, elapsed_s, rng, conditions)
            if number % BAD_EVERY == BAD_EVERY - 1:
                capture = too_short(capture)
            await client.publish(capture, session_id=source.session_id, confidence=[0.5, 0.9])

"""Simulated jobs: what a network would publish, and the true position of the transmitter."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.simulation.network import Network
from heimdall.simulation.propagation import Scenes, draw_scenes
from heimdall.simulation.simulator import PLAIN, SAMPLE_RATE_HZ, SAMPLES, Conditions, Datatype, Reception, receive

EXTENSION: Final = {"name": "heimdall", "version": "1.0.0", "optional": False}
# Fixed, so that the same seed gives the same bytes.
FIRST_CAPTURE: Final = datetime(2025, 6, 1, 12, 0, 0, tzinfo=UTC)
CAPTURE_INTERVAL: Final = timedelta(milliseconds=200)


class FreshScene(NamedTuple):
    """A simulated job, with the transmitter's true position.

    Attributes:
        metadata: SigMF metadata of the recording.
        body: its dataset, channels interleaved.
    """

    metadata: dict[str, Any]
    body: bytes
    latitude_deg: float
    longitude_deg: float


def receivers_json(
    network: Network,
    present: npt.NDArray[np.bool_],
    full_scale_dbm: npt.NDArray[np.float64],
    conditions: Conditions = PLAIN,
) -> list[dict[str, Any]]:
    """Build the SigMF field `heimdall:receivers`, with each channel's receiver and full-scale power."""
    sites = [site for site, here in zip(network.sites, present, strict=True) if here]
    return [
        {
            "id": site.id,
            "geolocation": {
                "type": "Point",
                "coordinates": [site.longitude_deg, site.latitude_deg, site.altitude_m],
            },
            "time_sigma_ns": round(conditions.clock_sigma_s * 1e9, 3),
            "full_scale_dbm": float(level),
        }
        for site, level in zip(sites, full_scale_dbm, strict=True)
    ]


def sigmf_metadata(
    network: Network, reception: Reception, datatype: Datatype, captured: datetime, conditions: Conditions = PLAIN
) -> dict[str, Any]:
    """Build the SigMF metadata for a simulated recording."""
    return {
        "global": {
            "core:datatype": datatype,
            "core:sample_rate": SAMPLE_RATE_HZ,
            "core:num_channels": len(reception.full_scale_dbm),
            "core:version": "1.2.0",
            "core:description": f"Simulated: {network.title}, narrow-band FM voice, {conditions}.",
            "core:extensions": [EXTENSION],
            "heimdall:receivers": receivers_json(network, reception.present, reception.full_scale_dbm, conditions),
        },
        "captures": [
            {
                "core:sample_start": 0,
                "core:frequency": network.frequency_hz,
                "core:datetime": captured.strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
            }
        ],
        "annotations": [],
    }


def interleaved(reception: Reception) -> bytes:
    """Return the samples as a SigMF dataset, with the channels' I and Q values interleaved."""
    return np.ascontiguousarray(reception.codes.swapaxes(0, 1)).tobytes()


def fresh_draws(network: Network, count: int, seed: int) -> tuple[Scenes, list[np.random.SeedSequence]]:
    """Draw the same random scenes as `fresh_scenes`, and return them with a random seed for each recording."""
    # A separate key, so that training with the same seed draws other scenes.
    scene_seed, *reception_seeds = np.random.SeedSequence([0xF4E5, seed]).spawn(count + 1)
    return draw_scenes(network, count, np.random.default_rng(scene_seed)), reception_seeds


def fresh_scenes(  # noqa: PLR0913 - a script's own parameters
    network: Network,
    count: int,
    seed: int,
    datatype: Datatype = "ci16_le",
    *,
    samples: int = SAMPLES,
    conditions: Conditions = PLAIN,
) -> Iterator[FreshScene]:
    """Simulate scenes that no model was trained on, one job each. The same arguments give the same bytes.

    Args:
        samples: number of samples per receiver.
        conditions: the clock errors and multipath to simulate.
    """
    scenes, reception_seeds = fresh_draws(network, count, seed)
    truth = network.to_wgs84(scenes.truth_m)
    for index, reception_seed in enumerate(reception_seeds):
        rng = np.random.default_rng(reception_seed)
        reception = receive(network, scenes, index, rng, datatype=datatype, samples=samples, conditions=conditions)
        captured = FIRST_CAPTURE + index * CAPTURE_INTERVAL
        metadata = sigmf_metadata(network, reception, datatype, captured, conditions)
        yield FreshScene(metadata, interleaved(reception), float(truth[index, 1]), float(truth[index, 0]))

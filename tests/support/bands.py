"""Small simulated wideband recordings that contain several transmitters."""

import json
from functools import cache
from pathlib import Path

import numpy as np

from bench.accuracy.band.scenes import Scene, Setting, simulate
from bench.accuracy.band.stations import CARRIER, FOUR_FSK, GMSK, SPEECH, Station
from heimdall.inputs.job.capture import Capture

SETTING = Setting(rate_hz=120e3, duration_s=1.0)
ALWAYS = [(0.0, 1.0)]
DECOYS = [
    Station("decoy", CARRIER, {46e3: ALWAYS}, 30),
    Station("decoy", SPEECH, {54e3: ALWAYS}, 30, hearing=1),
    Station("decoy", FOUR_FSK, {-40e3: ALWAYS}, 30, hearing=2),
]
STATIONS = [
    Station("continuous", FOUR_FSK, {-27e3: ALWAYS}, 38),
    Station("intermittent", FOUR_FSK, {-15e3: [(0.05, 0.4)]}, 26),
    Station("intermittent", FOUR_FSK, {-15e3: [(0.4, 0.8)]}, 22),
    Station("hopping", GMSK, {0.0: [(0.1, 0.13), (0.5, 0.53)], 16e3: [(0.2, 0.23)], 34e3: [(0.7, 0.73)]}, 17),
]


def scene(*stations: Station, setting: Setting = SETTING, seed: int = 1) -> Scene:
    """Simulate a wideband recording of the given transmitters, plus receiver spurs and image signals."""
    return simulate(setting, np.random.default_rng(seed), stations)


@cache
def busy() -> Scene:
    """Return a cached wideband simulation of the transmitters in `STATIONS` (strongest first) and of `DECOYS`."""
    return scene(*STATIONS, *DECOYS)


def write(folder: Path, capture: Capture) -> Path:
    """Store a capture as SigMF, and return the path of its metadata."""
    (folder / "band.sigmf-data").write_bytes(capture.body())
    (folder / "band.sigmf-meta").write_text(json.dumps(capture.metadata()))
    return folder / "band.sigmf-meta"

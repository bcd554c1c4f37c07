"""Captures of simulated scenes."""

from dataclasses import replace

from heimdall.capture import Capture
from heimdall.simulation.network import TORINO
from heimdall.simulation.scenes import fresh_scenes
from heimdall.wire.sigmf import SampleRange, SigmfMetadata


def simulated(seed=1, *, array=False, **changes):
    """A scene of the Torino network as 16-bit bytes, or as an array."""
    scene = next(fresh_scenes(TORINO, 1, seed))
    metadata = SigmfMetadata.model_validate(scene.metadata)
    capture = Capture(
        samples=scene.body,
        datatype="ci16_le",
        sample_rate=metadata.global_.sample_rate,
        center_frequency=metadata.center_frequency_hz,
        capture_time=metadata.capture_time,
        receivers=metadata.global_.named,
    )
    if array:
        capture = replace(capture, samples=capture.array(), datatype="cf32_le")
    return replace(capture, **changes)


def windows(*ranges):
    """Windows from (start, count)."""
    return [SampleRange(sample_start=start, sample_count=count) for start, count in ranges]

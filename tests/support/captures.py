"""Helpers that build `Capture` objects from simulated recordings."""

from dataclasses import replace

from heimdall.inputs.job.capture import Capture
from heimdall.simulation.network import TORINO
from heimdall.simulation.scenes import fresh_scenes
from heimdall.wire.sigmf import SampleRange, SigmfMetadata


def simulated(seed=1, *, array=False, **changes):
    """Simulate a capture from the Torino receiver network, as ci16 bytes or, with `array`, as a NumPy array."""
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
    """Convert (start, count) pairs to `SampleRange` objects."""
    return [SampleRange(sample_start=start, sample_count=count) for start, count in ranges]

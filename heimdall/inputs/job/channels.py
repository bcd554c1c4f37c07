"""Select some of a capture's receivers."""

from dataclasses import replace

import numpy as np

from heimdall.inputs.job.capture import Capture, CaptureSamples
from heimdall.inputs.job.iq import sample_bytes
from heimdall.numerics.signal.streamed import StreamedSamples


def with_channels(capture: Capture, channels: list[int]) -> Capture:
    """Return a capture of several channels with only the given ones. Their samples are not decoded."""
    receivers = [capture.receivers[channel] for channel in channels] if capture.receivers else ()
    return replace(capture, samples=_samples(capture, channels), receivers=receivers, channels=len(channels))


def _samples(capture: Capture, channels: list[int]) -> CaptureSamples:
    if isinstance(capture.samples, StreamedSamples):
        return capture.samples.rows(channels)
    if isinstance(capture.samples, bytes):
        shape = capture.length, capture.num_channels, sample_bytes(capture.datatype)
        return np.frombuffer(capture.samples, np.uint8).reshape(shape)[:, channels].tobytes()
    return capture.samples[channels]

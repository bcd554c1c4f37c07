"""Distinct jobs made from one recording, in each form that a caller can send."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import numpy as np
import orjson
from numpy.typing import NDArray

import heimdall
from bench.workloads import Workload
from heimdall.client.transport.job_message import JobMessage, make_job, make_raw_job
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.inference.parsing.recording import decode_capture
from heimdall.inputs.job.capture import as_ci16
from heimdall.wire.job import JSON_CONTENT_TYPE, Priority

_NOISE: Final = 0.01
"""Amplitude of the noise that makes each job distinct, relative to the signal.

Changing one sample is not enough: where the window function is zero, the features stay equal and the cache hits.
"""
_DIGITS: Final = 4
"""Decimal digits of the largest number in JSON, which is about what a 14-bit receiver has."""


def capture_of(source: Path | Workload) -> heimdall.Capture:
    """Load a recording, or make one of a benchmark workload."""
    if isinstance(source, Path):
        return heimdall.load(source).capture
    job = read_sigmf(source.sigmf(), source.make_bodies(1)[0])
    samples = decode_capture(job, 0).samples
    return heimdall.Capture(samples=samples, sample_rate=job.sample_rate or 0.0, receivers=job.receivers)


@dataclass(frozen=True, slots=True)
class Jobs:
    """Makes jobs from a capture, each with noise of its own.

    Attributes:
        user: the broker's user, who publishes them.
    """

    capture: heimdall.Capture
    user: str | None

    def sigmf(self, priority: Priority = "urgent") -> JobMessage:
        """Return a new SigMF job with 16-bit samples."""
        noisy = replace(self.capture, samples=self._noisy(), datatype="cf32_le", channels=None)
        return make_job(as_ci16(noisy), user_id=self.user, priority=priority)

    def json(self) -> JobMessage:
        """Return a new JSON job."""
        samples, capture = self._noisy(), self.capture
        pairs = np.stack([samples.real, samples.imag], axis=-1).astype(np.float64)
        decimals = _DIGITS - int(np.ceil(np.log10(np.abs(pairs).max())))
        document = {
            "iq_data": np.ascontiguousarray(pairs.round(decimals)),
            "sample_rate": capture.sample_rate,
            "center_frequency": capture.center_frequency,
            "receivers": [receiver.model_dump(exclude_none=True) for receiver in capture.receivers] or None,
        }
        body = orjson.dumps(document, option=orjson.OPT_SERIALIZE_NUMPY)
        return make_raw_job(body, JSON_CONTENT_TYPE, user_id=self.user, priority="urgent")

    def _noisy(self) -> NDArray[np.complex64]:
        samples = self.capture.array()
        noise = np.random.default_rng().standard_normal((*samples.shape, 2), np.float32).view(np.complex64)[..., 0]
        return np.asarray(samples + np.float32(_NOISE * samples.std()) * noise)

"""Convert a finished job to training data files: a SigMF recording with ground truth, and the JSON result."""

from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import orjson
from blake3 import blake3

from heimdall.inference.parsing.recording import JobDataset
from heimdall.inputs.job.iq import CF32_BYTES
from heimdall.wire.labels import BLOCK, KEPT, KEPT_VERSION, TRUTH, TRUTH_SIGMA, WITHIN
from heimdall.wire.sigmf import EXTENSION_NAME, EXTENSION_VERSION
from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from worker.feedback.truths import Truths

JOB_BYTES: Final = 16 << 10
"""Approximate memory overhead of a job in bytes, excluding its dataset."""


def dataset_bytes(recording: JobDataset) -> int:
    """Return the size in bytes of a job's parsed dataset."""
    body = recording.body
    return len(body) if isinstance(body, bytes) else CF32_BYTES * sum(part.size for part in body)


@dataclass(frozen=True, slots=True)
class KeptJob:
    """The parts of a job that are saved for retraining.

    The SigMF metadata is regenerated, so that ground truth from untrusted publishers is never saved.

    Attributes:
        recording: the job's dataset, with the sample rate and capture time that were used to locate it.
        result: the JSON result that was sent.
    """

    recording: JobDataset
    truths: Truths
    result: bytes

    def files(self) -> dict[str, bytes]:
        """Return the file contents keyed by file name, in the order in which to write them.

        The metadata file comes last, because readers use it to discover the recording.
        """
        dataset, ranges = self._dataset()
        metadata = orjson.dumps(self._metadata(ranges))
        name = blake3(dataset).update(metadata).hexdigest(16)  # A repeat replaces its first copy.
        return {f"{name}.sigmf-data": dataset, f"{name}.result.json": self.result, f"{name}.sigmf-meta": metadata}

    def _dataset(self) -> tuple[bytes, list[tuple[int, int]]]:
        body, counts = self.recording.body, [count for _, count in self.recording.ranges]
        if isinstance(body, bytes):
            return body, list(self.recording.ranges)
        interleaved = np.concatenate(body, axis=1).T.astype("<c8").tobytes()
        return interleaved, [(sum(counts[:index]), count) for index, count in enumerate(counts)]

    def _metadata(self, ranges: list[tuple[int, int]]) -> dict[str, Any]:
        job, time = self.recording, self.recording.capture_time
        described = {
            "core:version": "1.2.0",
            "core:datatype": job.datatype.name if job.datatype else "cf32_le",
            "core:sample_rate": job.sample_rate,
            "core:num_channels": job.channels,
            "core:extensions": [{"name": EXTENSION_NAME, "version": EXTENSION_VERSION, "optional": False}],
            KEPT: KEPT_VERSION,
            WITHIN: job.within and job.within.model_dump(mode="json", exclude_none=True),
            "heimdall:receivers": [receiver.model_dump(mode="json", exclude_none=True) for receiver in job.receivers]
            or None,
            "heimdall:samples": [{"sample_start": a, "sample_count": n} for a, n in ranges] if job.batch else None,
            "heimdall:transmitter": job.transmitter and job.transmitter.model_dump(mode="json", exclude_none=True),
        }
        capture = {
            "core:sample_start": 0,
            "core:frequency": job.center_frequency_hz,
            "core:datetime": time and format_datetime_ns(parse_datetime_ns(time)),
        }
        annotations = [
            {
                "core:sample_start": start,
                "core:sample_count": count,
                TRUTH: annotation.truth.model_dump(),
                **_without_none({TRUTH_SIGMA: annotation.truth_sigma_m or None}),
                # The fixes of one beacon are not independent.
                BLOCK: f"{annotation.truth.latitude},{annotation.truth.longitude}"
                if annotation.block is None
                else annotation.block,
            }
            for (start, count), annotation in sorted(zip(ranges, self.truths, strict=False), key=lambda both: both[0])
            if annotation.truth is not None
        ]
        return {"global": _without_none(described), "captures": [_without_none(capture)], "annotations": annotations}


def _without_none(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}

"""Convert a `Capture` or `Arrivals` to the same dataset that a worker would read from the job message."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np
import orjson
from blake3 import blake3

from heimdall.client.in_process.cores import keep_freed_memory
from heimdall.inference.parsing.digests import input_digest
from heimdall.inference.parsing.reading import check_header_size, read_arrivals_job, sigmf_dataset
from heimdall.inference.parsing.recording import DatasetBody, JobDataset
from heimdall.inputs.files.samples import Interleaved, Spool
from heimdall.inputs.job.capture import Capture, described
from heimdall.inputs.job.iq import sample_bytes
from heimdall.numerics.signal.streamed import HELD_SAMPLES, Stream, StreamedSamples
from heimdall.wire.job import JSON_CONTENT_TYPE, SIGMF_CONTENT_TYPE, Arrivals

_DIGEST_PART: Final = 1 << 16
"""Number of samples per receiver that are interleaved and hashed at a time."""
_SPOOLED_SAMPLES: Final = 1 << 27
"""Maximum number of converted samples to cache in a temporary file. This is 1 GiB, which should fit anywhere.

Longer recordings are converted again each time that they are read.
"""
_SPOOLED_PART: Final = 1 << 18


def read_job(job: Capture | Arrivals) -> tuple[JobDataset, str]:
    """Return the dataset and the input digest of a capture, or of times of arrival."""
    if isinstance(job, Capture):
        return read_capture(job)
    body = job.model_dump_json(exclude_none=True).encode()
    return read_arrivals_job(job, body), input_digest(None, JSON_CONTENT_TYPE, None, blake3(body).digest())


def read_capture(capture: Capture) -> tuple[JobDataset, str]:
    """Return a capture's dataset and input digest, without copying float arrays or loading long recordings."""
    capture = capture.corrected()
    if isinstance(capture.samples, StreamedSamples) and capture.samples.size <= HELD_SAMPLES:
        capture = capture.in_memory()
    document, metadata = described(capture)
    header = orjson.dumps(document, option=orjson.OPT_SERIALIZE_NUMPY).decode()  # It is part of the digest.
    check_header_size(header)
    size = capture.length * capture.num_channels * sample_bytes(capture.datatype)
    recording = sigmf_dataset(metadata, metadata.capture_time, b"", size)
    body, body_digest = _body(capture, recording.ranges)
    return recording._replace(body=body), input_digest(None, SIGMF_CONTENT_TYPE, header, body_digest)


def _body(capture: Capture, ranges: Sequence[tuple[int, int]]) -> tuple[DatasetBody, bytes]:
    """Return a capture's samples in the form that is cheapest to decode, and their digest."""
    digest, samples = blake3(), capture.samples
    if isinstance(samples, StreamedSamples):
        keep_freed_memory()
        if samples.is_converted and samples.size <= _SPOOLED_SAMPLES:
            samples = _spooled(samples)
        # Decoding and interleaving only for the digest would cost as much as the first pass of the search.
        digest.update(
            repr([(stream.rate_hz, stream.first, stream.shift_hz, *stream.late) for stream in samples.streams]).encode()
        )
        for piece in samples.pieces():
            digest.update(piece.datatype.name.encode())
            digest.update(piece.body)
        return tuple(samples.part(at, at + count) for at, count in ranges), digest.digest()
    if isinstance(samples, bytes) or capture.datatype != "cf32_le":
        body = capture.body()
        return body, blake3(body).digest()
    iq = np.ascontiguousarray(capture.array()).view()
    iq.flags.writeable = False
    for start in range(0, capture.length, _DIGEST_PART):
        digest.update(iq[:, start : start + _DIGEST_PART].T.tobytes())
    return tuple(iq[:, at : at + count] for at, count in ranges), digest.digest()


def _spooled(samples: StreamedSamples) -> StreamedSamples:
    """Cache converted samples in a temporary file, because the signal search reads them several times."""
    spool, streams = Spool(), []
    for row in range(len(samples)):
        channel = samples.rows([row])
        pieces = (
            channel.read(at, at + _SPOOLED_PART).astype("<c8").tobytes()
            for at in range(0, channel.length, _SPOOLED_PART)
        )
        streams.append(
            Stream(Interleaved(spool.append(pieces, "the resampled recording"), "cf32_le", 1), 0, channel.rate_hz)
        )
    return replace(samples, streams=tuple(streams))

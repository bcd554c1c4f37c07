"""Read a capture as a worker reads the job that is made of it."""

from typing import Final

import numpy as np
import orjson
from blake3 import blake3

from heimdall.capture import Capture
from heimdall.jobs.digests import input_digest
from heimdall.jobs.reading import read_sigmf
from heimdall.jobs.recording import JobDataset
from heimdall.wire.job import SIGMF_CONTENT_TYPE

_DIGEST_PART: Final = 1 << 16
"""Samples per receiver that are interleaved at once for the digest."""


def read_capture(capture: Capture) -> tuple[JobDataset, str]:
    """The recording and its input digest. An array of floats is used as it is, without a copy."""
    header = orjson.dumps(capture.metadata(), option=orjson.OPT_SERIALIZE_NUMPY).decode()
    digest = blake3()
    if isinstance(capture.samples, bytes) or capture.datatype != "cf32_le":
        body = capture.body()
        digest.update(body)
        recording = read_sigmf(header, body)
    else:
        iq = np.ascontiguousarray(capture.array()).view()
        iq.flags.writeable = False
        for start in range(0, capture.length, _DIGEST_PART):
            digest.update(iq[:, start : start + _DIGEST_PART].T.tobytes())
        recording = read_sigmf(header, iq.data.cast("B"))  # type: ignore[arg-type]  # Only its length is read.
        recording = recording._replace(body=tuple(iq[:, start : start + count] for start, count in recording.ranges))
    return recording, input_digest(None, SIGMF_CONTENT_TYPE, header, digest.digest())

"""Tests of joining single-channel datasets into one multi-channel dataset."""

import struct

import pytest

from heimdall.support.job_errors import MalformedIq
from worker.jobs.channels import joined


@pytest.mark.parametrize("header", ["{'descr': '<c8', 'shape': (", "{'descr': '<c8', 7: 1}", "{[]: 1}", "\0"])
def test_corrupt_numpy_header_raises_malformed_iq(header: str) -> None:
    """NumPy raises many exception types for a corrupt header, and none may become an internal error."""
    dataset = b"\x93NUMPY\x01\x00" + struct.pack("<H", len(header)) + header.encode()
    with pytest.raises(MalformedIq, match="not a readable numpy array"):
        joined([dataset], ["s3://iq/x.npy"], '{"global": {"core:datatype": "cf32_le"}}')

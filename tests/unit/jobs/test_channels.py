"""Datasets of one channel each, joined into one."""

import struct

import pytest

from heimdall.job_errors import MalformedIq
from worker.jobs.channels import joined


@pytest.mark.parametrize("header", ["{'descr': '<c8', 'shape': (", "{'descr': '<c8', 7: 1}", "{[]: 1}", "\0"])
def test_damaged_numpy_headers_are_the_jobs_fault(header: str) -> None:
    """Numpy raises errors of many types for them; none may count as a bug of the worker."""
    dataset = b"\x93NUMPY\x01\x00" + struct.pack("<H", len(header)) + header.encode()
    with pytest.raises(MalformedIq, match="not a readable numpy array"):
        joined([dataset], ["s3://iq/x.npy"], '{"global": {"core:datatype": "cf32_le"}}')

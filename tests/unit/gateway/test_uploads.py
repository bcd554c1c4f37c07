"""Uploaded files that would take more than their request does."""

import io

import numpy as np
import pytest

from heimdall.errors import CaptureError
from heimdall.gateway.problems import GatewayProblem
from heimdall.gateway.query import JobQuery
from heimdall.gateway.uploads import FormPart, read_files

QUERY = JobQuery.of(b"sample_rate=1M")


def test_compressed_zeros_are_not_unpacked() -> None:
    """A request of 80 KB would otherwise take 80 MB, and one of 4 MB all memory."""
    file = io.BytesIO()
    np.savez_compressed(file, iq=np.zeros(10_000_000, np.complex64))
    with pytest.raises(CaptureError, match="80000128 bytes when unpacked"):
        read_files({"file": [FormPart(file.getvalue(), "iq.npz")]}, QUERY)


def test_compressed_files_share_the_limit() -> None:
    """Otherwise a request with a file for each of 64 receivers could take 64 times as much."""
    file = io.BytesIO()
    np.savez_compressed(file, iq=np.zeros(5_000_000, np.complex64))
    files = [FormPart(file.getvalue(), f"{name}.npz") for name in ("a", "b")]
    with pytest.raises(CaptureError, match="40000128 bytes when unpacked; the limit is 33554432"):
        read_files({"file": files}, JobQuery.of(b"sample_rate=1M&rx=a=45,7&rx=b=45,8"))


def test_long_names_are_refused() -> None:
    """File systems limit names in bytes, not in characters."""
    with pytest.raises(GatewayProblem, match="a filename of at most"):
        read_files({"file": [FormPart(b"", "я" * 150 + ".cf32")]}, QUERY)

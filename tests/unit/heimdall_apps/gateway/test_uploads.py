"""Tests for the limits on uploaded files, especially those that expand when unpacked."""

import io

import numpy as np
import pytest

from heimdall.errors import CaptureError
from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.query import JobQuery
from heimdall_apps.gateway.uploads import FormPart, read_files

QUERY = JobQuery.of(b"sample_rate=1M")


def test_decompression_bomb_is_rejected() -> None:
    """An 80 KB upload that would expand to 80 MB is rejected before it is unpacked."""
    file = io.BytesIO()
    np.savez_compressed(file, iq=np.zeros(10_000_000, np.complex64))
    with pytest.raises(CaptureError, match="unpacked data has 80000128 bytes"):
        read_files({"file": [FormPart(file.getvalue(), "iq.npz")]}, QUERY)


def test_unpacked_size_limit_is_shared_by_all_files_of_a_request() -> None:
    """The limit is divided among the files, so that 64 files cannot use 64 times as much memory."""
    file = io.BytesIO()
    np.savez_compressed(file, iq=np.zeros(5_000_000, np.complex64))
    files = [FormPart(file.getvalue(), f"{name}.npz") for name in ("a", "b")]
    with pytest.raises(CaptureError, match="40000128 bytes, but the limit is 33554432"):
        read_files({"file": files}, JobQuery.of(b"sample_rate=1M&rx=a=45,7&rx=b=45,8"))


@pytest.mark.parametrize(
    ("name", "needed"),
    [("a.sigmf-meta", "its .sigmf-data file"), ("a.sigmf-collection", "the files of its recordings")],
)
def test_metadata_alone_asks_for_the_other_files(name: str, needed: str) -> None:
    """The files lie beside it on the client's disk, so "no such file" would mislead."""
    with pytest.raises(CaptureError, match=f"{name} holds no samples: upload {needed} too"):
        read_files({"file": [FormPart(b"{}", name)]}, QUERY)


def test_table_of_arrivals_is_told_the_gateways_own_way() -> None:
    """The gateway has no flag --arrivals."""
    table = b"id,receiver,arrival_ns\n" + b"a,Torino,1000\n" * 20
    with pytest.raises(CaptureError, match="times of arrival, use a JSON body with the schema Arrivals"):
        read_files({"file": [FormPart(table, "arrivals.csv")]}, QUERY)


def test_overlong_file_name_is_rejected() -> None:
    """The length of a file name is measured in bytes, as file systems do, not in characters."""
    with pytest.raises(GatewayProblem, match="a filename of at most"):
        read_files({"file": [FormPart(b"", "я" * 150 + ".cf32")]}, QUERY)

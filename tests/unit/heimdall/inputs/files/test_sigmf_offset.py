"""A later part of a split SigMF recording is read, however its captures count."""

import json

import pytest

from heimdall import load


@pytest.mark.parametrize("captures", [[], [{"core:sample_start": 0}], [{"core:sample_start": 5000}]], ids=str)
def test_recording_with_an_offset_is_read_whole(tmp_path, captures):
    """No captures mean one that begins with the dataset."""
    info = {"core:datatype": "cf32_le", "core:sample_rate": 48_000, "core:offset": 5000}
    (tmp_path / "part.sigmf-meta").write_text(json.dumps({"global": info, "captures": captures}))
    (tmp_path / "part.sigmf-data").write_bytes(bytes(8 * 100))
    assert load(tmp_path / "part.sigmf-meta").capture.length == 100

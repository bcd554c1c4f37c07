"""Tests for the warning that is logged when a recording is shrunk to fit into a job."""

import numpy as np
import pytest

from heimdall import ReadOptions, load
from heimdall.inputs.files.load import JOB_BYTES
from heimdall.inputs.files.notes import Reduced


@pytest.mark.parametrize("warn", [True, False])
def test_reduction_warning_can_be_turned_off(tmp_path, caplog, warn):
    """`warn=False` keeps the note but suppresses the log warning, as `evaluate` and the gateway require."""
    path = tmp_path / "long.cs16"
    np.random.default_rng(0).integers(-999, 999, JOB_BYTES, np.int16).tofile(path)
    loaded = load(path, ReadOptions(sample_rate=1e6), warn=warn)
    assert any(isinstance(note, Reduced) for note in loaded.classified_notes)
    assert ("to use the whole recording" in caplog.text) == warn

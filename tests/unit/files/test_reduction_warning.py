"""Who is told that a recording was reduced to the size of a job."""

import numpy as np
import pytest

from heimdall import ReadOptions, load
from heimdall.files.load import JOB_BYTES
from heimdall.files.notes import Reduced


@pytest.mark.parametrize("warn", [True, False])
def test_a_caller_that_shows_the_notes_needs_no_warning(tmp_path, caplog, warn):
    """`evaluate` prints the note itself, and its advice is not for the log of a gateway."""
    path = tmp_path / "long.cs16"
    np.random.default_rng(0).integers(-999, 999, JOB_BYTES, np.int16).tofile(path)
    loaded = load(path, ReadOptions(sample_rate=1e6), warn=warn)
    assert any(isinstance(note, Reduced) for note in loaded.notes)
    assert ("uses all of the recording" in caplog.text) == warn

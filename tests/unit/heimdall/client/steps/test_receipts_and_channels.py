"""Tests for when a watched recording is marked as done, and for which recordings share a track."""

from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from heimdall import Capture
from heimdall.client.steps.cut import windows_of
from heimdall.inputs.job.transmission import Receipt, Transmission
from tests.support import rooftops
from tests.support.rooftops import RATE, SITES_M


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)


def test_a_recording_is_journalled_only_after_its_last_window():
    """A recording is marked as done only at its end, so that a restart does not skip its remaining windows."""
    journal, capture = Mock(), Capture(samples=np.ones(300, complex), sample_rate=100)
    entries = []
    for window in windows_of(Transmission("a", capture, receipt=Receipt(journal)), 1.0, named=False):
        window.receipt.replace_one(0)
        entries.append(journal.call_count)
    assert entries == [0, 0, 1]


def test_a_signal_keeps_its_track_when_the_receivers_are_retuned():
    """Signals that overlap in absolute frequency share a track, and a signal elsewhere starts a new one."""
    files = []
    for second, (tuning_hz, signal_hz) in enumerate([(0, 0), (20e3, 0), (60e3, 60e3)]):
        iq = np.array([rooftops.samples(second, name) for name in SITES_M])
        shift = np.exp(2j * np.pi * (signal_hz - tuning_hz) / RATE * np.arange(iq.shape[1]))
        files.append(rooftops.write(second, second, iq * shift, 145e6 + tuning_hz))
    fixes, _ = rooftops.locate("--tracks", *files)
    assert [fix["track"]["fixes"] for fix in fixes] == [1, 2, 1]

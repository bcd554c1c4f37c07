"""Tests for distinguishing a receiver with a large clock offset from one that does not detect the signal."""

import re
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest

from heimdall.numerics.arrival.searching.comparison import Comparison
from tests.support import rooftops
from tests.support.rooftops import PLACE_M, locate, record
from tests.support.room import error_m


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)


def offsets_ms(text):
    """Extract the clock offsets from a message, in milliseconds. A positive offset means late."""
    found = re.findall(r"about ([\d.]+) ms (late|early): [^;]*heimdall calibrate", text)
    return [float(size) if sign == "late" else -float(size) for size, sign in found]


@pytest.mark.parametrize(("late_ms", "length", "gain"), [(3.7, 3000, 1), (-0.4, 6000, 0.1), (40, 50_000, 1)])
def test_large_clock_offset_is_measured_and_reported(late_ms, length, gain):
    """A receiver with a large clock offset is excluded, and the fix is computed from the remaining receivers."""
    (fix,), _ = locate(*record(0, paths={"elm": [(gain, late_ms / 1000)]}, length=length))
    ((ignored,), (warning,)) = fix["receivers_ignored"], fix["warnings"]
    assert offsets_ms(ignored["reason"]) == offsets_ms(warning["detail"]) == [pytest.approx(late_ms, abs=0.05)]
    assert (ignored["id"], warning["code"], error_m(fix, PLACE_M) < 50) == ("elm", "receiver_left_out", True)


def test_clock_offset_longer_than_the_burst_is_found():
    """A clock offset of 25 ms is measured from a burst that lasts only 10 ms."""
    files, is_on = [], abs(np.arange(50_000) - 20_000) < 500
    for name in rooftops.SITES_M:
        signal, noise = (rooftops.samples(0, name, length=50_000, paths=[(gain, 0)]) for gain in (1, 0))
        files.append(rooftops.write(name, 0, np.roll(np.where(is_on, signal, noise), 2500 if name == "elm" else 0)))
    (fix,), _ = locate(*files)
    assert offsets_ms(fix["receivers_ignored"][0]["reason"]) == [pytest.approx(25, abs=0.1)]


@pytest.mark.parametrize(("late_s", "named"), [({"ash": 2e-3}, 1), ({"ash": 2e-3, "birch": 5e-3}, 2)])
def test_clock_offsets_are_reported_when_they_prevent_a_fix(late_s, named):
    """The error lists the clock offsets, even if no two receivers agree."""
    paths = {name: [(1, delay_s)] for name, delay_s in late_s.items()}
    (problem,), _ = locate(*record(0, ["ash", "birch", "cedar"], paths))
    assert len(offsets_ms(problem["detail"])) == named
    assert "not heard" not in problem["detail"]


def test_unrelated_signal_is_not_reported_as_a_clock_offset():
    """A receiver that records a different signal is reported as not detecting the transmitter."""
    other = rooftops.write("elm", 0, rooftops.samples(7, "elm"))
    (fix,), _ = locate(*record(0, ["ash", "birch", "cedar"]), other)
    assert fix["receivers_ignored"] == [{"id": "elm", "reason": "it does not hear the signal"}]


@pytest.mark.parametrize("silent", [[], ["elm"], list(rooftops.SITES_M)])
def test_clock_offset_search_runs_only_if_a_receiver_has_a_signal_that_does_not_correlate(silent):
    """The search for clock offsets adds no cost to jobs whose receivers either correlate or record only noise."""
    with patch.object(Comparison, "far_lags_s") as search:
        answers, _ = locate(*record(0, paths={name: [(0, 0)] for name in silent}))
    assert (len(answers), search.call_count) == (1, 0)

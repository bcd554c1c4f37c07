"""Tests for warnings about clock offsets that lie within the lag search range and so affect the fix."""

import json
import re
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest

from tests.support import rooftops
from tests.support.real_data import real_data


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)


def fix_with_birch_late(late_ms):
    """Return a three-receiver fix in which the receiver "birch" is `late_ms` late.

    The signal is on medium wave, where the lag search range is wide enough for a sky wave.
    """
    files = [
        rooftops.write(name, 0, rooftops.samples(0, name, paths=[(1, delay_s)]), frequency_hz=1e6)
        for name, delay_s in {"ash": 0, "birch": late_ms / 1000, "cedar": 0}.items()
    ]
    (fix,), _ = rooftops.locate(*files)
    return fix


def warnings_of(fix):
    """Return the text of each warning, keyed by its code."""
    return {warning["code"]: warning["detail"] for warning in fix["warnings"]}


@pytest.mark.parametrize(
    ("late_ms", "named"),
    [
        (0.095, r"birch are at least (\S+) ms late: .* If a sky wave"),
        (-0.095, r"birch are at least (\S+) ms early: .* If a sky wave"),
        (-0.07, r"cedar are at least (\S+) ms late relative to those of birch \(either may be wrong\)"),
    ],
)
def test_impossible_delays_are_attributed_to_a_receiver_or_a_pair(late_ms, named):
    """A physically impossible delay is refused, with a lower bound on the clock offset.

    The error names the faulty receiver if it can be identified, and otherwise the pair of receivers.
    """
    detail = fix_with_birch_late(late_ms)["detail"]
    assert 0 < float(re.search(named, detail)[1]) < abs(late_ms)
    assert "heimdall calibrate" in detail


def test_delay_that_multipath_could_explain_gives_no_clock_warning():
    """A moderate excess delay gives the `inconsistent` warning but not `clock_offset`."""
    warnings = warnings_of(fix_with_birch_late(0.055))
    assert "inconsistent" in warnings
    assert "clock_offset" not in warnings


def test_clock_check_is_skipped_for_consistent_fixes():
    """The clock check adds no cost to a job whose delays are consistent."""
    with patch("heimdall.inference.quality.assessment.impossible_delays") as check:
        fix_with_birch_late(0)
    check.assert_not_called()


@pytest.mark.slow
@pytest.mark.parametrize("late", ["HB9ODP", "JO51xl", "pa0rdt"])
def test_clock_offset_is_reported_in_real_dcf77_recordings(late):
    """The error identifies the receiver whose timestamps were shifted by 3.7 ms."""
    for source in Path(real_data("iq/kiwi-dcf77-2020")).glob("*.sigmf-meta"):
        meta, data = json.loads(source.read_text()), source.with_suffix(".sigmf-data")
        if late in source.name:
            for capture in meta["captures"]:
                start = np.datetime64(capture["core:datetime"].removesuffix("Z"))
                capture["core:datetime"] = f"{start + np.timedelta64(3700, 'us')}Z"
        Path(source.name).write_text(json.dumps(meta))
        Path(data.name).write_bytes(data.read_bytes())
    ran = rooftops.run("locate", "--local", "--json", "--time-sigma=10us", *sorted(Path().glob("*.sigmf-meta")))
    detail = json.loads(ran.stdout)["detail"]
    assert 0.5 < float(re.search(rf"{late} are at least (\S+) ms late", detail)[1]) < 3.7

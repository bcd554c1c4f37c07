"""A wrong clock is also named if its lag lies within the search range, and so was used for the fix."""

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
    """A fix of three receivers on medium wave, where the search allows for a sky wave."""
    files = [
        rooftops.write(name, 0, rooftops.samples(0, name, paths=[(1, delay_s)]), frequency_hz=1e6)
        for name, delay_s in {"ash": 0, "birch": late_ms / 1000, "cedar": 0}.items()
    ]
    (fix,), _ = rooftops.locate(*files)
    return fix


def warnings_of(fix):
    """The text of each warning, by its code."""
    return {warning["code"]: warning["detail"] for warning in fix["warnings"]}


@pytest.mark.parametrize(
    ("late_ms", "named"),
    [
        (0.095, r"birch are at least (\S+) ms late, unless a sky wave"),
        (-0.095, r"birch are at least (\S+) ms early, unless a sky wave"),
        (-0.07, r"cedar are at least (\S+) ms late against those of birch \(either may be wrong\)"),
    ],
)
def test_impossible_pairs_name_their_shared_receiver_or_else_the_pair(late_ms, named):
    """The offset is a lower bound."""
    detail = warnings_of(fix_with_birch_late(late_ms))["clock_offset"]
    assert 0 < float(re.search(named, detail)[1]) < abs(late_ms)
    assert "heimdall calibrate" in detail


def test_a_delay_that_multipath_could_cause_blames_no_clock():
    """The fix is inconsistent all the same."""
    warnings = warnings_of(fix_with_birch_late(0.055))
    assert "inconsistent" in warnings
    assert "clock_offset" not in warnings


def test_consistent_fixes_are_not_checked():
    """So clean jobs cost no more."""
    with patch("heimdall.locating.quality.clock_warnings") as check:
        fix_with_birch_late(0)
    check.assert_not_called()


@pytest.mark.slow
@pytest.mark.parametrize("late", ["HB9ODP", "JO51xl", "pa0rdt"])
def test_a_late_clock_is_named_in_real_recordings_of_dcf77(late):
    """The timestamps of one receiver are moved by 3.7 ms."""
    for source in Path(real_data("iq/kiwi-dcf77-2020")).glob("*.sigmf-meta"):
        meta, data = json.loads(source.read_text()), source.with_suffix(".sigmf-data")
        if late in source.name:
            for capture in meta["captures"]:
                start = np.datetime64(capture["core:datetime"].removesuffix("Z"))
                capture["core:datetime"] = f"{start + np.timedelta64(3700, 'us')}Z"
        Path(source.name).write_text(json.dumps(meta))
        Path(data.name).write_bytes(data.read_bytes())
    ran = rooftops.run("locate", "--local", "--json", "--time-sigma=10us", *sorted(Path().glob("*.sigmf-meta")))
    detail = warnings_of(json.loads(ran.stdout))["clock_offset"]
    assert 0.5 < float(re.search(rf"{late} are at least (\S+) ms late,", detail)[1]) < 3.7

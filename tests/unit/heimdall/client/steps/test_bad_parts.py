"""Tests that one bad part of the input costs only itself, and is counted."""

import math
import os
from pathlib import Path

import numpy as np
import pytest

import heimdall
from heimdall.inputs.files.combine import open_as_scene
from tests.support import rooftops, stamps
from tests.support.rooftops import PLACE_M, SITES_M, ids, locate, record, run
from tests.support.room import error_m

NAMES = list(SITES_M)


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)
    Path("gateways.csv").write_text(stamps.RECEIVERS)


def through_mesh(direct, relayed):
    """Write an uplink that the gateways `direct` hear from the device, and the gateways `relayed` from a relay."""
    event = stamps.chirpstack({name: stamps.stamps()[name] for name in direct})
    again = stamps.stamps(stamps.NOON_NS - 1000, (52.1, 5.1))
    for reception in stamps.chirpstack({name: again[name] for name in relayed})["rxInfo"]:
        event["rxInfo"].append(reception | {"metadata": {"relay_id": "0a0b0c0d", "hop_count": "1"}})
    Path("up.json").write_text(stamps.lines(event))


def test_only_the_receptions_of_a_mesh_relay_are_dropped():
    """The direct receptions locate the device, also at a gateway that has heard both."""
    through_mesh(["g1", "g2", "g3", "g4"], ["g2", "g5"])
    (fix,), _ = locate("--arrivals", "up.json", table="gateways.csv")
    assert tuple(fix["position"].values()) == pytest.approx(stamps.DEVICE, abs=1e-4)
    assert [(entry["id"], "relay" in entry["reason"]) for entry in fix["receivers_ignored"]] == [("g5", True)]


def test_log_without_any_usable_line_ends_by_saying_so():
    """The exit code stays 0, but the last line says that there is no fix, and why."""
    through_mesh([], list(stamps.PLACES))
    fixes, ran = locate("--arrivals", "up.json", table="gateways.csv")
    assert (fixes, ran.exit_code) == ([], 0)
    assert ran.stderr.splitlines()[-1].startswith("warning: there is no fix, because all input was left out")
    assert "a relay forwarded them" in ran.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("window_ms", "expected"), [(40, "skipping the last 0.02 s, which do not fill a window"), (30, None)]
)
def test_end_of_a_recording_that_fills_no_window_is_counted(window_ms, expected):
    """The command and `heimdall.cut` count the rest of a recording, if there is one."""
    files, report = record(0), heimdall.InputReport()
    _, ran = locate(f"--window-ms={window_ms}", *files)
    list(heimdall.cut(heimdall.load(files[0]).capture, window_s=window_ms / 1000, report=report))
    if expected:
        assert f"warning: partial windows left out: 1; the first was at0-ash and 4 more: {expected}" in ran.stderr
        assert expected in report.left_out["partial windows"].example
    else:
        assert (ran.stderr, report.left_out) == ("", {})


def test_check_for_duplicate_files_looks_at_each_file_once(monkeypatch):
    """Twice the files take twice the calls of stat, not four times as many, and a link is still found."""
    files = [Path(file) for second in range(16) for file in record(100 * second, length=8)]
    reading, calls, stat = heimdall.ReadOptions(receivers="rx.csv"), [], os.stat
    monkeypatch.setattr(os, "stat", lambda *args, **options: calls.append(1) or stat(*args, **options))
    open_as_scene(files[:40], reading)
    of_half = len(calls)
    open_as_scene(files, reading)
    assert len(calls) - of_half < 2.2 * of_half

    Path("at0-fir.sigmf-data").unlink()
    os.link("at0-ash.sigmf-data", "at0-fir.sigmf-data")
    with pytest.raises(heimdall.CaptureError, match="are the same file"):
        open_as_scene(files, reading)


@pytest.mark.parametrize("damaged", ["at100-elm.sigmf-data", "at100-elm.sigmf-meta"])
def test_unreadable_file_costs_only_its_receiver_in_its_session(damaged):
    """All sessions are located, the file is counted, and the exit code is 2."""
    files = [file for second in (0, 100, 200) for file in record(second)]
    Path(damaged).write_bytes(b"")
    fixes, ran = locate(*files)
    assert [set(NAMES) - ids(fix) for fix in fixes] == [set(), {"elm"}, set()]
    assert max(error_m(fix, PLACE_M) for fix in fixes) < 100
    assert ("unreadable files left out: 1; the first was at100-elm" in ran.stderr, ran.exit_code) == (True, 2)


def test_unreadable_file_among_separate_recordings_costs_only_itself():
    """Each file holds all receivers, and is a job of its own."""
    files = [rooftops.write(second, second, [rooftops.samples(second, name) for name in NAMES]) for second in range(3)]
    Path("0.sigmf-data").write_bytes(b"")
    fixes, ran = locate(*files)
    assert (len(fixes), "unreadable files left out: 1" in ran.stderr, ran.exit_code) == (2, True, 2)


def test_unreadable_file_costs_calibrate_only_its_receiver():
    """The table is written for the other receivers, and the exit code is 2."""
    files = record(0)
    Path("at0-elm.sigmf-data").write_bytes(b"")
    ran = run("calibrate", "--at", "4500,2500", "--receivers", "rx.csv", "--out", "clocks.csv", *files)
    assert ("at0-elm" in ran.stderr, "cedar" in Path("clocks.csv").read_text(), ran.exit_code) == (True, True, 2)


@pytest.mark.parametrize("stems", [NAMES[:3], [f"file{index}" for index in range(5)]])
def test_unreadable_file_is_an_error_if_the_others_cannot_do_without_it(stems):
    """Two receivers give no fix, and without names a gap would shift the files to other receivers."""
    files = [rooftops.write(stem, 0, rooftops.samples(0, name)) for stem, name in zip(stems, NAMES, strict=False)]
    Path(f"{stems[1]}.sigmf-data").write_bytes(b"")
    fixes, ran = locate(*files)
    assert (fixes, ran.stderr.startswith(f"heimdall: {stems[1]}"), ran.exit_code) == ([], True, 2)


@pytest.mark.parametrize("count", [33, 100])
def test_packet_with_too_many_receivers_is_located_from_a_good_choice(count):
    """All receivers but four stand in one distant cluster. The four are kept, and the surplus is counted."""
    sites = [*np.random.default_rng(0).normal((60e3, 0), 500, (count - 4, 2)).tolist(), *list(SITES_M.values())[:4]]
    Path("many.csv").write_text("name,x_m,y_m\n" + "".join(f"r{n},{x},{y}\n" for n, (x, y) in enumerate(sites)))
    heard = {f"r{number}": round(math.dist(site, PLACE_M) / 0.2997) for number, site in enumerate(sites)}
    Path("log.csv").write_text(stamps.table([heard]))
    (fix,), ran = locate("--arrivals", "log.csv", table="many.csv")
    assert (len(ids(fix)), len(ids(fix, "receivers_ignored")), error_m(fix, PLACE_M) < 10) == (32, count - 32, True)
    assert ids(fix) >= {f"r{number}" for number in range(count - 4, count)}
    assert f"rejected receptions left out: {min(count, 64) - 32}" in ran.stderr


@pytest.mark.parametrize("function", [heimdall.locate, heimdall.locate_all])
def test_unreadable_file_is_an_error_for_python_callers(function):
    """A function has no exit code, so its result would not show that a receiver is missing."""
    files = record(0)
    Path("at0-elm.sigmf-meta").write_text("{")
    with pytest.raises(heimdall.CaptureError, match=r"at0-elm\.sigmf-meta: not valid JSON"):
        function(files, receivers="rx.csv")

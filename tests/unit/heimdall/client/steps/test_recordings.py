"""Tests for the recording pipeline: clock correction, per-frequency tracks, batching and file grouping."""

import csv
import json
import math
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.inference.runs import Run
from heimdall.inputs.files import load as loading
from heimdall.inputs.watching.groups import Delivery, Group, Grouper
from heimdall.numerics.signal.streamed import StreamedSamples
from heimdall_apps.cli.main import app
from tests.support import wandering

FILES = [f"iq/{name}.sigmf-meta" for name in wandering.SITES_M]
TABLE = Path("iq/receivers.csv")


@pytest.fixture(autouse=True)
def scene(tmp_path, monkeypatch):
    """Write a scene with wandering clocks and local coordinates to a temporary working directory."""
    monkeypatch.chdir(tmp_path)
    wandering.write(tmp_path, in_metres=True)


def locate(*line):
    """Run `heimdall locate --csv`, and return the parsed rows and the command's result."""
    ran = CliRunner().invoke(app, ["locate", "--local", "--csv", "--receivers", *map(str, (TABLE, *line))])
    return list(csv.DictReader(ran.stdout.splitlines())), ran


def whole():
    """Load the full recording, without applying its clock corrections yet."""
    return next(loading.load_scenes(FILES, heimdall.ReadOptions(receivers=TABLE), None)).capture


def test_clock_drift_compensation_is_the_same_for_streamed_and_in_memory_samples(monkeypatch):
    """Streamed and in-memory samples are corrected identically, and correcting twice changes nothing."""
    held = whole().corrected()
    monkeypatch.setattr(loading, "HELD_SAMPLES", 100)
    streamed = whole().corrected()
    assert isinstance(streamed.samples, StreamedSamples)
    assert streamed.receivers == held.receivers
    np.testing.assert_allclose(streamed.read(5000, 9000), held.read(5000, 9000), atol=1e-5)
    assert np.abs(whole().read(5000, 9000) - held.read(5000, 9000)).max() > 0.01
    assert held.corrected() is held


def test_body_and_metadata_include_the_clock_corrections():
    """`body` returns corrected samples, and `metadata` gives the 3 µs clock error at mid-recording."""
    capture = whole()
    assert capture.metadata()["global"]["heimdall:receivers"][1]["time_error_ns"] == pytest.approx(3000, abs=1)
    assert capture.body() == capture.corrected().body() != capture.array().T.tobytes()


def test_only_recording_windows_outside_the_clock_calibration_period_fail():
    """A window outside the calibration period gets an error. With `--all`, such emissions are skipped with a note."""
    TABLE.write_text(TABLE.read_text().replace("12:00:09Z", "12:00:00.45Z"))
    rows, ran = locate("--window-ms", 200, *FILES)
    assert math.dist((float(rows[0]["x_m"]), float(rows[0]["y_m"])), wandering.TRUTH_M) < 15
    assert (["s outside" in row["error"] for row in rows], ran.exit_code) == ([False, False, True, True], 2)
    late = TABLE.read_text().replace("00Z,2026-01-01T12:00:00.45Z", "00.3Z,2026-01-01T12:00:01Z")
    TABLE.write_text(late)
    rows, ran = locate("--all", *FILES)
    assert (rows, "emissions are left out; the first was left out because the calibration of" in ran.stderr) == (
        [],
        True,
    )
    assert "warning: emissions left out: " in ran.stderr


def test_previous_calibration_does_not_affect_a_new_one():
    """`calibrate` reads only the positions from an existing table, so it measures the full offset again."""
    rows = (
        f"t{k},{name},{1_767_268_800_400_000_000 + k * 1_000_003 + k * k + round(wandering.late_ns(name, 0.4))}\n"
        for k in range(9)
        for name in wandering.SITES_M
        if name != "oak"
    )
    Path("references.csv").write_text("transmission,receiver,arrival_ns\n" + "".join(rows))
    line = f"calibrate --json --receivers {TABLE} --arrivals references.csv --at 3000,4000 --out new.csv"
    found = {
        row["receiver"]: row["offset_ns"]
        for row in map(json.loads, CliRunner().invoke(app, line.split()).stdout.splitlines())
    }
    assert found["birch"] - found["ash"] == pytest.approx(3000, abs=50)


def test_each_frequency_has_a_track_of_its_own():
    """Recordings without a source name share a track only if they are tuned to nearly the same frequency."""
    capture = replace(whole().part(0, 20_000).corrected(), description={})
    TABLE.write_text("\n".join(",".join(line.split(",")[:4]) for line in TABLE.read_text().splitlines()))
    names = []
    for index, hertz in enumerate([433e6, 145e6, 433e6 + 20, 145e6]):
        retuned = replace(capture, center_frequency=hertz, capture_time=f"2026-01-01T12:00:0{index}Z", receivers=())
        Path(f"{index}.sigmf-meta").write_text(json.dumps(retuned.metadata()))
        Path(f"{index}.sigmf-data").write_bytes(retuned.body())
        names.append(f"{index}.sigmf-meta")
    ran = CliRunner().invoke(app, ["locate", "--local", "--json", "--tracks", "--receivers", str(TABLE), *names])
    tracks = [json.loads(line)["track"] for line in ran.stdout.splitlines()]
    assert [(track["source"], track["fixes"]) for track in tracks] == [
        ("track", 1),
        ("track at 145 MHz", 1),
        ("track", 2),
        ("track at 145 MHz", 2),
    ]


def test_short_captures_are_batched_from_a_list_but_not_from_an_iterator(monkeypatch):
    """Batching gives the same fixes. An iterator is not batched, since its next capture may not be ready yet."""
    windows = list(heimdall.cut(whole().part(2000, 18_000), window_s=0.04))
    locator, sizes, compute = heimdall.Locator(), [], Run.compute

    def counting_compute(run):
        sizes.append(len(run.items))
        return compute(run)

    monkeypatch.setattr(Run, "compute", counting_compute)
    together, singly = (
        [fix.position for fix in locator.locate_many(captures)] for captures in (windows, iter(windows))
    )
    assert (sizes, together) == ([4, 1, 1, 1, 1], singly)


def test_file_is_compared_only_with_groups_close_to_it_in_time(monkeypatch):
    """The cost of grouping grows linearly, not quadratically, with the number of files."""
    grouper, compared, fit = Grouper(10), [], Group.fit

    def counting_fit(group, file):
        compared.append(file)
        return fit(group, file)

    monkeypatch.setattr(Group, "fit", counting_fit)
    for start_ns in range(0, 1500 * 30 * 10**9, 30 * 10**9):
        for name in "abc":
            grouper.add(Delivery(Path(f"{name}{start_ns}"), name, start_ns, start_ns + 30 * 10**9, 7e6, 12e3), 0)
    assert [len(group.files) for group in grouper.due("abc", 0)] == [3] * 1500
    assert len(compared) < 4 * 4500

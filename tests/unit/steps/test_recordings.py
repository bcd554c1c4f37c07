"""Recordings on their way: clocks that are read late, tracks by frequency, shared runs, and folders of many files."""

import csv
import json
import math
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.cli import app
from heimdall.dsp.streamed import StreamedSamples
from heimdall.files import load as loading
from heimdall.locating.runs import Run
from heimdall.watching.groups import Delivery, Group, Grouper
from tests.support import wandering

FILES = [f"iq/{name}.sigmf-meta" for name in wandering.SITES_M]
TABLE = Path("iq/receivers.csv")


@pytest.fixture(autouse=True)
def scene(tmp_path, monkeypatch):
    """In local metres."""
    monkeypatch.chdir(tmp_path)
    wandering.write(tmp_path, in_metres=True)


def locate(*line):
    """The rows of `--csv`, and the whole run."""
    ran = CliRunner().invoke(app, ["locate", "--local", "--csv", "--receivers", *map(str, (TABLE, *line))])
    return list(csv.DictReader(ran.stdout.splitlines())), ran


def whole():
    """The recording, with its clocks still to be applied."""
    return next(loading.load_scenes(FILES, heimdall.ReadOptions(receivers=TABLE), None)).capture


def test_samples_in_their_files_are_steadied_as_those_in_memory(monkeypatch):
    """Also in a part; and a second correction changes nothing."""
    held = whole().corrected()
    monkeypatch.setattr(loading, "HELD_SAMPLES", 100)
    streamed = whole().corrected()
    assert isinstance(streamed.samples, StreamedSamples)
    assert streamed.receivers == held.receivers
    np.testing.assert_allclose(streamed.read(5000, 9000), held.read(5000, 9000), atol=1e-5)
    assert np.abs(whole().read(5000, 9000) - held.read(5000, 9000)).max() > 0.01
    assert held.corrected() is held


def test_a_plain_client_gets_the_clocks_with_body_and_metadata():
    """Birch is 3 µs late in the middle."""
    capture = whole()
    assert capture.metadata()["global"]["heimdall:receivers"][1]["time_error_ns"] == pytest.approx(3000, abs=1)
    assert capture.body() == capture.corrected().body() != capture.array().T.tobytes()


def test_what_lies_outside_the_calibration_fails_alone():
    """A window gets its error, and an emission a note."""
    TABLE.write_text(TABLE.read_text().replace("12:00:09Z", "12:00:00.45Z"))
    rows, ran = locate("--window-ms", 200, *FILES)
    assert math.dist((float(rows[0]["x_m"]), float(rows[0]["y_m"])), wandering.TRUTH_M) < 15
    assert (["s outside" in one["error"] for one in rows], ran.exit_code) == ([False, False, True, True], 2)
    late = TABLE.read_text().replace("00Z,2026-01-01T12:00:00.45Z", "00.3Z,2026-01-01T12:00:01Z")
    TABLE.write_text(late)
    rows, ran = locate("--all", *FILES)
    assert (rows, "emissions are left out; of the first, the calibration of" in ran.stderr) == ([], True)
    assert "warning: emissions left out: " in ran.stderr


def test_an_earlier_calibration_does_not_enter_a_new_one():
    """Its table is only read for the positions, so birch's offset is found again."""
    rows = (
        f"t{k},{name},{1_767_268_800_400_000_000 + k * 1_000_003 + k * k + round(wandering.late_ns(name, 0.4))}\n"
        for k in range(9)
        for name in wandering.SITES_M
        if name != "oak"
    )
    Path("references.csv").write_text("transmission,receiver,arrival_ns\n" + "".join(rows))
    line = f"calibrate --json --receivers {TABLE} --arrivals references.csv --at 3000,4000 --out new.csv"
    found = {
        one["receiver"]: one["offset_ns"]
        for one in map(json.loads, CliRunner().invoke(app, line.split()).stdout.splitlines())
    }
    assert found["birch"] - found["ash"] == pytest.approx(3000, abs=50)


def test_each_frequency_has_a_track_of_its_own():
    """Recordings that name no source are one transmitter's only while they are tuned alike."""
    capture = replace(whole().part(0, 20_000).corrected(), description={})
    TABLE.write_text("\n".join(",".join(line.split(",")[:4]) for line in TABLE.read_text().splitlines()))
    names = []
    for index, hertz in enumerate([433e6, 145e6, 433e6 + 20, 145e6]):
        one = replace(capture, center_frequency=hertz, capture_time=f"2026-01-01T12:00:0{index}Z", receivers=())
        Path(f"{index}.sigmf-meta").write_text(json.dumps(one.metadata()))
        Path(f"{index}.sigmf-data").write_bytes(one.body())
        names.append(f"{index}.sigmf-meta")
    ran = CliRunner().invoke(app, ["locate", "--local", "--json", "--tracks", "--receivers", str(TABLE), *names])
    tracks = [json.loads(line)["track"] for line in ran.stdout.splitlines()]
    assert [(one["source"], one["fixes"]) for one in tracks] == [
        ("track", 1),
        ("track at 145 MHz", 1),
        ("track", 2),
        ("track at 145 MHz", 2),
    ]


def test_short_recordings_share_a_run_unless_the_next_is_still_to_come(monkeypatch):
    """The answers are those of single runs."""
    windows = list(heimdall.cut(whole().part(2000, 18_000), window_s=0.04))
    locator, sizes, compute = heimdall.Locator(), [], Run.compute
    monkeypatch.setattr(Run, "compute", lambda run: sizes.append(len(run.samples)) or compute(run))
    together, singly = ([one.position for one in locator.locate_many(given)] for given in (windows, iter(windows)))
    assert (sizes, together) == ([4, 1, 1, 1, 1], singly)


def test_a_file_is_compared_only_with_the_groups_of_its_time(monkeypatch):
    """Else a folder's cost would grow with the square of its files."""
    grouper, compared, fit = Grouper(10), [], Group.fit
    monkeypatch.setattr(Group, "fit", lambda group, file: compared.append(file) or fit(group, file))
    for start_ns in range(0, 1500 * 30 * 10**9, 30 * 10**9):
        for name in "abc":
            grouper.add(Delivery(Path(f"{name}{start_ns}"), name, start_ns, start_ns + 30 * 10**9, 7e6, 12e3), 0)
    assert [len(one.files) for one in grouper.due("abc", 0)] == [3] * 1500
    assert len(compared) < 4 * 4500

"""Tests that `calibrate` writes no table that is probably wrong, and destroys neither tables nor measurements."""

import os
from pathlib import Path

import numpy as np
import pytest

from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from tests.support import rooftops
from tests.support.rooftops import run

ORIGIN = (50.10317, 8.61234)
SITES_M = [(-900, 7400), (8800, 3100), (6900, -7200), (-4300, -8100), (-9100, 600), (2500, 9800)]
SECONDS = np.arange(30.0)
STILL = np.zeros((len(SECONDS), 2))
YESTERDAY = "id,latitude,longitude,clock_offset_ns\n"
COMMAND = ("calibrate", "--receivers=rx.csv", "--arrivals=ref.csv", "--time-sigma=40ns")
AT = "--at=50.10317,8.61234,0"


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_references(count, path_m=STILL, wander_ppb=1.0, drift_ppm=2.0, sources=("tx",), noise_ns=40):
    """Write the receivers, and a reference transmission per second from the positions `path_m`."""
    rng = np.random.default_rng(4)
    sites = np.transpose(enu_to_wgs84(*ORIGIN, *np.transpose(SITES_M[:count])))
    rows = "".join(f"r{index},{a:.7f},{b:.7f},0\n" for index, (a, b) in enumerate(sites))
    Path("rx.csv").write_text(f"name,lat,lon,alt\n{rows}")
    clocks_ns = rng.uniform(-5e5, 5e5, count) + 1e3 * np.outer(SECONDS, rng.uniform(-drift_ppm, drift_ppm, count))
    clocks_ns += rng.normal(0, wander_ppb, clocks_ns.shape).cumsum(0).cumsum(0)
    clocks_ns += rng.normal(0, noise_ns, clocks_ns.shape)
    rows = ["transmission,source,receiver,arrival_ns"]
    for number, place_m in enumerate(path_m):
        flights_s = travel_time_s((*enu_to_wgs84(*ORIGIN, *place_m), 0), (*sites.T, 0))
        source = sources[number * len(sources) // len(path_m)]
        stamps_ns = 1e9 * (SECONDS[number] + 5 + flights_s) + clocks_ns[number]
        rows += [f"{number},{source},r{index},{stamp_ns:.0f}" for index, stamp_ns in enumerate(stamps_ns)]
    Path("ref.csv").write_text("\n".join(rows) + "\n")


@pytest.mark.parametrize(
    ("references", "at", "cause"),
    [
        ({"count": 3, "path_m": np.outer(SECONDS >= 15, (500, 300)), "sources": "ab"}, AT, "several sources (a, b)"),
        ({"count": 3, "path_m": np.outer(SECONDS % 2, (500, 300)), "sources": "ab" * 15}, AT, "several sources (a, b)"),
        ({"count": 5, "path_m": 900 * np.c_[np.cos(SECONDS / 4) - 1, np.sin(SECONDS / 4)]}, AT, "seems to move"),
        ({"count": 6, "path_m": np.outer(SECONDS, (25, -15)), "drift_ppm": 0, "wander_ppb": 0}, AT, "seems to move"),
        ({"count": 4}, "--at=8.61234,50.10317", "you probably mean 50.1032,8.61234"),
        ({"count": 4}, "--at=50.10317,-8.61234", "far beyond the horizon"),
    ],
)
def test_table_that_is_probably_wrong_is_written_only_by_force(references, at, cause):
    """The error names the cause, and yesterday's table stays."""
    write_references(**references)
    Path("clocks.csv").write_text(YESTERDAY)
    ran = run(*COMMAND, at, "--out=clocks.csv")
    assert (ran.exit_code, Path("clocks.csv").read_text()) == (2, YESTERDAY)
    assert cause in " ".join(ran.stderr.split())
    ran = run(*COMMAND, at, "--out=clocks.csv", "--force")
    assert (ran.exit_code, "probably wrong" in ran.stderr) == (0, True)
    assert "clock_drift_ppm" in Path("clocks.csv").read_text()


@pytest.mark.parametrize("count", [3, 4, 5])
@pytest.mark.parametrize("wander_ppb", [30, 500])
def test_poor_clocks_are_calibrated(count, wander_ppb):
    """Strong wander is no sign of a wrong position."""
    write_references(count, wander_ppb=wander_ppb)
    ran = run(*COMMAND, AT, "--out=clocks.csv")
    assert (ran.exit_code, "probably wrong" in ran.stderr) == (0, False)


@pytest.mark.parametrize("sources", ["ab", "ab" * 15])
def test_noisy_reference_under_several_names_is_calibrated(sources):
    """The column `source` may name log files. Scatter that each of them has by itself is no disagreement."""
    write_references(5, sources=sources, noise_ns=400)
    ran = run(*COMMAND, AT, "--out=clocks.csv")
    assert (ran.exit_code, "probably wrong" in ran.stderr) == (0, False)


def test_far_reference_on_short_wave_is_accepted():
    """Short waves reach far beyond the horizon."""
    write_references(4, STILL + np.array([900e3, 0]))
    latitude, longitude = enu_to_wgs84(*ORIGIN, 900e3, 0)
    assert run(*COMMAND, f"--at={latitude},{longitude}", "--freq=5M", "--out=clocks.csv").exit_code == 0


@pytest.mark.parametrize(("away_m", "option"), [(240e3, "--freq=98M"), (530e3, "--time-sigma=1us")])
def test_reference_beyond_the_horizon_needs_force(away_m, option):
    """A mistyped digit would move every later fix. A summit without its height looks the same, and gets a warning."""
    write_references(4, STILL + np.array([away_m, 0]))
    latitude, longitude = enu_to_wgs84(*ORIGIN, away_m, 0)
    for more, exit_code in [([], 2), (["--force"], 0)]:
        ran = run(*COMMAND, f"--at={latitude},{longitude}", option, "--out=clocks.csv", *more)
        assert (ran.exit_code, "beyond the horizon" in " ".join(ran.stderr.split())) == (exit_code, True)


def test_references_that_only_one_receiver_detected_are_counted():
    """They say nothing about the clocks."""
    write_references(3)
    with Path("ref.csv").open("a") as table:
        table.writelines(f"{40 + number},tx,r0,{45 + number}000000123\n" for number in range(7))
    assert "transmissions left out: 7" in run(*COMMAND, AT, "--out=clocks.csv").stderr


def test_measurements_are_not_overwritten_under_any_name_but_the_receiver_table_is():
    """A link is the same file. Updating the receiver table in place is normal."""
    write_references(3)
    measured = Path("ref.csv").read_text()
    os.link("ref.csv", "hard.csv")
    Path("soft.html").symlink_to("ref.csv")
    for name in ("ref.csv", "hard.csv", "soft.html"):
        assert run(*COMMAND, AT, "--force", f"--out={name}").exit_code == 2
    assert run("locate", "--local", *COMMAND[1:], "--map=soft.html").exit_code == 2
    assert Path("ref.csv").read_text() == measured
    assert run(*COMMAND, AT, "--out=rx.csv").exit_code == 0


def test_recordings_are_not_overwritten():
    """That includes the samples beside the metadata, and a recording that `--out *` has taken from the list."""
    Path("rx.csv").write_text(rooftops.TABLE)
    first, *others = rooftops.record(0)
    before = {path: path.read_bytes() for path in Path().iterdir()}
    for out, files in (first, others), (Path(first).with_suffix(".sigmf-data"), [first, *others]):
        ran = run("calibrate", "--at=4500,2500", "--receivers=rx.csv", f"--out={out}", *files)
        assert "would overwrite a recording" in ran.stderr
    assert "would overwrite a recording" in run("model", "features", "builtin", first, "--force", "-o", first).stderr
    assert {path: path.read_bytes() for path in Path().iterdir()} == before


@pytest.mark.parametrize(("suffix", "exit_code"), [(".csv", 0), (".raw", 2)])
def test_table_may_be_named_after_a_recording(suffix, exit_code):
    """A script that derives the name must be able to run twice."""
    write_references(3)
    out = Path(f"gqrx_20240101_120000_433920000_2400000_fc{suffix}")
    out.write_text(YESTERDAY)
    assert run(*COMMAND, AT, f"--out={out}").exit_code == exit_code


def test_existing_table_is_kept_if_a_recording_is_unreadable():
    """A nightly calibration must not replace a good table by one that lacks a receiver."""
    Path("rx.csv").write_text(rooftops.TABLE)
    command = ("calibrate", "--gnss", "--at=4500,2500", "--receivers=rx.csv", "--out=clocks.csv", *rooftops.record(0))
    assert run(*command).exit_code == 0
    good = Path("clocks.csv").read_text()
    Path(command[-1]).write_text("{")
    assert (run(*command).exit_code, Path("clocks.csv").read_text()) == (2, good)
    assert (run(*command, "--force").exit_code, Path("clocks.csv").read_text() == good) == (2, False)


@pytest.mark.parametrize(
    ("out", "text", "loss"),
    [
        ("rx.csv", "{table}off,50.2,8.7,0\n", "the rows of off"),
        ("rx.csv", "name,lat,lon,alt,note\n{rows}", "the columns note"),
        ("rx.csv", "# surveyed in 2026\n{table}", "the lines above its header"),
        ("notes.txt", "mine", "no CSV table of receivers"),
        ("notes.csv", "mine", "no CSV table of receivers"),
    ],
)
def test_output_never_replaces_what_it_lacks(out, text, loss):
    """It does replace its earlier output."""
    write_references(4)
    assert [run(*COMMAND, AT, "--out=clocks.csv").exit_code for _ in range(2)] == [0, 0]
    table = Path("rx.csv").read_text()
    Path(out).write_text(text := text.format(table=table, rows=table.partition("\n")[2]))
    ran = run(*COMMAND, AT, f"--out={out}")
    assert (ran.exit_code, loss in " ".join(ran.stderr.split()), Path(out).read_text()) == (2, True, text)

"""`heimdall locate` and `evaluate` without a broker: recordings, tables of arrivals, and the page."""

import json
import shutil
import socket
import tracemalloc
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from bench.accuracy import aircraft
from heimdall import ReadOptions, Window, load, locate
from heimdall.cli import app
from heimdall.commands.common import backend
from tests.support.networks import Layout
from tests.support.real_data import real_data

EXAMPLES = Path(__file__).parents[3] / "examples"
TABLE = "locate --local --json --time-sigma 100ns --receivers receivers.csv --arrivals arrivals.csv"
POWER = "--model torino.onnx"
THREE = "--rx a=45,7 --rx b=45.1,7 --rx c=45,7.1"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """A working directory with the example files."""
    monkeypatch.chdir(tmp_path)
    for file in (*EXAMPLES.glob("tables/*.csv"), *EXAMPLES.glob("scene.sigmf-*"), EXAMPLES / "models/torino.onnx"):
        shutil.copy(file, tmp_path)


def heimdall(line):
    """Run a command."""
    return CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"})


def error_m(result, *truth):
    """Distance of a printed fix."""
    return Geodesic.WGS84.Inverse(*result["position"].values(), *truth)["s12"]


def test_a_faulty_transmission_keeps_its_line_and_harms_no_other():
    """There is one result or error for each, in the table's order."""
    table = Path("arrivals.csv")
    table.write_text(table.read_text().replace("squitter-2,Cuneo,", "squitter-2,Cuneo,at ") + "lone,Torino,5,\n")
    ran = heimdall(TABLE)
    first, second, third, lone = map(json.loads, ran.stdout.splitlines())
    assert ran.exit_code == 1
    assert [one["transmission"] for one in (first, second, third, lone)] == [*(f"squitter-{n}" for n in "123"), "lone"]
    assert max(error_m(first, 45.0, 8.2), error_m(third, 44.8, 8.0)) < 60
    assert (second["code"], lone["code"]) == ("malformed_metadata", "receiver_mismatch")
    assert "line 10: arrival_ns: 'at " in second["detail"]


def test_a_height_is_estimated_from_a_prior():
    """Without the column, `--height` gives it."""
    table = Path("arrivals.csv")
    table.write_text("".join(line.rpartition(",")[0] + "\n" for line in table.read_text().splitlines()))
    first = json.loads(heimdall(f"{TABLE} --height 8km --height-sigma 3km").stdout.splitlines()[0])
    assert error_m(first, 45.0, 8.2) < 100
    assert abs(first["path"]["height_m"] - 10_000) < 3 * first["path"]["height_sigma_m"] < 9000


def test_a_model_of_ones_own_and_the_page():
    """`--model` needs no `--local`. Such a model refuses time stamps, and says why."""
    ran = heimdall(f"locate {POWER} --json --map fix.html --session walk --confidence 0.5 scene.sigmf-meta")
    result = json.loads(ran.stdout)
    assert (ran.exit_code, result["model"]["name"], result["session_id"]) == (0, "torino", "walk")
    assert [one["confidence"] for one in result["ellipses"]] == [0.5]
    assert f"{result['position']['latitude']:.6f}" in Path("fix.html").read_text("utf-8")
    assert json.loads(heimdall(f"{TABLE} {POWER}").stdout.splitlines()[0])["reason"] == "needs_iq"


def test_evaluate_without_a_broker():
    """The scene's transmitter is in its description."""
    meta = json.loads(Path("scene.sigmf-meta").read_text())
    truth = {"type": "Point", "coordinates": [7.52951, 45.11094]}
    Path("scene.sigmf-meta").write_text(
        json.dumps(meta | {"annotations": [{"core:sample_start": 0, "heimdall:truth": truth}]})
    )
    fix = json.loads(heimdall(f"locate {POWER} --json scene.sigmf-meta").stdout)
    ran = heimdall(f"evaluate {POWER} --json .")
    assert ran.exit_code == 0, ran.output
    assert json.loads(ran.stdout)["figures"]["median_m"]["value"] == pytest.approx(error_m(fix, 45.11094, 7.52951))


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("locate --local", "give recordings"),
        (f"{TABLE} scene.sigmf-meta", "give recordings"),
        (f"{TABLE} --job-id one", "has 3 transmissions"),
        ("locate --model scene.sigmf-data scene.sigmf-meta", "--model scene.sigmf-data: "),
        ("locate --local --map scene.sigmf-data scene.sigmf-meta", "must end in .html"),
        ("locate --local --map nowhere/fix.html scene.sigmf-meta", "no folder nowhere"),
    ],
)
def test_wrong_input_names_its_cause(line, cause):
    """In particular, `--map` never overwrites a recording whose name follows it."""
    ran = heimdall(line)
    assert (ran.exit_code, cause in ran.stderr) == (2, True), ran.output


def test_without_a_broker_the_other_ways_are_named(monkeypatch):
    """Only if none is configured."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"amqp://127.0.0.1:{closed.getsockname()[1]}/"
        line = f"locate --timeout 0.1 --amqp-url {url} scene.sigmf-meta"
        assert "--local" not in heimdall(line).stderr
        monkeypatch.setattr(backend, "DEFAULT_URL", url)
        ran = heimdall(line)
    assert (ran.exit_code, "--local" in ran.stderr, "heimdall up" in ran.stderr) == (3, True, True)


@pytest.mark.slow
def test_real_aircraft_with_calibrated_clocks(tmp_path):
    """In these two hours, some receivers' GNSS clocks are hundreds of nanoseconds off."""

    def run(arguments):
        return CliRunner().invoke(app, [*arguments, *(["--local"] if arguments[0] == "locate" else [])]).stdout

    survey = aircraft.Survey(real_data("arrivals/locards"), tmp_path, run)
    median_m, _, inconsistent = aircraft.figures(
        [one for hour in survey.hours(5, 6) for one in survey.locate_calibrated(hour)]
    )
    assert median_m <= 55
    assert inconsistent <= 0.12


def raw_files() -> str:
    """Write three files of noise, and return them with the options that describe them."""
    for seed, name in enumerate("abc"):
        np.random.default_rng(seed).normal(0, 0.1, 8192).astype("<f4").tofile(f"{name}.cf32")
    return "--rate 48k --time 2026-01-01T12:00:00Z --time-sigma 100ns a.cf32 b.cf32 c.cf32"


@pytest.mark.parametrize("receivers", [THREE, ""])
def test_a_note_about_several_files_is_printed_once(receivers: str) -> None:
    """Whether they are one job or a job each."""
    said = heimdall(f"locate --local {receivers} {raw_files()}").stderr
    assert said.count("taken for cf32_le") == 1
    assert "a.cf32, b.cf32, c.cf32: taken for cf32_le" in said


def test_notes_are_printed_although_a_later_file_is_refused() -> None:
    """They come before the error."""
    Path("empty.cf32").touch()
    ran = heimdall(f"locate --local {raw_files()} empty.cf32 --rx A=45,7")
    assert ran.exit_code == 2
    assert ran.stderr.index("taken for cf32_le") < ran.stderr.index("empty.cf32: 0 bytes")


def test_files_without_their_receivers_get_a_hint() -> None:
    """The model's refusal of each file does not name the option that is missing."""
    ran = heimdall(f"locate --local --json {raw_files()}")
    assert (ran.exit_code, ran.stderr.count("give --receivers")) == (1, 1)
    assert [json.loads(line)["code"] for line in ran.stdout.splitlines()] == ["receiver_mismatch"] * 3


@pytest.mark.parametrize(
    "change", [("a.cf32 b.cf32", ""), ("--rate", "--rx A=45,7 --rate"), ("--rate", "--channels 2 --rate")]
)
def test_no_hint_if_the_files_are_not_one_per_receiver(change: tuple[str, str]) -> None:
    """One file, the files of one receiver, and files with several channels."""
    ran = heimdall(f"locate --local {raw_files().replace(*change)}")
    assert ran.exit_code == 1
    assert "give --receivers" not in ran.stderr


def write_scene(samples, repeats=1, datatype="cf32_le", peak=0.5):
    """Write four interleaved channels as `x.sigmf-data`, and return its size."""
    layout = Layout.random(np.random.default_rng(0), 4, 50e3)
    capture = layout.capture(layout.ground_m(), samples=samples)
    values = np.ascontiguousarray(capture.array()).view(np.float32)
    iq = np.clip(values * np.float32(peak / np.abs(values).max()), -0.9, 1)
    capture = replace(capture, samples=iq.view(np.complex64), datatype=datatype, channels=None)
    Path("x.sigmf-meta").write_text(json.dumps(capture.metadata()))
    return Path("x.sigmf-data").write_bytes(capture.body() * repeats)


@pytest.mark.slow
@pytest.mark.parametrize("window", ["", "--samples 5000000"])
def test_a_long_file_of_floats_is_held_once(window):
    """Its bytes are not kept beside the decoded samples."""
    size = write_scene(1 << 16, repeats=80)
    tracemalloc.start()
    ran = heimdall(f"locate --local {window} x.sigmf-meta")
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert ran.exit_code == 0
    assert peak < 1.75 * size


@pytest.mark.parametrize("datatype", ["cf32_le", "ci16_le"])
def test_a_file_gives_the_result_of_its_bytes(datatype, monkeypatch):
    """Fix, digest and the flag `clipped` are the same however it is read, and `load` returns the bytes."""
    monkeypatch.setattr("heimdall.files.samples._READ_BYTES", 100_000)
    write_scene(1 << 14, datatype=datatype, peak=3)
    capture = load("x.sigmf-meta", ReadOptions(window=Window(samples=1 << 14))).capture
    assert capture.samples == Path("x.sigmf-data").read_bytes()
    expected = locate(capture).model_dump(mode="json")
    found = json.loads(heimdall("locate --local --json x.sigmf-meta").stdout)
    assert "clipped" in found["flags"]
    for key in ("position", "covariance_m2", "flags", "arrivals", "input_digest"):
        assert found[key] == expected[key]


def test_a_missing_time_sigma_is_not_blamed_on_positions():
    """The detail names the option, and the remedy points to the detail."""
    np.save("x.npy", np.full((3, 48_000), 0.1, np.complex64))
    ran = heimdall(f"locate --local --rate 48k {THREE} x.npy")
    assert "--time-sigma 100ns" in ran.output
    assert "what to do: Correct or add what the error names" in ran.output
    assert "longitude" not in ran.output

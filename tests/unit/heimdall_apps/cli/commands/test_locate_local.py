"""Tests for running `heimdall locate` and `heimdall evaluate` locally, without a broker."""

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
from heimdall_apps.cli.main import app
from heimdall_apps.cli.options import workers
from tests.support.checkout import ROOT
from tests.support.networks import Layout
from tests.support.real_data import real_data

EXAMPLES = ROOT / "examples"
TABLE = "locate --local --json --time-sigma 100ns --receivers receivers.csv --arrivals arrivals.csv"
POWER = "--model torino.onnx"
THREE = "--rx a=45,7 --rx b=45.1,7 --rx c=45,7.1"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Change to a temporary directory that contains the example files."""
    monkeypatch.chdir(tmp_path)
    for file in (*EXAMPLES.glob("tables/*.csv"), *EXAMPLES.glob("scene.sigmf-*"), EXAMPLES / "models/torino.onnx"):
        shutil.copy(file, tmp_path)


def heimdall(line):
    """Run a command."""
    return CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"})


def error_m(result, *truth):
    """Return the distance in metres from a JSON result to the true position."""
    return Geodesic.WGS84.Inverse(*result["position"].values(), *truth)["s12"]


def test_invalid_transmission_gets_an_error_line_without_affecting_the_rest():
    """Each transmission produces one result or error, in the order of the table."""
    table = Path("arrivals.csv")
    table.write_text(table.read_text().replace("squitter-2,Cuneo,", "squitter-2,Cuneo,at ") + "lone,Torino,5,\n")
    ran = heimdall(TABLE)
    first, second, third, lone = map(json.loads, ran.stdout.splitlines())
    assert ran.exit_code == 1
    assert [outcome["transmission"] for outcome in (first, second, third, lone)] == [
        *(f"squitter-{n}" for n in "123"),
        "lone",
    ]
    assert max(error_m(first, 45.0, 8.2), error_m(third, 44.8, 8.0)) < 60
    assert (second["code"], lone["code"]) == ("malformed_metadata", "receiver_mismatch")
    assert "line 10: arrival_ns: 'at " in second["detail"]


def test_transmitter_height_is_estimated_using_the_height_options_as_a_prior():
    """If the table has no height column, `--height` and `--height-sigma` provide the prior."""
    table = Path("arrivals.csv")
    table.write_text("".join(line.rpartition(",")[0] + "\n" for line in table.read_text().splitlines()))
    first = json.loads(heimdall(f"{TABLE} --height 8km --height-sigma 3km").stdout.splitlines()[0])
    assert error_m(first, 45.0, 8.2) < 100
    assert abs(first["path"]["height_m"] - 10_000) < 3 * first["path"]["height_sigma_m"] < 9000


def test_custom_model_runs_locally_and_writes_an_html_report():
    """A model given with `--model` runs locally without `--local`, and `--map` writes an HTML report.

    A model that needs IQ samples rejects timestamp input with the reason `needs_iq`.
    """
    ran = heimdall(f"locate {POWER} --json --map fix.html --session walk --confidence 0.5 scene.sigmf-meta")
    result = json.loads(ran.stdout)
    assert (ran.exit_code, result["model"]["name"], result["session_id"]) == (0, "torino", "walk")
    assert [ellipse["confidence"] for ellipse in result["ellipses"]] == [0.5]
    assert f"{result['position']['latitude']:.6f}" in Path("fix.html").read_text("utf-8")
    assert json.loads(heimdall(f"{TABLE} {POWER}").stdout.splitlines()[0])["reason"] == "needs_iq"


@pytest.mark.parametrize("embeds_a_map", [False, True])
def test_map_replaces_only_an_earlier_map(embeds_a_map):
    """A second run replaces the map of the first. A user's page is kept, also if it has a map further down."""
    line = f"{TABLE} --map fix.html"
    assert [heimdall(line).exit_code for _ in range(2)] == [0, 0]
    page = Path("fix.html")
    own = b"<title>Heimdall: my survey</title>" + b"<p>Notes</p>" * 400 + (page.read_bytes() if embeds_a_map else b"")
    page.write_bytes(own)
    ran = heimdall(line)
    assert (ran.exit_code, "would overwrite a page that is no map" in ran.stderr) == (2, True), ran.output
    assert page.read_bytes() == own


def test_evaluate_runs_without_a_broker():
    """`evaluate` reports the distance between the local fix and the annotated ground truth."""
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
def test_invalid_input_is_rejected_with_the_cause(line, cause):
    """Invalid arguments exit with code 2. In particular, `--map` never overwrites a recording given by mistake."""
    ran = heimdall(line)
    assert (ran.exit_code, cause in ran.stderr) == (2, True), ran.output


def test_unreachable_default_broker_suggests_local_mode(monkeypatch):
    """The error always offers `--local`, but suggests `heimdall up` only if the broker URL is the default."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"amqp://127.0.0.1:{closed.getsockname()[1]}/"
        line = f"locate --timeout 0.1 --amqp-url {url} scene.sigmf-meta"
        named = heimdall(line).stderr
        assert ("give --local instead" in named, "heimdall up" in named) == (True, False)
        monkeypatch.setattr(workers, "DEFAULT_URL", url)
        ran = heimdall(line)
    assert (ran.exit_code, "--local" in ran.stderr, "heimdall up" in ran.stderr) == (3, True, True)


@pytest.mark.slow
def test_real_aircraft_are_located_accurately_after_clock_calibration(tmp_path):
    """The median error is at most 55 m, although some GNSS clocks in the data are hundreds of nanoseconds off."""

    def run(arguments):
        return CliRunner().invoke(app, [*arguments, *(["--local"] if arguments[0] == "locate" else [])]).stdout

    survey = aircraft.Survey(real_data("arrivals/locards"), tmp_path, run)
    median_m, _, inconsistent = aircraft.figures(
        [fix for hour in survey.hours(5, 6) for fix in survey.locate_calibrated(hour)]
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
    """A note is printed once whether the files form a single job or one job each."""
    stderr = heimdall(f"locate --local {receivers} {raw_files()}").stderr
    assert stderr.count("read as cf32_le") == 1
    assert "a.cf32, b.cf32, c.cf32: read as cf32_le" in stderr


def test_notes_are_printed_even_if_a_later_file_is_rejected() -> None:
    """Notes about earlier files are printed before the error about a later file."""
    Path("empty.cf32").touch()
    ran = heimdall(f"locate --local {raw_files()} empty.cf32 --rx A=45,7")
    assert ran.exit_code == 2
    assert ran.stderr.index("read as cf32_le") < ran.stderr.index("empty.cf32: the file has only 0 bytes")


def test_receivers_option_is_suggested_if_files_have_no_receiver_positions() -> None:
    """The command suggests `--receivers` once, because the model's own errors do not mention the option."""
    ran = heimdall(f"locate --local --json {raw_files()}")
    assert (ran.exit_code, ran.stderr.count("give --receivers")) == (1, 1)
    assert [json.loads(line)["code"] for line in ran.stdout.splitlines()] == ["receiver_mismatch"] * 3


@pytest.mark.parametrize(
    "change", [("a.cf32 b.cf32", ""), ("--rate", "--rx A=45,7 --rate"), ("--rate", "--channels 2 --rate")]
)
def test_receivers_option_is_not_suggested_unless_there_is_one_file_per_receiver(change: tuple[str, str]) -> None:
    """`--receivers` is not suggested for a single file, files from one receiver, or multi-channel files."""
    ran = heimdall(f"locate --local {raw_files().replace(*change)}")
    assert ran.exit_code == 1
    assert "give --receivers" not in ran.stderr


def numbered_receivers(names):
    """Write the table and the files of the receivers 1, 2 and 3. Return the truth, and the command's arguments."""
    layout = Layout.of([(9e3, 1e3), (-2e3, 8e3), (-8e3, -6e3)], (1e3, 2e3), (48.01234, 9.05678))
    capture = layout.capture(layout.ground_m())
    rows = ["id,longitude,latitude"]
    for number, (name, samples, each) in enumerate(zip(names, capture.array(), capture.receivers, strict=True), 1):
        samples.tofile(f"{name}.cf32")
        rows.append(",".join(map(str, (number, *each.geolocation.coordinates[:2]))))
    Path("numbered.csv").write_text("\n".join(rows))
    options = f"--receivers numbered.csv --rate {capture.sample_rate} --time 2026-01-01T12:00:00Z --time-sigma 100ns"
    return layout.truth, f"{options} {' '.join(f'{name}.cf32' for name in names)}"


def test_in_order_locates_three_files_whose_names_match_no_receiver():
    """Without the option, the error suggests it."""
    truth, given = numbered_receivers("cab")
    refused = heimdall(f"locate --local {given}")
    assert (refused.exit_code, "say so with --in-order" in refused.stderr) == (2, True)
    assert error_m(json.loads(heimdall(f"locate --local --json --in-order {given}").stdout), *truth) < 200


@pytest.mark.parametrize("command", ["locate --local", "calibrate --at 48.03034,9.07012 --out clocks.csv"])
def test_in_order_is_refused_if_the_names_contradict_it(command):
    """The counters in the names look like ids, and would give a confident fix at a wrong place."""
    _, given = numbered_receivers(["take_2", "take_3", "take_1"])
    ran = heimdall(f"{command} --in-order {given}")
    assert ran.exit_code == 2
    assert "take_2.cf32 is named after 2" in ran.stderr
    assert "leave out --in-order" in ran.stderr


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
def test_large_float_file_is_not_duplicated_in_memory(window):
    """The raw bytes of a file are not kept in memory alongside the decoded samples."""
    size = write_scene(1 << 16, repeats=80)
    tracemalloc.start()
    ran = heimdall(f"locate --local {window} x.sigmf-meta")
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert ran.exit_code == 0
    assert peak < 1.75 * size


@pytest.mark.parametrize("datatype", ["cf32_le", "ci16_le"])
def test_locating_a_file_matches_locating_its_loaded_bytes(datatype, monkeypatch):
    """The command and `locate(load(...))` give the same fix, input digest and `clipped` flag."""
    monkeypatch.setattr("heimdall.inputs.files.samples._READ_BYTES", 100_000)
    write_scene(1 << 14, datatype=datatype, peak=3)
    capture = load("x.sigmf-meta", ReadOptions(window=Window(samples=1 << 14))).capture
    assert capture.samples == Path("x.sigmf-data").read_bytes()
    expected = locate(capture).model_dump(mode="json")
    found = json.loads(heimdall("locate --local --json x.sigmf-meta").stdout)
    assert "clipped" in found["flags"]
    for key in ("position", "covariance_m2", "flags", "arrivals", "input_digest"):
        assert found[key] == expected[key]


def test_missing_time_sigma_error_does_not_mention_positions():
    """The error suggests `--time-sigma` and gives no misleading advice about receiver coordinates."""
    np.save("x.npy", np.full((3, 48_000), 0.1, np.complex64))
    ran = heimdall(f"locate --local --rate 48k {THREE} x.npy")
    assert "--time-sigma 100ns" in ran.output
    assert "what to do: Correct or add the receiver data" in ran.output
    assert "longitude" not in ran.output

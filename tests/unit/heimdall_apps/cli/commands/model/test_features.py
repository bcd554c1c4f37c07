"""Tests of `heimdall model features`, which writes a training set."""

import json
import tracemalloc
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.wire.labels import TRUTH, Annotation
from heimdall_apps.cli.main import app
from tests.support.graphs import contract, load, mel_input, metadata, tone, write
from tests.support.incoming_messages import Message
from tests.support.runs import admitted, filled_runs
from worker.feedback.kept import KeptJob

IN_KM = {"output": "position", "frame": "enu_m", "origin": "centroid", "axes": ["east", "north"], "scale": [1e3, 1e3]}
DOCUMENT = contract(position=IN_KM)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Work in an empty folder that has a contract."""
    monkeypatch.chdir(tmp_path)
    Path("drives").mkdir()
    Path("net.json").write_text(json.dumps(DOCUMENT))


def label(latitude, **more):
    """Return an annotation with a ground truth."""
    return {"core:sample_start": 0, TRUTH: {"type": "Point", "coordinates": [7.5, latitude]}, **more}


def record(name, *annotations, body=None, **described):
    """Write a recording of one receiver at 45° N, 7.5° E into `drives`."""
    Path(f"drives/{name}.sigmf-meta").write_text(json.dumps(metadata(**described) | {"annotations": annotations}))
    Path(f"drives/{name}.sigmf-data").write_bytes(tone(len(name), n=512) if body is None else body)


def features(*arguments, code=0):
    """Run the command, and return its messages and the arrays that it wrote."""
    ran = CliRunner().invoke(app, ["model", "features", *arguments, "-o", "set.npz"], env={"COLUMNS": "300"})
    assert ran.exit_code == code, ran.output
    if code:
        return ran.stderr, None
    with np.load("set.npz") as arrays:
        return ran.stderr, dict(arrays)


def test_file_has_the_inputs_ground_truths_and_names():
    """Each row is what `Preprocessor` gives. The file opens without pickle, and names its versions."""
    record("a", label(45.1, **{"heimdall:block": 3, "heimdall:truth_sigma_m": 20}))
    record("città", label(44.9))
    messages, arrays = features("net.json", "drives")
    expected = heimdall.Preprocessor(DOCUMENT).batch(heimdall.load(f"{name}.sigmf-meta") for name in arrays["name"])
    for name, tensor in expected.items():
        np.testing.assert_array_equal(arrays.pop(name), tensor, strict=True)
    assert arrays.pop("target") == pytest.approx(np.array([[0, 11.113], [0, -11.113]]), abs=1e-3)
    assert {name: array.tolist() for name, array in arrays.items()} == {
        "latitude": [45.1, 44.9],
        "longitude": [7.5, 7.5],
        "truth_sigma_m": [20, 0],
        "name": ["drives/a", "drives/città"],
        "block": ["3", ""],
        "format_version": 1,
        "features_version": FEATURES_VERSION,
    }
    assert messages == ""


def test_a_model_gives_its_contract_and_a_recording_named_twice_counts_once(tmp_path):
    """A shell pattern such as `drives/*` names both files of each recording."""
    write(tmp_path, inside=DOCUMENT)
    record("a", label(45.1))
    _, arrays = features("model.onnx", "drives/a.sigmf-data", "drives/a.sigmf-meta", "drives")
    assert arrays["mel"].shape == (1, 3, 8, 4)


def test_windows_and_annotated_parts_are_rows_with_their_own_truths():
    """The name of such a row ends with its first sample."""
    halves = [label(45 + n, **{"core:sample_start": 256 * n, "core:sample_count": 256}) for n in range(2)]
    record("drive", *halves)
    record("batch", *halves, **{"heimdall:samples": [{"sample_start": 256 * n, "sample_count": 256} for n in range(2)]})
    _, arrays = features("net.json", "drives")
    assert arrays["name"].tolist() == ["drives/batch:0", "drives/batch:256", "drives/drive:0", "drives/drive:256"]
    assert arrays["latitude"].tolist() == [45, 46, 45, 46]
    np.testing.assert_array_equal(arrays["mel"][:2], arrays["mel"][2:])
    assert not np.array_equal(*arrays["mel"][:2])


def test_kept_job_gives_the_tensors_that_the_worker_computed(tmp_path):
    """All of a kept job is used, also beyond the first MiB. One without ground truth is left out by default."""
    document = contract(inputs={**DOCUMENT["inputs"], "mel": mel_input(frames={"count": 4, "place": "centre"})})
    header, body = json.dumps(metadata(2)), tone(n=80_000, channels=2)
    (run,) = filled_runs(admitted(load(tmp_path, **document), Message(body, headers={"sigmf": header})))
    Path("kept/2026-01-01").mkdir(parents=True)
    for truths in ([Annotation.model_validate(label(45.1))], []):
        for name, content in KeptJob(read_sigmf(header, body), truths, b"{}").files().items():
            Path("kept/2026-01-01", name).write_bytes(content)
    messages, arrays = features("model.onnx", "kept")
    np.testing.assert_array_equal(arrays["mel"], run.tensors["mel"])
    assert "recordings without ground truth left out: 1; the first was kept/2026-01-01/" in messages
    messages, arrays = features("model.onnx", "kept", "--unlabelled", "--force")
    assert sorted(np.isnan(arrays["target"][:, 0])) == [False, True]
    assert messages == "warning: 1 rows have no ground truth, so their target is NaN\n"


def test_recordings_are_all_taken_if_none_has_a_ground_truth():
    """This serves to compare features. The command warns that there are no targets."""
    record("a")
    messages, arrays = features("net.json", "drives")
    assert (np.isnan(arrays["target"]).tolist(), "1 rows have no ground truth" in messages) == ([[True, True]], True)


def test_whatever_is_left_out_or_resampled_is_counted_with_its_reason():
    """One bad recording does not stop the others."""
    Path("net.json").write_text(json.dumps(contract(inputs={"mel": mel_input(frames=None)})))
    record("a", label(45))
    record("fast", label(45), body=tone(n=1024), **{"core:sample_rate": 96_000})
    record("long", label(45), body=tone(n=1024))
    record("nan", label(45), body=np.full(512, np.nan, "<c8").tobytes())
    record("no data", label(45))
    Path("drives/no data.sigmf-data").unlink()
    record("no truth")
    record("off the earth", label(95))
    for name in ("short", "shorter"):
        record(name, label(45), body=tone(n=100))
    messages, arrays = features("net.json", "drives")
    assert arrays["name"].tolist() == ["drives/a", "drives/fast"]
    for words in (
        "items of another length left out: 1; the first was drives/long: the input `mel` has the shape (3, 8, 31)",
        "items with unusable samples left out: 1; the first was drives/nan: ",
        "unreadable recordings left out: 1; the first was drives/no data",
        "recordings without ground truth left out: 1; the first was drives/no truth",
        "recordings with invalid metadata left out: 1; the first was drives/off the earth",
        "recordings that the model refuses left out: 2; the first was drives/short: the recording has 100 samples",
        "the first was drives/fast: resampled from 96000 to 48000 S/s",
    ):
        assert words in messages


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ("net.json drives", "set.npz already exists: give --force to replace it"),
        ("net.json drives --force", "no recording is usable"),
        ("net.json nowhere --force", "nowhere: no such file or folder"),
        ("net.json net.json --force", "net.json: not SigMF"),
        ("clash.json drives --force", "the input 'target' has the name of another array"),
        ("drives/short.sigmf-meta drives --force", "the contract is not valid"),
    ],
)
def test_a_failed_run_keeps_the_existing_file_and_leaves_nothing_behind(arguments, words):
    """The message names the cause."""
    record("short", label(45), body=tone(n=100))
    Path("clash.json").write_text(json.dumps(contract(inputs={"target": mel_input()})))
    np.savez("set.npz", earlier=[1])
    earlier = Path("set.npz").read_bytes()
    before = sorted(Path().iterdir())
    assert words in features(*arguments.split(), code=2)[0]
    assert (Path("set.npz").read_bytes(), sorted(Path().iterdir())) == (earlier, before)


@pytest.mark.slow
def test_memory_does_not_grow_with_the_output():
    """Writing 60 MB of features takes less than a tenth of that in memory."""
    iq = {"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": 25_000}
    Path("net.json").write_text(json.dumps(contract(inputs={"iq": iq})))
    for number in range(100):
        record(str(number), label(45))
    features("net.json", "drives/0.sigmf-meta")  # Imports do not count.
    tracemalloc.start()
    try:
        ran = CliRunner().invoke(app, ["model", "features", "net.json", "drives", "-o", "all.npz"])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (ran.exit_code, Path("all.npz").stat().st_size > 60e6, peak < 6e6) == (0, True, True), peak

"""Tests of the commands that read task folders, with models in their own process."""

import csv
import io
import json
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from heimdall.client.steps import prepare
from heimdall.inference.builtin import BUILTIN
from heimdall_apps.cli.main import app
from tests.support.models import LATITUDE, SAMPLE_RATE, contract, expected_position, metadata, tone, write_model
from tests.support.scripted_store import scripted_store, use_only
from tests.support.task_folders import DESCRIBED, RECEIVERS, SAMPLES, samples_of, write_sessions, write_task

NAMES = ["001", "002", "003", "=004\x1b[2J"]
NORTH_DEG, NORTH_M = 0.001, 111.1
TASKS = ("sessions", *DESCRIBED)
LABELLED = (*TASKS, "--labels", "labels.csv")
BOTH = ("--model", "net.onnx", "--model", "north.onnx")


def heimdall(*arguments):
    """Run a command."""
    return CliRunner().invoke(app, list(map(str, arguments)), env={"COLUMNS": "200"})


def position_of(seed):
    """Return the fix of `net.onnx` for a task."""
    return expected_position(samples_of(seed).T.tobytes(), RECEIVERS)


@pytest.fixture(autouse=True)
def sessions(tmp_path, monkeypatch):
    """Write four tasks, labels for three of them and for a lost one, and two models. The first model is exact."""
    monkeypatch.chdir(tmp_path)
    write_model(Path("net.onnx"))
    write_model(Path("north.onnx"), latitude=LATITUDE + NORTH_DEG)
    rows = "".join("{},{},{}\n".format(seed + 1, *position_of(seed)) for seed in range(3))
    Path("labels.csv").write_text(f"task,latitude,longitude\n{rows}lost,45,7\n")
    return write_sessions(Path(), NAMES)


def test_locate_gives_a_row_for_each_task(sessions):
    """A faulty task gets its row too, and a name stays text."""
    for file in sessions.glob("002/*.npy"):
        file.write_bytes(b"")
    ran = heimdall("locate", *TASKS, "--model", "net.onnx", "--csv")
    rows = list(csv.DictReader(io.StringIO(ran.stdout)))
    assert (ran.exit_code, [row["transmission"] for row in rows]) == (1, [*NAMES[:3], "'=004\\u001b[2J"])
    assert "malformed_iq" in rows[1]["error"]
    for seed in (0, 2, 3):
        assert float(rows[seed]["latitude"]) == pytest.approx(position_of(seed)[0], abs=1e-5)


def test_every_task_up_to_a_lasting_failure_of_the_store_gets_its_row(sessions, monkeypatch, tmp_path):
    """The stop comes in the middle of a batch. Its message counts the tasks that have no row."""
    with scripted_store() as store:
        use_only(monkeypatch, tmp_path, store.env)
        for number in range(20):
            files = {f"s3://archive/{number:02}/{file.name}": file.read_bytes() for file in sessions.glob("001/*.npy")}
            store.objects |= files
            if number >= 3:
                store.scripts |= dict.fromkeys(files, lambda reply: reply.refuse(400, "ExpiredToken"))
        ran = heimdall("locate", "s3://archive", *DESCRIBED, "--model", "net.onnx", "--csv")
    rows = list(csv.DictReader(io.StringIO(ran.stdout)))
    assert [row["transmission"] for row in rows] == [f"{number:02}" for number in range(13)]
    assert [bool(row["latitude"]) for row in rows] == [True] * 3 + [False] * 10
    assert (ran.exit_code, "stopped with 7 of 20 tasks left" in ran.stderr) == (2, True)


def test_loose_files_need_no_start_time_for_a_model_without_times_of_arrival(sessions):
    """They give the fix of their task folder, and no date is invented."""
    ran = heimdall("locate", *sessions.glob("001/*.npy"), *DESCRIBED, "--model", "net.onnx", "--json")
    fix = json.loads(ran.stdout)
    assert (ran.exit_code, fix["capture_time"], len(fix["receivers_used"])) == (0, None, RECEIVERS)
    assert (fix["position"]["latitude"], fix["position"]["longitude"]) == pytest.approx(position_of(0), abs=1e-5)


def test_recording_is_prepared_once(sessions, monkeypatch):
    """Neither the check before the first job nor `--ci16` repeats the clock calibration."""
    seen, calibrated = [], prepare.calibrated_channels
    monkeypatch.setattr(prepare, "calibrated_channels", lambda *given: seen.append(given) or calibrated(*given))
    ran = heimdall("locate", *sessions.glob("001/*.npy"), *DESCRIBED, "--model", "net.onnx", "--ci16")
    assert (ran.exit_code, len(seen)) == (0, 1)


def test_notes_on_loose_files_without_a_start_time_count_from_their_start(sessions):
    """Neither a part that is left out nor a missing option mentions a date."""
    np.save(sessions / "001/websdr_1.npy", np.tile(samples_of(0)[0], 2))
    files = sorted(sessions.glob("001/*.npy"))
    ran = heimdall("locate", *files, *DESCRIBED, "--model", "net.onnx")
    assert ran.exit_code == 0
    assert f"starting at {SAMPLES / SAMPLE_RATE:.6g} s are left out" in ran.stderr
    ran = heimdall("locate", *files, "--model", "net.onnx")
    assert (ran.exit_code, "--receivers" in ran.stderr, "--time" in ran.stderr) == (2, True, False)


@pytest.mark.parametrize("model", ["builtin", BUILTIN])
def test_loose_files_still_need_a_start_time_for_times_of_arrival(sessions, model):
    """Files that began at different times would give a wrong fix."""
    ran = heimdall("locate", *sessions.glob("001/*.npy"), *DESCRIBED, "--time-sigma", "100ns", "--model", model)
    assert ran.exit_code == 2
    assert "its start time is unknown (give it with --time" in ran.stderr


def test_folder_whose_name_is_not_utf8_appears_in_reasons_and_errors(sessions):
    """JSON cannot hold such a name as it is."""
    (sessions / "001/websdr_1.npy").unlink()
    for file in sessions.glob("002/*.npy"):
        file.write_bytes(b"")
    sessions.rename("gr\udcfcn")
    ran = heimdall("locate", "gr\udcfcn", *DESCRIBED, "--model", "net.onnx", "--json")
    fix, error, *_ = map(json.loads, ran.stdout.splitlines())
    assert "001 has no file" in fix["receivers_ignored"][0]["reason"]
    assert "002/websdr_1.npy has no samples" in error["detail"]


@pytest.mark.parametrize("output", ["--json", "--geojson", "--kml", "--tracks", "--verbose"])
def test_every_output_names_the_labelled_tasks(output):
    """The others are named in a warning."""
    ran = heimdall("locate", *LABELLED, "--model", "net.onnx", output)
    assert ran.exit_code == 0, ran.output
    assert [name in ran.stdout for name in ("001", "002", "003", "=004")] == [True, True, True, False]
    assert "tasks without a label (1): =004\\u001b[2J" in ran.stderr


def test_tasks_are_resampled_with_one_note_and_sigmf_folders_are_read_too():
    """SigMF recordings need no options."""
    ran = heimdall("locate", "sessions", "--rate", "50k", "--receivers", "sites.csv", "--model", "net.onnx")
    assert (ran.exit_code, ran.stderr.count("resampled")) == (0, 1)
    for day in ("monday", "tuesday"):
        Path("drives", day).mkdir(parents=True)
        Path("drives", day, "a.sigmf-meta").write_text(json.dumps(metadata()))
        Path("drives", day, "a.sigmf-data").write_bytes(tone())
    ran = heimdall("locate", "drives", "--model", "net.onnx", "--json")
    names = [json.loads(line)["transmission"] for line in ran.stdout.splitlines()]
    assert names == ["drives/monday/a", "drives/tuesday/a"]


def test_missing_files_are_the_reason_if_the_model_needs_more_receivers(sessions):
    """The error names them, as a worker's does."""
    receivers = contract()["receivers"] | {"min_present": 3}
    Path("three.json").write_text(json.dumps(contract(receivers=receivers)))
    for number in (1, 2):
        (sessions / f"001/websdr_{number}.npy").unlink()
    ran = heimdall("locate", "sessions/001", *DESCRIBED, "--model", "net.onnx", "--contract", "three.json", "--json")
    assert ran.exit_code == 1
    assert "no file of the receiver 1; sessions/001 has no file of the receiver 2" in json.loads(ran.stdout)["detail"]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (("locate", *TASKS, "--local", "--window-ms", "5"), "--window-ms cannot be used with a folder"),
        (("locate", *TASKS, "labels.csv", "--local"), "give either folders or files"),
        (("locate", "sessions/001/websdr_1.npy", *LABELLED[1:], "--local"), "--labels applies only"),
        (("evaluate", *TASKS, "--local"), "give --labels"),
        (("evaluate", "gs://iq/sessions", "--local"), "cannot be read from gs:// addresses"),
        (("evaluate", "s3://key:secret@iq/sessions", "--local"), "an s3:// address cannot hold a login"),
        (("evaluate", *LABELLED, "--local", "--fail-if", "lost>0"), "give --model twice"),
        (("evaluate", *LABELLED, *BOTH, "--model", "builtin"), "at most twice"),
        (("evaluate", *LABELLED, "--local", "--contract", "a", "--contract", "b"), "more often than --model"),
    ],
)
def test_wrong_input_is_refused_by_name(line, words):
    """Nothing is located."""
    ran = heimdall(*line)
    assert (ran.exit_code, words in ran.stderr, ran.stdout) == (2, True, ""), ran.output


def test_evaluate_scores_the_labelled_tasks_and_names_the_rest():
    """Each task gets its own label, although the table has lost the leading zeros."""
    ran = heimdall("evaluate", *LABELLED, "--model", "north.onnx", "--json")
    assert ran.exit_code == 0, ran.output
    errors_m = {scene["name"]: scene["error_m"] for scene in json.loads(ran.stdout)["scenes"]}
    assert errors_m == pytest.approx(dict.fromkeys(NAMES[:3], NORTH_M), abs=1)
    assert "tasks without a label (1): =004" in ran.stderr
    assert "labels without a task (1): lost" in ran.stderr


def test_features_have_the_labels_of_the_table():
    """Unlabelled tasks are included on request."""
    for more, count in (((), 3), (("--unlabelled",), 4)):
        ran = heimdall("model", "features", "net.onnx", *LABELLED, "-o", f"{count}.npz", *more)
        assert ran.exit_code == 0, ran.output
        with np.load(f"{count}.npz") as written:
            assert (list(written["name"][:3]), len(written["mel"])) == (NAMES[:3], count)
            assert written["latitude"][:3] == pytest.approx([position_of(seed)[0] for seed in range(3)])


@pytest.mark.slow
def test_golden_and_familiar_read_task_folders(sessions):
    """Golden vectors come from at most ten tasks, and the statistics from all."""
    for seed in range(4, 220):
        write_task(sessions / f"more{seed:03}", seed)
    ran = heimdall("model", "golden", "net.onnx", *TASKS)
    assert (ran.exit_code, "only 10 of the 220 tasks" in ran.stderr) == (0, True), ran.output
    positions = [vector["expected"]["position"] for vector in json.loads(ran.stdout)["golden"]]
    np.testing.assert_allclose(positions, [position_of(seed) for seed in range(0, 220, 22)], atol=1e-5)
    ran = heimdall("model", "familiar", "net.onnx", *TASKS)
    assert (ran.exit_code, "220 jobs" in ran.stderr) == (0, True), ran.output
    ran = heimdall("model", "init", "net.onnx", "--recording", "sessions/001", *DESCRIBED)
    assert json.loads(ran.stdout)["sample_rate"] == SAMPLE_RATE


def test_comparison_fails_only_the_worse_candidate():
    """The second model is the candidate, and the usual figures are its own."""
    gates = ("--fail-if", "mean_difference_low_m>0", "--fail-if", "median_m>50")
    worse = heimdall("evaluate", *LABELLED, *BOTH, *gates, "--json")
    assert (worse.exit_code, worse.stderr.count("failed: ")) == (1, 2)
    document = json.loads(worse.stdout)
    assert (document["format_version"], document["candidate"]["model"]) == (1, "north.onnx")
    assert document["figures"]["mean_difference_m"]["value"] == pytest.approx(NORTH_M, abs=1)
    assert sorted(pair["name"] for pair in document["regressions"]) == NAMES[:3]
    better = heimdall("evaluate", *LABELLED, *BOTH[2:], *BOTH[:2], *gates)
    assert better.exit_code == 0, better.output
    assert better.stdout.splitlines()[-1].startswith("compare: pairs=3 lost=0 gained=0 mean_difference_m=-11")
    assert "Here, 3 have them" in better.stdout


def test_single_contract_is_only_the_candidates():
    """It would spoil the baseline, which has its own."""
    Path("long.json").write_text(json.dumps(contract(min_samples=4096)))
    assert (
        "compare: pairs=0 lost=3 gained=0 " in heimdall("evaluate", *LABELLED, *BOTH, "--contract", "long.json").stdout
    )


def test_labels_with_swapped_coordinates_are_refused():
    """A distant transmitter is no fault."""
    Path("labels.csv").write_text("task,latitude,longitude\n001,45.1,7.7\n002,7.7,45.1\n003,52.5,13.4\n")
    ran = heimdall("evaluate", *LABELLED, "--model", "net.onnx")
    assert (ran.exit_code, "seem swapped for 002, which" in ran.stderr) == (2, True), ran.output


def test_candidate_that_refuses_recordings_fails():
    """Each model may have its own contract."""
    Path("usual.json").write_text(json.dumps(contract()))
    Path("long.json").write_text(json.dumps(contract(min_samples=4096)))
    ran = heimdall("evaluate", *LABELLED, *BOTH, "--contract", "usual.json", "--contract", "long.json")
    assert (ran.exit_code, "no fix from the candidate: 001[0]: too_few_samples" in ran.stderr) == (1, True)
    assert "compare: pairs=0 lost=3 gained=0 " in ran.stdout


def test_recordings_of_one_name_in_two_folders_are_paired_separately():
    """They are named by their paths."""
    truth = {"core:sample_start": 0, "heimdall:truth": {"type": "Point", "coordinates": [7.6, 45.0]}}
    for seed, day in enumerate(("monday", "tuesday")):
        Path(day).mkdir()
        Path(day, "a.sigmf-meta").write_text(json.dumps(metadata() | {"annotations": [truth]}))
        Path(day, "a.sigmf-data").write_bytes(tone(seed))
    pairs = json.loads(heimdall("evaluate", "monday", "tuesday", *BOTH, "--json").stdout)["pairs"]
    assert [pair["name"] for pair in pairs] == ["monday/a", "tuesday/a"]


@pytest.mark.parametrize("name", ["comparison.json", "comparison.png", "candidate/report.json"])
def test_comparison_overwrites_no_file_of_the_user(name):
    """The command refuses before it locates."""
    Path("out/candidate").mkdir(parents=True)
    Path("out", name).write_text("mine")
    ran = heimdall("evaluate", *LABELLED, *BOTH, "--out", "out")
    assert (ran.exit_code, "choose another folder" in ran.stderr, Path("out", name).read_text()) == (2, True, "mine")

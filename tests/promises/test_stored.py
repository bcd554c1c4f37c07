"""Tests that data stored by earlier releases can be read without loss.

The files in `released/` were written by those releases and must never be changed.
"""

import csv
import json
import re
import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from heimdall import Calibration, CaptureError, load, locate, read_receivers
from heimdall.client.outcomes import read_outcome
from heimdall.evaluation.labels import find_labelled
from heimdall.evaluation.report import as_document, evaluate, read_report
from heimdall.inputs.files.folders import identity
from heimdall.inputs.files.windows import Stretch, Windows
from heimdall.inputs.watching import scenes
from heimdall.inputs.watching.journal import Journal
from heimdall.numerics.tracking.tracks import Tracks
from heimdall.output.entries import Found
from heimdall.output.exports.cot import CotEvents
from heimdall.output.exports.export import ExportOptions
from heimdall.output.exports.geojson import GeojsonSequence, track_members
from heimdall.wire.events import CompleteEvent, FailedEvent
from heimdall.wire.labels import Annotation
from heimdall.wire.time import parse_datetime_ns
from heimdall_apps.cli.commands.dead.letter import read_letter
from heimdall_apps.cli.commands.publish.windows import Publishing, RecordingOptions
from heimdall_apps.cli.main import app
from heimdall_apps.gateway.workers import WorkerPages
from tests.promises.session import keys

RELEASED = Path(__file__).parent / "released"


@pytest.fixture(params=["15e9db3", "eab9504", "0dfad63"])
def release(request):
    """Return the folder of one release's files. Later releases include only formats that they added or changed."""
    return RELEASED / request.param


def every(pattern):
    """Parametrise a test's `file` argument over the released files that match a glob pattern."""
    return pytest.mark.parametrize("file", sorted(RELEASED.glob(pattern)), ids=lambda f: f"{f.parent.name}-{f.stem}")


def assert_holds(read, stored, path=""):
    """Check recursively that `read` contains every field of `stored` with the same value."""
    if isinstance(stored, dict):
        for key, member in stored.items():
            assert key in read, f"{path}/{key} is lost"
            assert_holds(read[key], member, f"{path}/{key}")
    elif isinstance(stored, list):
        assert len(read) == len(stored), path
        for index, item in enumerate(stored):
            assert_holds(read[index], item, f"{path}/{index}")
    else:
        assert read == (pytest.approx(stored, rel=1e-9) if isinstance(stored, float) else stored), path


@pytest.mark.parametrize("read", [{"a": [{}]}, {"a": [{"b": 2}]}, {"a": []}])
def test_comparison_helper_detects_missing_or_changed_fields(read):
    """`assert_holds` fails if a field is missing, a value differs or a list is shorter."""
    with pytest.raises(AssertionError):
        assert_holds(read, {"a": [{"b": 1}]})


@every("*/outcome-*.json")
def test_outcomes_stored_by_old_releases_are_read_without_loss(file):
    """Outcomes that earlier releases stored in Redis are parsed with all their fields."""
    body = file.read_bytes()
    stored = json.loads(body)
    assert_holds(read_outcome(stored["job_id"], body).model_dump(mode="json"), stored)


def test_events_saved_by_old_releases_are_read_and_give_the_same_geojson(release):
    """Events saved by an old `heimdall follow` parse without loss and export to the same GeoJSON features."""
    written = []
    for line in (release / "follow.events.jsonl").read_bytes().splitlines():
        stored = json.loads(line)
        event = (CompleteEvent if "position" in stored["data"] else FailedEvent).model_validate_json(line)
        assert_holds(event.model_dump(mode="json"), stored)
        if isinstance(event, CompleteEvent):
            written += exported(GeojsonSequence, Found("a", event.data))
    features = {feature["id"]: feature for feature in (json.loads(line[1:]) for line in written)}
    for line in (release / "follow.geojsonl").read_bytes().splitlines():
        stored = json.loads(line[1:])
        assert_holds(features[stored["id"]], stored)


def exported(export, found):
    """Return the lines that an exporter writes for one fix."""
    pieces = []
    export(pieces.append, ExportOptions()).add([found])
    return b"".join(pieces).splitlines()


def replayed_tracks():
    """Replay old `follow --tracks --json` output, yielding (stored track event, fix, recomputed track point)."""
    tracks = Tracks()
    for line in (RELEASED / "0dfad63/follow-tracks.jsonl").read_bytes().splitlines():
        stored = json.loads(line)
        if stored["event"] == "localization.complete":
            fix = CompleteEvent.model_validate_json(line).data
            point = tracks.update(fix)
        elif stored["event"] == "track":
            yield stored, fix, point


def test_track_events_keep_their_json_fields():
    """Track events keep all their released fields, although the values may change with the tracking filter."""
    pairs = [(stored["data"], track_members(Found("a", fix, track=point))) for stored, fix, point in replayed_tracks()]
    assert len(pairs) == 2
    assert all(set(keys(stored)) <= set(keys(written)) for stored, written in pairs)


def test_cursor_on_target_track_events_keep_their_uid_and_type():
    """Tracks keep their Cursor on Target uid and type, or users' maps would show duplicate markers."""
    stored = (RELEASED / "0dfad63/follow-tracks.cot").read_text("utf-8")
    _, fix, point = next(replayed_tracks())
    for event in map(bytes.decode, exported(CotEvents, Found("a", fix, track=point))):
        assert re.search(r'uid="[^"]+" type="[^"]+"', event)[0] in stored


@every("*/clocks.csv")
def test_old_clock_calibration_table_is_read_without_loss(file):
    """Every cell of an old clocks.csv is read, either as receiver data or as clock data."""
    rows, clocks = list(csv.DictReader(file.read_text("utf-8").splitlines())), Calibration.read(file).clocks
    for row, receiver in zip(rows, read_receivers(file), strict=True):
        clock = clocks[row.pop("id")]
        if row.pop("clock_format", None):
            for name in ("times_s", "wander_ns", "sigma_ns"):
                assert getattr(clock.curve, name) == tuple(map(float, row.pop(f"clock_{name}").split()))
        times = [parse_datetime_ns(row.pop(f"clock_{name}")) for name in ("epoch", "from", "until")]
        assert [clock.epoch_ns, clock.from_ns, clock.until_ns] == times
        read = [*reversed(receiver.geolocation.coordinates), receiver.time_sigma_ns]
        assert [*read, clock.offset_ns, clock.drift_ppm, clock.frequency_ppm] == [float(cell) for cell in row.values()]


def test_csv_output_keeps_its_column_order():
    """CSV columns keep their positions, which spreadsheets rely on. Values may change slightly with the model."""
    tables = RELEASED.parents[2] / "examples/tables"
    files = ["--receivers", str(tables / "receivers.csv"), "--arrivals", str(tables / "arrivals.csv")]
    ran = CliRunner().invoke(app, ["locate", "--local", *files, "--time-sigma", "100ns", "--csv", "--tracks"])
    stored = csv.DictReader((RELEASED / "9b3cb62/fixes.csv").read_text("utf-8-sig").splitlines())
    written = csv.DictReader(ran.stdout.splitlines())
    assert written.fieldnames[: len(stored.fieldnames)] == stored.fieldnames
    for old, new in zip(stored, written, strict=True):
        # These three erratic fixes no longer get a speed or course, although that release reported them.
        assert all(new[name] for name, cell in old.items() if cell and name not in {"speed_m_s", "course_deg"})
        assert all(new[name] == old[name] for name in ("transmission", "locator", "receiver_count", "receivers"))
        for name in ("latitude", "longitude"):
            assert float(new[name]) == pytest.approx(float(old[name]), abs=5e-4)


def test_csv_output_in_local_coordinates_keeps_its_column_order(tmp_path):
    """CSV output in local coordinates keeps the column order of earlier releases.

    The newer columns, for marked positions and speed uncertainty, come last.
    """
    (tmp_path / "anchors.csv").write_text("name,x_m,y_m\na,0,0\nb,20,0\nc,20,20\nd,0,20\n")
    (tmp_path / "room.csv").write_text("transmission,receiver,arrival_ns\nt,a,0\nt,b,0\nt,c,0\nt,d,0\n")
    files = ["--receivers", str(tmp_path / "anchors.csv"), "--arrivals", str(tmp_path / "room.csv")]
    options = ["--time-sigma", "1ns", "--csv", "--tracks", "--mark", "door=3,4"]
    header = CliRunner().invoke(app, ["locate", "--local", *files, *options]).stdout.splitlines()[0]
    released, _, added = header.partition(",second_y_m,")
    assert released.endswith(",job_id,x_m,y_m,z_m,track_x_m,track_y_m,speed_m_s,course_deg,second_x_m")
    assert set(added.split(",")) == {"speed_sigma_m_s", "distance_to_door_m"}


def test_mark_option_removes_no_key_from_the_json_output():
    """`--mark` re-serialises the result, and must not drop keys whose value is null."""
    line = ["locate", "--local", "--json", str(RELEASED.parents[2] / "examples/scene.sigmf-meta")]
    plain, marked = (json.loads(CliRunner().invoke(app, line + more).stdout) for more in ([], ["--mark", "a=45,7"]))
    assert [*plain, "marks"] == list(marked)


async def test_gateway_serves_model_info_stored_by_an_old_worker():
    """The gateway's model endpoints return the data that a worker of an earlier release stored in Redis."""
    stored = (RELEASED / "0dfad63/model-pages.json").read_bytes()
    pages = WorkerPages(None, SimpleNamespace(model_pages=AsyncMock(return_value=stored)))
    assert await pages.trouble() is None
    for path, page in json.loads(stored).items():
        assert json.loads(await pages.get(path)) == page


def test_old_dead_letter_is_read_without_loss(release):
    """A dead letter from an earlier release keeps its diagnostics and the headers needed to replay it."""
    properties = json.loads((release / "dead-letter.properties.json").read_text("utf-8"))
    absent = dict.fromkeys(("user_id", "reply_to", "content_encoding"))
    message = SimpleNamespace(**absent | properties, body=(release / "dead-letter.body").read_bytes())
    document, headers = read_letter(message).document(), properties["headers"]
    read = {f"heimdall-{key.replace('_', '-')}": value for key, value in (document | document["diagnostics"]).items()}
    headers.pop("deadline_ms")  # A replay must not expire.
    assert_holds(read | document["headers"], headers)


@every("*/report.json")
def test_old_evaluation_report_gives_the_same_scores(file):
    """Re-scoring an evaluation report from an earlier release reproduces its figures."""
    stored = json.loads(file.read_text("utf-8"))
    again = as_document(evaluate(read_report(file)), stored["datasets"])
    if file.parent.name == "15e9db3":  # That release's confidence intervals for coverage were too narrow.
        stored["figures"] = {name: {"value": figure["value"]} for name, figure in stored["figures"].items()}
        del stored["intervals"]
    assert_holds(json.loads(json.dumps(again)), stored)
    assert again["format_version"] == 1


def test_job_saved_by_an_old_worker_gives_the_same_fix():
    """A saved job keeps its ground truth and search area, and locating it again reproduces the saved fix."""
    (kept,) = find_labelled(RELEASED / "cdd89f0/kept")
    stored = json.loads(kept.path.with_suffix(".result.json").read_bytes())
    assert kept.labels[0].truth.coordinates == pytest.approx([7.530, 45.111])
    assert kept.within.model_dump(mode="json") == stored["within"]
    again = locate(load(kept.path, kept.options), within=(45.1, 7.6, 30_000), model=RELEASED / "cdd89f0/builtin.onnx")
    assert again.position.model_dump() == pytest.approx(stored["position"], abs=2e-4)


def test_job_saved_by_an_old_worker_keeps_the_uncertainty_of_its_ground_truth():
    """The annotation of a saved beacon job still gives the beacon's standard deviation."""
    (stored,) = json.loads((RELEASED / "1b8f063/kept-truth-sigma.sigmf-meta").read_bytes())["annotations"]
    assert Annotation.model_validate(stored).truth_sigma_m == 50


@every("*/*.journal")
def test_old_journal_can_be_read_and_appended_to(file, tmp_path):
    """Every entry in an earlier release's journal is recognised, and new entries can be appended."""
    path = Path(shutil.copy(file, tmp_path))
    head, *lines = path.read_text("utf-8").splitlines()
    with Journal(path) as journal:
        assert journal.run == json.loads(head)["run"]
        assert all(journal.holds(line.split()[0], int(line.split()[1])) for line in lines)
        journal.add("key", 6)
    assert path.read_text("utf-8").splitlines() == [head.replace("journal 1", "journal 2"), *lines, "key 6"]


@pytest.mark.parametrize(
    ("options", "job_id"),
    [
        ({}, "drive-1.cu8-39fd3a14aa2e-000007"),
        ({"compact": True, "time_sigma_ns": 100.0}, "drive-1.cu8-b8eac5d60e85-000007"),
    ],
)
def test_job_ids_derived_from_a_journal_are_stable_across_releases(options, job_id):
    """Job ids match those of release eab9504, so resuming `publish` after an upgrade creates no duplicates."""
    state = SimpleNamespace(st_size=96_000, st_mtime_ns=1_700_000_000_000_000_000)
    file = SimpleNamespace(resolve=lambda: "/recordings/drive 1.cu8", stat=lambda: state)
    source = SimpleNamespace(files=[file], name="drive 1.cu8")
    how = RecordingOptions(windows=Windows(0.2, 0.5), options={}, **options)
    publishing = Publishing(None, None, how, Journal(RELEASED / "eab9504/publish.journal"), None)
    key = publishing._key(source)
    assert (key, publishing._job_id(source, key, Stretch(7, 0, 0.2), 48_000.0)) == ("dacd8d923227dfde", job_id)


def test_journal_keys_of_watched_files_are_stable_across_releases():
    """File keys match those of release 9b3cb62, so an upgrade does not cause files to be processed again."""
    state = SimpleNamespace(st_size=96_000, st_mtime_ns=1_700_000_000_000_000_000)
    file = SimpleNamespace(resolve=lambda: "/recordings/north.wav", stat=lambda: state)
    delivery = SimpleNamespace(path=file, frequency_hz=77_500.0, start_ns=1_700_000_000_123_456_789, written_ns=None)
    assert scenes._key(delivery) == "file-3a28dd0751cf4deb"
    assert identity([file]) == "ff323fd7d1dc63051bb9bd9f8a71b8cef3ae63be413d44d603b3a86a08785ff6"


def test_files_from_a_newer_release_are_rejected_with_a_clear_error(tmp_path):
    """A report or journal in a newer format is rejected with an error that says it is too new."""
    (tmp_path / "report.json").write_text('{"format_version": 2, "scenes": [], "failures": []}')
    with pytest.raises(CaptureError, match="format version 2"):
        read_report(tmp_path / "report.json")
    (tmp_path / "journal").write_text('{"format": "heimdall publish journal 3"}\n')
    with pytest.raises(CaptureError, match="written by a later release"):
        Journal(tmp_path / "journal")

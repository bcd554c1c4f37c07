"""What a release has stored opens whole. The files in `released/` were written by those releases: never change them."""

import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from heimdall import CaptureError
from heimdall.evaluation.report import as_document, evaluate, read_report
from heimdall.files.windows import Stretch, Windows
from heimdall.journal import Journal
from heimdall.outcomes import read_outcome
from heimdall.output.streams import geojson_seq
from heimdall.publishing import Publishing, RecordingOptions
from heimdall.wire.events import CompleteEvent, FailedEvent
from worker.commands.dead.letter import read_letter

RELEASED = Path(__file__).parent / "released"


@pytest.fixture(params=sorted(path.name for path in RELEASED.iterdir()))
def release(request):
    """The folder of one release's files."""
    return RELEASED / request.param


def assert_holds(read, stored, path=""):
    """Every member of the stored JSON value is in what was read, with its value."""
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
def test_a_loss_is_noticed(read):
    """Proves that the comparison can fail."""
    with pytest.raises(AssertionError):
        assert_holds(read, {"a": [{"b": 1}]})


@pytest.mark.parametrize("kind", ["result", "batch", "error"])
def test_outcomes(release, kind):
    """As they lie in Redis."""
    body = (release / f"outcome-{kind}.json").read_bytes()
    stored = json.loads(body)
    assert_holds(read_outcome(stored["job_id"], body).model_dump(mode="json"), stored)


def test_files_of_follow(release):
    """The events are read whole, and give the GeoJSON sequence that was written beside them."""
    written = b""
    for line in (release / "follow.events.jsonl").read_bytes().splitlines():
        stored = json.loads(line)
        event = (CompleteEvent if "position" in stored["data"] else FailedEvent).model_validate_json(line)
        assert_holds(event.model_dump(mode="json"), stored)
        written += geojson_seq(event) if isinstance(event, CompleteEvent) else b""
    assert (release / "follow.geojsonl").read_bytes() in written


def test_dead_letter(release):
    """Its diagnostics, and the headers that a replay needs."""
    properties = json.loads((release / "dead-letter.properties.json").read_text("utf-8"))
    absent = dict.fromkeys(("user_id", "reply_to", "content_encoding"))
    message = SimpleNamespace(**absent | properties, body=(release / "dead-letter.body").read_bytes())
    document, headers = read_letter(message).document(), properties["headers"]
    read = {f"heimdall-{key.replace('_', '-')}": value for key, value in (document | document["diagnostics"]).items()}
    headers.pop("deadline_ms")  # A replay must not expire.
    assert_holds(read | document["headers"], headers)


def test_report(release):
    """Scored again, it gives the same document."""
    stored = json.loads((release / "report.json").read_text("utf-8"))
    again = as_document(evaluate(read_report(release / "report.json")), stored["datasets"])
    if release.name == "15e9db3":  # Its intervals of coverages were too narrow.
        stored["figures"] = {name: {"value": figure["value"]} for name, figure in stored["figures"].items()}
        del stored["intervals"]
    assert_holds(json.loads(json.dumps(again)), stored)
    assert again["format_version"] == 1


def test_journal(release, tmp_path):
    """Every confirmed window is known, and the file can be continued."""
    path = Path(shutil.copy(release / "publish.journal", tmp_path))
    head, *lines = path.read_text("utf-8").splitlines()
    with Journal(path) as journal:
        assert journal.run == json.loads(head)["run"]
        assert all(journal.holds(line.split()[0], int(line.split()[1])) for line in lines)
        journal.add("key", 6)
    assert path.read_text("utf-8").splitlines() == [head, *lines, "key 6"]


@pytest.mark.parametrize(
    ("options", "job_id"),
    [
        ({}, "drive-1.cu8-39fd3a14aa2e-000007"),
        ({"compact": True, "time_sigma_ns": 100.0}, "drive-1.cu8-b8eac5d60e85-000007"),
    ],
)
def test_job_ids_of_a_journal_never_change(options, job_id):
    """Otherwise a window that was published but not recorded would become two jobs. These ids are eab9504's."""
    state = SimpleNamespace(st_size=96_000, st_mtime_ns=1_700_000_000_000_000_000)
    file = SimpleNamespace(resolve=lambda: "/recordings/drive 1.cu8", stat=lambda: state)
    source = SimpleNamespace(files=[file], name="drive 1.cu8")
    how = RecordingOptions(windows=Windows(0.2, 0.5), options={}, **options)
    publishing = Publishing(None, None, how, Journal(RELEASED / "eab9504/publish.journal"), None)
    key = publishing._key(source)
    assert (key, publishing._job_id(source, key, Stretch(7, 0, 0.2), 48_000.0)) == ("dacd8d923227dfde", job_id)


def test_files_of_a_later_release_are_refused_as_such(tmp_path):
    """Not misread, and not called something else."""
    (tmp_path / "report.json").write_text('{"format_version": 2, "scenes": [], "failures": []}')
    with pytest.raises(CaptureError, match="format version 2"):
        read_report(tmp_path / "report.json")
    (tmp_path / "journal").write_text('{"format": "heimdall publish journal 2"}\n')
    with pytest.raises(CaptureError, match="a later release wrote it"):
        Journal(tmp_path / "journal")

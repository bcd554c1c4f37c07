"""Tests that every file, capture, row and uplink is either used or reported as skipped at the end of a run."""

import json
import random
import re
from pathlib import Path

import numpy as np
import pytest

import heimdall
from heimdall.client.steps.prepare import prepared
from heimdall.client.steps.read import Recordings
from heimdall.inputs.files.combine import open_as_scene
from heimdall.inputs.watching.journal import Journal
from heimdall.inputs.watching.scenes import SceneWatcher
from tests.support import rooftops, stamps, wandering
from tests.support.rooftops import PLACE_M, SITES_M, ids, locate, record, run
from tests.support.room import error_m

NAMES = list(SITES_M)


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)
    Path("gateways.csv").write_text(stamps.RECEIVERS)


def left_out(ran):
    """Return the number of skipped items of each kind, parsed from the final warnings of a run."""
    ending = re.search(r"(?:^warning: .*\n)*\Z", ran.stderr, re.MULTILINE)[0]
    return {kind: int(count) for kind, count in re.findall(r"warning: ([\w ]+) left out: (\d+); the first", ending)}


@pytest.mark.parametrize("seed", range(4))
def test_every_file_is_either_located_or_reported_as_skipped(seed):
    """All files are accounted for when receivers randomly miss recordings made seconds or hours apart."""
    rng = random.Random(seed)
    present = {index * [5, 3600][seed % 2]: rng.sample(NAMES, rng.randint(1, 4 + seed // 2)) for index in range(10)}
    files = [file for second, names in present.items() for file in record(second, names)]
    fixes, ran = locate(*rng.sample(files, len(files)))
    assert [ids(fix) for fix in fixes] == [set(names) for names in present.values() if len(names) >= 3]
    assert all(ids(fix) | ids(fix, "receivers_ignored") == set(NAMES) for fix in fixes)
    assert max(error_m(fix, PLACE_M) for fix in fixes) < 100
    unused = [f"at{second}-{name}" for second, names in present.items() if len(names) < 3 for name in names]
    assert (left_out(ran), ran.exit_code) == ({"unmatched parts": len(unused)}, 0)
    assert all(file in ran.stderr for file in unused)


@pytest.mark.parametrize("seed", range(3))
def test_every_table_row_is_either_used_or_reported_as_skipped(seed):
    """All rows are accounted for when some lack a transmission name, a timestamp or a known receiver."""
    rng, rows = random.Random(seed), []
    for number, heard in enumerate(stamps.uplinks(40, 20, seed=seed)):
        for name, stamp in heard.items():
            faulty = [["", name, stamp], [number, f"not-{name}", stamp], [number, name, ""], None]
            rows.append(rng.choice(faulty) if rng.random() < 0.3 else [number, name, stamp])
    rows = [list(map(str, row)) for row in rows if row]
    Path("log.csv").write_text("\n".join([stamps.HEADER, *map(",".join, rows)]))
    answers, ran = locate("--arrivals", "log.csv", table="gateways.csv")
    failed = {answer["transmission"] for answer in answers if "position" not in answer}
    used = sum(len(ids(answer)) for answer in answers if "position" in answer)
    assert left_out(ran).keys() == {"rows without a name", "receptions"}
    assert used + sum(row[0] in failed for row in rows) + sum(left_out(ran).values()) == len(rows)


def test_every_uplink_is_either_located_or_reported_as_skipped():
    """Uplinks received by fewer than three gateways are counted in a final warning."""
    heard_by = random.Random(1).choices(range(1, 6), k=30)
    Path("up.json").write_text(stamps.lines(*map(stamps.things_stack, stamps.uplinks(30, 20, heard_by))))
    fixes, ran = locate("--arrivals", "up.json", table="gateways.csv")
    assert [len(ids(fix)) for fix in fixes] == [count for count in heard_by if count >= 3]
    assert f"warning: {30 - len(fixes)} of 30 uplinks were not located: fewer than three" in ran.stderr


def test_run_that_uses_all_files_gives_no_warnings():
    """A slightly shorter file gives no warning, since recorders never stop at exactly the same time."""
    short = rooftops.write("at0-fir", 0, rooftops.samples(0, "fir")[:5000])
    (fix,), ran = locate(*record(0, NAMES[:4]), short)
    assert (ids(fix), ran.stderr) == (set(NAMES), "")


def test_receiver_that_stops_early_does_not_shorten_the_capture():
    """A receiver with a very short file is ignored, so that the other files are not cut to its length.

    The short time span that all the receivers cover is reported as a skipped capture.
    """
    stub = rooftops.write("at0-fir", 0, rooftops.samples(0, "fir")[:300])
    (fix,), ran = locate(*record(0, NAMES[:4]), stub)
    assert (ids(fix, "receivers_ignored"), left_out(ran)) == ({"fir"}, {"captures": 1})
    assert fix["signal"]["duration_s"] > 0.05


def test_capture_with_all_receivers_is_chosen_when_only_one_fix_is_requested(caplog):
    """The capture with all receivers is used, and any other capture is reported as skipped.

    That capture also keeps the name and index under which existing journals know it.
    """
    files = record(0, NAMES[:3]) + record(3600)
    assert len(heimdall.locate(files, receivers="rx.csv", time_sigma_ns=50).receivers_used) == 5
    assert "capture 1 is left out" in caplog.text
    (fix,), ran = locate("--job-id", "mine", *files)
    assert (ids(fix), left_out(ran)) == (set(NAMES), {"captures": 1})
    spans = open_as_scene(list(map(Path, files)), heimdall.ReadOptions(receivers="rx.csv"))
    assert [(span.name, span.index, span.channels) for span in spans] == [("at0-ash.1", 1, 3), ("at0-ash", 0, 5)]


@pytest.mark.parametrize("in_one_file", [False, True])
def test_receiver_that_missed_the_reference_is_excluded_from_the_fix(in_one_file):
    """A free-running receiver that could not be calibrated is skipped, and the rest still give a fix."""

    def recorded(second, deaf):
        paths = {name: [(0 if name == deaf else 1, index * 1e-4)] for index, name in enumerate(NAMES)}
        if not in_one_file:
            return record(second, paths=paths)
        return [rooftops.write(second, second, [rooftops.samples(second, name, paths=paths[name]) for name in NAMES])]

    references = recorded(0, "elm") + recorded(2, "elm") + ([] if in_one_file else ["--capture=0", "--capture=1"])
    run("calibrate", "--at", "4500,2500", "--receivers", "rx.csv", "--out", "clocks.csv", *references)
    (fix,), ran = locate(*recorded(1, None), table="clocks.csv")
    assert (ids(fix), error_m(fix, PLACE_M) < 50) == (set(NAMES) - {"elm"}, True)
    assert left_out(ran) == {"channels of elm" if in_one_file else "files": 1}


@pytest.mark.slow
@pytest.mark.parametrize(
    "given",
    ["iq/*-meta", "--all iq/*-meta", "--map page.html iq/*-meta", "--arrivals stamps.csv", "--arrivals uplinks.json"],
)
def test_receiver_with_an_expired_calibration_is_excluded_from_the_fix(given, tmp_path):
    """For every input type, only the receiver whose calibration has expired is skipped."""
    wandering.write(tmp_path, in_metres=False)
    *others, oak = Path("iq/receivers.csv").read_text().splitlines()
    Path("clocks.csv").write_text("\n".join([*others, oak.replace("12:00:09Z", "12:00:00.01Z")]))
    (fix,), ran = locate(*given.split(), table="clocks.csv")
    (ignored,) = fix["receivers_ignored"]
    assert "the calibration of oak is valid from" in ignored["reason"]
    assert (len(ids(fix)), sum(left_out(ran).values()), ran.exit_code) == (5, 1, 0)


@pytest.mark.parametrize("option", ["--window-ms=60", "--all"])
def test_too_short_recording_is_skipped_without_affecting_the_rest(option):
    """The remaining recordings are located, but exit code 2 still signals the failure to scripts."""
    short = record(3600, NAMES[:3], length=100)
    fixes, ran = locate(option, *record(0), *short)
    assert (len(fixes), left_out(ran), ran.exit_code) == (1, {"recordings": 1}, 2)
    assert locate(option, *short)[1].exit_code == 2


def interrupted(layout):
    """Write three captures of a moving transmitter, 5 s apart, and return the files and the true positions."""
    places = {0: PLACE_M, 5: (2000, 6000), 10: (7000, 1000)}
    if layout == "a file for each capture":
        return [file for second, place in places.items() for file in record(second, place=place)], places.values()
    iq = {name: np.concatenate([rooftops.samples(at, name, places[at]) for at in places]) for name in NAMES}
    contents = iq if layout == "a file for each receiver" else {"all": list(iq.values())}
    files = [Path(rooftops.write(stem, 0, samples)) for stem, samples in contents.items()]
    captures = [
        {"core:sample_start": 6000 * index, "core:frequency": 145e6, "core:datetime": f"2026-03-04T12:00:{second:02}Z"}
        for index, second in enumerate(places)
    ]
    for file in files:
        file.write_text(json.dumps(json.loads(file.read_text()) | {"captures": captures}))
    return files, places.values()


@pytest.mark.parametrize("layout", ["a file for each capture", "a file for each receiver", "one file"])
def test_recording_with_gaps_gives_one_fix_unless_a_fix_per_capture_is_requested(layout):
    """A recording with gaps gives a single fix by default, as existing scripts expect."""
    files, places = interrupted(layout)
    (fix,), ran = locate(*files)
    assert (error_m(fix, PLACE_M) < 100, left_out(ran), ran.exit_code) == (True, {"captures": 2}, 0)
    fixes, ran = locate("--each-capture", *files)
    assert max(error_m(fix, place) for fix, place in zip(fixes, places, strict=True)) < 100
    assert (left_out(ran), ran.exit_code) == ({}, 0)
    assert "--each-capture cannot be used with --capture" in locate("--each-capture", "--capture=1", *files)[1].stderr


def test_captures_shorter_than_the_duration_are_skipped_when_locating_each_capture():
    """A capture shorter than `--duration` is reported as skipped, and the longer ones are located."""
    fixes, ran = locate("--each-capture", "--duration=0.05", *record(0, length=3000), *record(5), *record(10))
    assert (len(fixes), left_out(ran)) == (2, {"captures": 1})


def test_capture_outside_the_requested_band_is_skipped():
    """A capture outside `--band` is reported as skipped but is not an error."""
    retuned = [rooftops.write(f"uhf-{name}", 0, rooftops.samples(0, name), 433e6) for name in NAMES[:3]]
    fixes, ran = locate("--band=144.98M:145.02M", *retuned, *record(3600))
    assert (len(fixes), left_out(ran), ran.exit_code) == (1, {"captures": 1}, 0)


def test_receivers_that_the_model_rejects_are_counted():
    """The count includes receivers that did not detect the signal, but not receivers that had no file."""
    deaf = {"elm": [(0, 0)]}
    _, ran = locate(*record(0, paths=deaf), *record(3600, NAMES[:4], paths=deaf))
    assert left_out(ran) == {"rejected receptions": 2}
    assert "the first was elm in at0-" in ran.stderr


def test_watched_files_count_as_skipped_only_until_they_are_used():
    """A file is removed from the skipped count once its receiver becomes known or the file is renamed."""
    report = heimdall.InputReport()

    def totals():
        return [note.partition(";")[0] for note in report.summary()]

    Path("in").mkdir()
    for name in NAMES:
        rooftops.write(f"in/{name}", 0, rooftops.samples(0, name))
    waiting = Path("rx.csv").rename("in/receivers.part")
    with Journal(None) as journal:
        watcher = SceneWatcher([Path("in")], heimdall.ReadOptions(), journal, wait_s=0, settled_s=0, report=report)
        assert not [*watcher.look(), *watcher.look()]
        assert totals() == ["files other than recordings left out: 1", "files of unknown receivers left out: 5"]
        waiting.rename("in/receivers.csv")
        assert (len([*watcher.look(), *watcher.look()]), totals()) == (1, [])


def test_skipped_captures_are_counted_once_if_a_recording_is_read_again():
    """Reading the files again at the sample rate of the workers' model does not double the count."""
    files, _ = interrupted("a file for each capture")
    reading = heimdall.ReadOptions(receivers=heimdall.read_receivers(Path("rx.csv")))
    report = heimdall.InputReport()
    (recording,) = Recordings(files, reading, report=report).read()
    recording.reread(recording.job.sample_rate / 2)
    (note,) = report.summary()
    assert note.startswith("captures left out: 2;")


def test_expired_calibration_is_counted_once_if_a_recording_is_prepared_again(caplog, tmp_path):
    """The retry at the model's sample rate excludes the receiver again, but does not count it again."""
    wandering.write(tmp_path, in_metres=False)
    *others, oak = Path("iq/receivers.csv").read_text().splitlines()
    Path("clocks.csv").write_text("\n".join([*others, oak.replace("12:00:09Z", "12:00:00.01Z")]))
    reading = heimdall.ReadOptions(receivers=heimdall.read_receivers(Path("clocks.csv")))
    (recording,) = Recordings(sorted(Path("iq").glob("*-meta")), reading).read()
    first, again = prepared(recording), prepared(recording, is_repeat=True)
    assert again.ignored == first.ignored
    assert caplog.text.count("oak is left out") == 1


def test_summary_quotes_the_first_of_several_omissions():
    """The example in the summary is the earliest one, where a user would start to look."""
    rows = [f"t{number},{name},{stamp}" for number in range(3) for name, stamp in stamps.stamps().items()]
    Path("log.csv").write_text("\n".join([stamps.HEADER, *rows, "t0,early,1", "t2,late,1"]))
    _, ran = locate("--arrivals", "log.csv", table="gateways.csv")
    assert "warning: receptions left out: 2; the first was early in t0 " in ran.stderr


@pytest.mark.slow
@pytest.mark.covered
def test_recurring_warning_is_shown_exactly_once(tmp_path):
    """An expired calibration is announced at the first window, and only counted at the others."""
    wandering.write(tmp_path, in_metres=False)
    *others, oak = Path("iq/receivers.csv").read_text().splitlines()
    Path("clocks.csv").write_text("\n".join([*others, oak.replace("12:00:09Z", "12:00:00.01Z")]))
    fixes, ran = locate("--window-ms=20", "--start=0.1", "--duration=0.04", "iq/*-meta", table="clocks.csv")
    assert (len(fixes), left_out(ran)["channels of oak"], ran.stderr.count("oak is left out")) == (2, 2, 1)


def test_python_callers_get_the_report_that_the_command_prints():
    """Reading and locating add to one report, whose summary is the ending of the command."""
    rows = [f"t0,{name},{stamp}" for name, stamp in stamps.stamps().items()]
    Path("log.csv").write_text("\n".join([stamps.HEADER, *rows, "t0,unknown,1", ",g1,1"]))
    report = heimdall.InputReport()
    table = heimdall.read_arrivals("log.csv", "gateways.csv", time_sigma_ns=50, report=report)
    list(heimdall.Locator().locate_many(table, report=report))
    _, ran = locate("--arrivals", "log.csv", table="gateways.csv")
    numbers = {kind: omission.number for kind, omission in report.left_out.items()}
    assert numbers == left_out(ran) == {"rows without a name": 1, "receptions": 1}

    heimdall.locate(record(0, NAMES[:3]) + record(3600), receivers="rx.csv", time_sigma_ns=50, report=report)
    assert report.left_out["captures"].number == 1

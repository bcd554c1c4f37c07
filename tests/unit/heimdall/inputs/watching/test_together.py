"""Tests for watching folders and grouping simultaneous files from several receivers into scenes."""

import os
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pytest

from heimdall import ReadOptions
from heimdall.inputs.files import folders
from heimdall.inputs.files.folders import identity
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.watching import scenes
from heimdall.inputs.watching.journal import Journal
from heimdall.inputs.watching.scenes import WAIT_S, SceneWatcher
from tests.unit.heimdall.inputs.files.test_scenes import CENTRE, LISTED, NAMES, RATE, STATIONS, kiwi, sigmf

SETTLED_S = 2.0
THREE = NAMES[:3]


@dataclass
class Watched:
    """A watched folder with a fake clock that the test advances."""

    folder: Path
    watcher: SceneWatcher | None = None
    now: float = 0.0

    def monotonic(self):
        """Return the fake time, in place of `time.monotonic`."""
        return self.now

    def start(self, options=LISTED, journal=None, folders=None):
        """Create a new watcher, as a restarted process would."""
        self.watcher = SceneWatcher(folders or [self.folder], options, journal or Journal(None), settled_s=SETTLED_S)

    def write(self, names, start_s=0.0, duration_s=1.0, centre=CENTRE, *, placed=False):
        """Write one recording for each of the named receivers."""
        for name in names:
            place = STATIONS[NAMES.index(name)].geolocation if placed else None
            count, start_ns = round(duration_s * RATE), round(start_s * 1e9) + 123
            sigmf(self.folder, f"{name}_{start_s:.2f}_{centre:.0f}".replace(".", "-"), start_ns, count, centre, place)

    def scenes(self, seconds=SETTLED_S):
        """Poll the folder, advance the clock by `seconds`, poll again, and return the new scenes."""
        found = list(self.watcher.look())
        self.now += seconds
        return [*found, *self.watcher.look()]

    def after(self, seconds=SETTLED_S):
        """Return the sorted receiver ids of each scene that appears within `seconds`."""
        return [sorted(rx.id for rx in scene[0].receivers) for scene in self.scenes(seconds)]


@pytest.fixture
def watched(tmp_path, monkeypatch):
    """Return an empty folder that is being watched for files from four receivers."""
    harness = Watched(tmp_path / "incoming")
    harness.folder.mkdir()
    monkeypatch.setattr(folders, "time", harness)
    monkeypatch.setattr(scenes, "time", harness)
    harness.start()
    return harness


def test_files_are_grouped_by_time_and_frequency(watched):
    """Files that start a few tenths of a second apart are grouped, and a complete group is used without delay."""
    for late_s, name in zip((0, 0.2, 0.1, 0.3), NAMES, strict=True):
        for start_s, centre in [(2, CENTRE), (0, CENTRE), (0, 60_000.0)]:
            watched.write([name], start_s + late_s, 2.0, centre)
    found = [
        (source.start_ns // 10**9 % 60, source.center_frequency, source.channels) for (source,) in watched.scenes()
    ]
    assert sorted(found) == [(0, 60_000, 4), (0, CENTRE, 4), (2, CENTRE, 4)]
    assert watched.after(10 * WAIT_S) == []


def test_staggered_files_yield_their_overlapping_spans(watched):
    """Files with staggered start times are combined over the spans in which they all overlap.

    Here, three-second files start one second apart, so each span lasts one second.
    """
    watched.start(ReadOptions(receivers=STATIONS[:3]))
    found = []
    for index in range(9):
        watched.write([NAMES[index % 3]], index, 3.0)
        found += watched.scenes()
    assert [round(source.duration_s, 3) for (source,) in found] == [1, 1, 1]


def test_missing_receiver_is_skipped_after_a_timeout(watched, caplog):
    """If a receiver's file does not arrive in time, this is logged and the other files are combined.

    If the file arrives later, the same time span is not processed again.
    """
    watched.write(NAMES)
    assert watched.after() == [sorted(NAMES)]
    watched.write(THREE, 1)
    assert watched.after() + watched.after(0.9 * WAIT_S) == []
    assert watched.after(0.1 * WAIT_S) == [sorted(THREE)]
    assert "continuing without Aosta" in caplog.text
    watched.write(NAMES[3:], 1)
    assert watched.after() + watched.after(WAIT_S) == []
    assert "had been used; increase --wait" in caplog.text


def test_incomplete_group_is_reported_and_kept_until_more_files_arrive(watched, caplog):
    """A group with too few files is kept, so a slow upload does not lose the scene."""
    watched.write(NAMES[:2])
    assert watched.after() + watched.after(WAIT_S) + watched.after(WAIT_S) == []
    assert caplog.text.count("only 2 receiver(s) delivered") == 1
    watched.write(NAMES[2:])
    assert watched.after() == [sorted(NAMES)]


def test_unusable_group_does_not_stop_the_watcher(watched, caplog):
    """The watcher continues if a pending file is deleted or a file has no start time."""
    watched.write(THREE)
    sigmf(watched.folder, "Aosta", start_ns=None)
    assert watched.after() == []
    next(watched.folder.glob("Torino*data")).unlink()
    watched.write(NAMES, 5)
    assert watched.after(WAIT_S) == [sorted(NAMES)]
    assert "has no start time" in caplog.text
    assert "no such file" in caplog.text


def test_truncated_file_does_not_shorten_the_combined_recording(watched, caplog):
    """A very short file left by a dropped connection is excluded if three complete files remain."""
    watched.write(THREE)
    watched.write(NAMES[3:], duration_s=0.04)
    ((scene,),) = watched.scenes()
    assert (scene.channels, round(scene.duration_s, 3)) == (3, 1)
    assert "much shorter" in caplog.text


def test_file_that_resumes_growing_is_counted_once(watched):
    """A file that grows again after a stalled upload replaces its earlier, shorter version."""
    watched.write(NAMES[:1], duration_s=0.5)
    assert watched.after() == []
    watched.write(NAMES)
    ((scene,),) = watched.scenes()
    assert (scene.channels, round(scene.duration_s, 3)) == (4, 1)


def test_receiver_positions_are_read_from_the_folder_unless_given_explicitly(watched, caplog):
    """Positions are read from kiwirecorder files or `receivers.csv`, even if these appear after the recordings."""
    watched.start(ReadOptions(receivers=STATIONS[:1]))
    for name in NAMES:
        kiwi(watched.folder, name)
    assert watched.after() == []
    assert caplog.text.count("not used until its receiver is known") == 3
    for name in THREE:
        text = f"d.{name} = struct('coord', [-33.500000,-70.250000], 'host', 'localhost', 'port', 8073);\n"
        (watched.folder / f"{name}.txt").write_text(text)
    (watched.folder / "receivers.csv").write_text("name,latitude,longitude\nMilano,1,2\nAosta,3,4\n")
    ((scene,),) = watched.scenes()
    places = {rx.id: (rx.geolocation.latitude, rx.geolocation.longitude) for rx in scene.receivers}
    assert places == {"Torino": (45, 7), "Genova": (-33.5, -70.25), "Milano": (1, 2), "Aosta": (3, 4)}


def test_files_with_embedded_positions_need_no_receiver_table(watched):
    """Files that contain their receiver's position are grouped without a receiver table.

    The first group of files is complete only after the timeout. Later groups expect the same receivers as the first.
    """
    watched.start(ReadOptions())
    watched.write(NAMES, placed=True)
    assert watched.after() == []
    assert len(watched.after(WAIT_S)[0]) == 4
    watched.write(NAMES, 1, placed=True)
    assert len(watched.after()[0]) == 4


def test_each_receiver_may_write_to_its_own_folder(watched):
    """With one folder per receiver, the file names need not identify the receivers."""
    for name in NAMES:
        sigmf(watched.folder / name, "latest")
    watched.start(folders=[watched.folder / name for name in NAMES])
    assert watched.after() == [sorted(NAMES)]


def test_restart_recreates_the_scenes_recorded_in_the_journal(watched, tmp_path):
    """After a restart, a new or modified file does not create different jobs for a time that was already processed."""

    def run():
        with Journal(tmp_path / "journal") as journal:
            watched.start(journal=journal)
            found = watched.scenes() + watched.scenes(WAIT_S)
        return [(source.name, identity(source.files)) for (source,) in found]

    watched.write(THREE)
    (first,) = run()
    watched.write(NAMES[3:])
    assert run() == [first]
    os.utime(next(watched.folder.glob("Torino*data")), (1, 1))
    assert run() == []


def test_restarted_watcher_waits_for_all_files_of_a_group_recorded_in_the_journal(watched, tmp_path, caplog):
    """After a restart, the watcher waits for all the files of a group that the journal records.

    The files may appear in different polls. A file that never appears is eventually logged.
    """
    with Journal(tmp_path / "journal") as journal:
        watched.write(NAMES)
        watched.start(journal=journal)
        assert watched.after() == [sorted(NAMES)]
        late = next(watched.folder.glob("Torino*meta"))
        away = late.rename(tmp_path / late.name)
        watched.start(journal=journal)
        assert watched.after() == []
        away.rename(late)
        assert watched.after() == [sorted(NAMES)]
        assert watched.after(WAIT_S) == []
        assert "already used in an earlier run" not in caplog.text
        late.unlink()
        watched.start(journal=journal)
        assert watched.after() + watched.after(WAIT_S) == []
        assert caplog.text.count("already used in an earlier run") == 1


ARRAYS = replace(LISTED, sample_rate=RATE)


def save_arrays(folder, names, suffix="", level=0.5):
    """Write a fifth of a second for each receiver, as arrays that differ in length and type."""
    folder.mkdir(exist_ok=True, parents=True)
    for index, name in enumerate(names):
        np.save(folder / f"{name}{suffix}.npy", np.full(int(RATE / 5) - index, level, ("c8", "c16")[index % 2]))


@pytest.mark.parametrize("written", ["_20260301T101500.{}Z", "_2026-03-01T10-15-00.{}00Z"])
def test_arrays_are_grouped_by_the_fractional_time_in_their_names(watched, written):
    """Two recordings within one second are two scenes."""
    watched.start(ARRAYS)
    for tenths in (2, 4):
        save_arrays(watched.folder, NAMES, written.format(tenths))
    found = [(scene[0].start_ns, len(scene[0].receivers)) for scene in watched.scenes()]
    assert found == [(1_772_360_100_200_000_000, 4), (1_772_360_100_400_000_000, 4)]


def test_each_subfolder_is_one_task(watched, tmp_path):
    """Its files need no time. A task that lacks a file waits for it, and a restart forms the same scenes."""

    def levels(seconds=SETTLED_S):
        spans = [scene[0] for scene in watched.scenes(seconds)]
        return [span.read(Stretch(0, 0, None), RATE).array()[:, 0].real.tolist() for span in spans]

    with Journal(tmp_path / "journal") as journal:
        watched.start(ARRAYS, journal)
        save_arrays(watched.folder / "task-1", NAMES, level=0.25)
        save_arrays(watched.folder / "task-2", THREE, level=0.5)
        save_arrays(watched.folder / "task-3", THREE, level=0.75)
        assert levels() == [[0.25] * 4]
        save_arrays(watched.folder / "task-2", NAMES[3:], level=0.5)
        assert levels() == [[0.5] * 4]
        assert levels(WAIT_S) == [[0.75] * 3]
    with Journal(tmp_path / "journal") as journal:
        watched.start(ARRAYS, journal)
        assert levels() == [[0.25] * 4, [0.5] * 4, [0.75] * 3]


def test_task_is_named_after_its_folder(watched):
    """That name becomes the session, and starts the job id. The start time, which nobody gave, is not doubted."""
    watched.start(ARRAYS)
    for task in ("task-17", "task-18"):
        save_arrays(watched.folder / task, NAMES)
        for file in (watched.folder / task).iterdir():
            os.utime(file, ns=(1_772_360_100_123_456_789,) * 2)
    spans = [span for (span,) in watched.scenes()]
    assert [span.name for span in spans] == ["task-17", "task-18"]
    assert [note for span in spans for note in span.notes if "rounded" in note] == []


def test_task_folder_can_be_used_again(watched, tmp_path):
    """Each use is a scene of its own files, also across a restart. A file that was not written again stays out."""

    def use(names, level, seconds=SETTLED_S):
        save_arrays(watched.folder / "latest", names, level=level)
        for name in names:  # The test is faster than the file system's clock.
            os.utime(watched.folder / f"latest/{name}.npy", (1e9 * (1 + level),) * 2)
        spans = [scene[0] for scene in watched.scenes() + watched.scenes(seconds)]
        return [span.read(Stretch(0, 0, None), RATE).array()[:, 0].real.tolist() for span in spans]

    with Journal(tmp_path / "journal") as journal:
        watched.start(ARRAYS, journal)
        assert [use(NAMES, 0.125), use(NAMES, 0.25)] == [[[0.125] * 4], [[0.25] * 4]]
        assert use(THREE, 0.5, WAIT_S) == [[0.5] * 3]
    with Journal(tmp_path / "journal") as journal:
        watched.start(ARRAYS, journal)
        assert use(THREE, 0.75, WAIT_S) == [[0.75] * 3]


def test_arrays_of_16_bit_pairs_are_read_like_claimed_ones(watched):
    """Each row holds I and Q."""
    watched.start(ARRAYS)
    save_arrays(watched.folder / "task", THREE, level=0.5 - 0.25j)
    np.save(watched.folder / f"task/{NAMES[3]}.npy", np.full((int(RATE / 5), 2), [2**14, -(2**13)], "i2"))
    ((span,),) = watched.scenes()
    assert span.read(Stretch(0, 0, None), RATE).array()[:, -1].tolist() == [0.5 - 0.25j] * 4


def test_wrong_datatype_in_one_file_stops_its_whole_task(watched, caplog):
    """The other three receivers are too weak to show the fault, and would give a wrong fix by themselves."""
    watched.start(replace(ARRAYS, datatype="ci16_le"))
    (watched.folder / "task").mkdir()
    for seed, (name, level) in enumerate(zip(NAMES, (0.4, 0.4, 0.4, 30), strict=True)):
        samples = np.random.default_rng(seed).normal(0, level, 16_384).round().astype("i1")
        samples.tofile(watched.folder / f"task/{name}.cs16")
    assert watched.after() + watched.after(WAIT_S) == []
    assert f"task/{NAMES[3]}.cs16: the samples are declared as ci16_le, but they seem to be pairs" in caplog.text


def test_subfolder_that_is_not_read_is_reported_once(watched, caplog):
    """Those are hidden and deeper ones, and all of a folder that is watched without grouping."""
    watched.start(ARRAYS)
    for name in (".partial", "day/task"):
        save_arrays(watched.folder / name, NAMES)
    assert watched.scenes() + watched.scenes() == []
    folders.WatchedFolder(watched.folder, ARRAYS, SETTLED_S).look()
    skipped = [message.partition("not searched: ")[2].partition(". ")[0] for message in caplog.messages]
    assert skipped == [".partial", "task", ".partial, day"]

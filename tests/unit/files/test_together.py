"""Folders into which each receiver writes its own files: each group of files becomes one scene, once."""

import os
from dataclasses import dataclass
from pathlib import Path

import pytest

from heimdall import ReadOptions
from heimdall.files import folders
from heimdall.files.folders import identity
from heimdall.journal import Journal
from heimdall.watching import scenes
from heimdall.watching.scenes import WAIT_S, SceneWatcher
from tests.unit.files.test_scenes import CENTRE, LISTED, NAMES, RATE, STATIONS, kiwi, sigmf

SETTLED_S = 2.0
THREE = NAMES[:3]


@dataclass
class Watched:
    """A watched folder with a stopped clock."""

    folder: Path
    watcher: SceneWatcher | None = None
    now: float = 0.0

    def monotonic(self):
        """The time of both the files and the groups."""
        return self.now

    def start(self, options=LISTED, journal=None, folders=None):
        """Begin to watch, as after a restart."""
        self.watcher = SceneWatcher(folders or [self.folder], options, journal or Journal(None), settled_s=SETTLED_S)

    def write(self, names, start_s=0.0, duration_s=1.0, centre=CENTRE, *, placed=False):
        """A file of each receiver."""
        for name in names:
            place = STATIONS[NAMES.index(name)].geolocation if placed else None
            count, start_ns = round(duration_s * RATE), round(start_s * 1e9) + 123
            sigmf(self.folder, f"{name}_{start_s:.2f}_{centre:.0f}".replace(".", "-"), start_ns, count, centre, place)

    def scenes(self, seconds=SETTLED_S):
        """The scenes that come now and after some seconds."""
        found = list(self.watcher.look())
        self.now += seconds
        return [*found, *self.watcher.look()]

    def after(self, seconds=SETTLED_S):
        """The receivers of each of those scenes."""
        return [sorted(one.id for one in scene[0].receivers) for scene in self.scenes(seconds)]


@pytest.fixture
def watched(tmp_path, monkeypatch):
    """An empty folder, watched for four receivers."""
    it = Watched(tmp_path / "incoming")
    it.folder.mkdir()
    monkeypatch.setattr(folders, "time", it)
    monkeypatch.setattr(scenes, "time", it)
    it.start()
    return it


def test_files_are_grouped_by_time_and_frequency(watched):
    """Recorders begin their files some tenths of a second apart; a complete group does not wait."""
    for late_s, name in zip((0, 0.2, 0.1, 0.3), NAMES, strict=True):
        for start_s, centre in [(2, CENTRE), (0, CENTRE), (0, 60_000.0)]:
            watched.write([name], start_s + late_s, 2.0, centre)
    found = [(one.start_ns // 10**9 % 60, one.center_frequency, one.channels) for (one,) in watched.scenes()]
    assert sorted(found) == [(0, 60_000, 4), (0, CENTRE, 4), (2, CENTRE, 4)]
    assert watched.after(10 * WAIT_S) == []


def test_recorders_out_of_step_give_what_they_share(watched):
    """Each begins its files a third of their length after the other."""
    watched.start(ReadOptions(receivers=STATIONS[:3]))
    found = []
    for index in range(9):
        watched.write([NAMES[index % 3]], index, 3.0)
        found += watched.scenes()
    assert [round(one.duration_s, 3) for (one,) in found] == [1, 1, 1]


def test_a_receiver_that_has_stopped_is_not_waited_for_for_ever(watched, caplog):
    """It is named, and its file makes no second scene if it comes after all."""
    watched.write(NAMES)
    assert watched.after() == [sorted(NAMES)]
    watched.write(THREE, 1)
    assert watched.after() + watched.after(0.9 * WAIT_S) == []
    assert watched.after(0.1 * WAIT_S) == [sorted(THREE)]
    assert "going on without Aosta" in caplog.text
    watched.write(NAMES[3:], 1)
    assert watched.after() + watched.after(WAIT_S) == []
    assert "were used without it" in caplog.text


def test_too_few_files_are_reported_and_kept_for_a_late_one(watched, caplog):
    """A slow upload loses nothing."""
    watched.write(NAMES[:2])
    assert watched.after() + watched.after(WAIT_S) + watched.after(WAIT_S) == []
    assert caplog.text.count("only 2 receiver(s) have delivered") == 1
    watched.write(NAMES[2:])
    assert watched.after() == [sorted(NAMES)]


def test_a_group_that_cannot_be_used_does_not_end_the_watch(watched, caplog):
    """Here a file is deleted while its group waits, and another states no time."""
    watched.write(THREE)
    sigmf(watched.folder, "Aosta", start_ns=None)
    assert watched.after() == []
    next(watched.folder.glob("Torino*data")).unlink()
    watched.write(NAMES, 5)
    assert watched.after(WAIT_S) == [sorted(NAMES)]
    assert "it states no time" in caplog.text
    assert "no such file" in caplog.text


def test_the_stub_of_a_dropped_connection_does_not_shorten_the_scene(watched, caplog):
    """Three whole files remain."""
    watched.write(THREE)
    watched.write(NAMES[3:], duration_s=0.04)
    ((scene,),) = watched.scenes()
    assert (scene.channels, round(scene.duration_s, 3)) == (3, 1)
    assert "much shorter" in caplog.text


def test_a_file_that_grows_again_counts_once(watched):
    """Its connection had stalled."""
    watched.write(NAMES[:1], duration_s=0.5)
    assert watched.after() == []
    watched.write(NAMES)
    ((scene,),) = watched.scenes()
    assert (scene.channels, round(scene.duration_s, 3)) == (4, 1)


def test_positions_come_from_the_folder_unless_the_user_gives_them(watched, caplog):
    """The files of kiwirecorder, and a table, may appear after the recordings."""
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
    places = {one.id: (one.geolocation.latitude, one.geolocation.longitude) for one in scene.receivers}
    assert places == {"Torino": (45, 7), "Genova": (-33.5, -70.25), "Milano": (1, 2), "Aosta": (3, 4)}


def test_files_that_state_their_positions_need_no_table(watched):
    """The first group waits; the later ones expect its receivers."""
    watched.start(ReadOptions())
    watched.write(NAMES, placed=True)
    assert watched.after() == []
    assert len(watched.after(WAIT_S)[0]) == 4
    watched.write(NAMES, 1, placed=True)
    assert len(watched.after()[0]) == 4


def test_each_receiver_may_have_a_folder(watched):
    """The files then need no names."""
    for name in NAMES:
        sigmf(watched.folder / name, "latest")
    watched.start(folders=[watched.folder / name for name in NAMES])
    assert watched.after() == [sorted(NAMES)]


def test_a_restart_forms_the_scenes_that_the_journal_knows(watched, tmp_path):
    """A file that has come since would make other jobs of the same time; so would a file that has changed."""

    def run():
        with Journal(tmp_path / "journal") as journal:
            watched.start(journal=journal)
            found = watched.scenes() + watched.scenes(WAIT_S)
        return [(one.name, identity(one.files)) for (one,) in found]

    watched.write(THREE)
    (first,) = run()
    watched.write(NAMES[3:])
    assert run() == [first]
    os.utime(next(watched.folder.glob("Torino*data")), (1, 1))
    assert run() == []


def test_a_restart_waits_for_all_files_of_a_scene_in_the_journal(watched, tmp_path, caplog):
    """They need not settle in the same look. If one stays away, that is said in the end."""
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
        assert "used before" not in caplog.text
        late.unlink()
        watched.start(journal=journal)
        assert watched.after() + watched.after(WAIT_S) == []
        assert caplog.text.count("used before") == 1

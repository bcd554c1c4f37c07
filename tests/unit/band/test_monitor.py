"""`heimdall locate --watch --all`: transmitters come, go and move, and keep their names."""

import csv
import json
import logging
import shutil
from collections import Counter, defaultdict
from dataclasses import replace
from functools import cache, partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from typer.testing import CliRunner

from bench.accuracy.band.stations import FOUR_FSK, GMSK, QPSK, Station
from heimdall import ReadOptions, locate_all
from heimdall.band import roster
from heimdall.cli import app
from heimdall.files.folders import WatchedFolder
from heimdall.geo.wgs84 import distance_m, enu_to_wgs84
from heimdall.journal import Journal
from heimdall.output.entries import Found
from heimdall.output.page import document, maps
from heimdall.steps import read
from heimdall.tracking.track import Track
from heimdall.watching import pace
from heimdall.wire.result import Coordinates
from heimdall.wire.time import later
from tests.support import rooftops
from tests.support.bands import SETTING, busy, scene
from tests.support.real_data import real_data

NOON, ORIGIN = "2026-03-01T12:00:00Z", (48.0, 11.0)
NETWORK = replace(SETTING, duration_s=0.5, origin=ORIGIN, network=3)
WHOLE, EARLY, LATE = [(0.0, 0.5)], [(0.02, 0.2)], [(0.25, 0.48)]
HOPS = {20e3: [(0.05, 0.08), (0.35, 0.38)], 34e3: [(0.15, 0.18)], 47e3: [(0.25, 0.28)]}
EVERY_S = 30


def on_air(group, rng):
    """Who sends in a group, by name. Four share a channel, of which one takes over from another."""
    time_s = group * EVERY_S
    hops = {channel: spans for channel, spans in HOPS.items() if rng.uniform() < 0.7} or HOPS
    stations = {
        "beacon": Station("", QPSK, {-40e3: WHOLE}, 25, place_m=4e3 + 6e3j),
        "base": Station("", FOUR_FSK, {-15e3: EARLY}, 26, place_m=-5e3 + 1e3j) if group % 3 != 1 else None,
        "car": Station("", FOUR_FSK, {-15e3: LATE}, 22, place_m=-3e3 - 5e3j + 28 * time_s * np.exp(0.002j * time_s)),
        "goes": Station("", FOUR_FSK, {2e3: WHOLE}, 20, place_m=7e3 - 2e3j) if group < 4 else None,
        "comes": Station("", FOUR_FSK, {2e3: WHOLE}, 20, place_m=9e3 + 2e3j) if group >= 4 else None,
        "hopper": Station("", GMSK, hops, 18, place_m=-2e3 + 8e3j - 4j * time_s) if group not in {2, 3, 4} else None,
    }
    return {name: one for name, one in stations.items() if one}


def deliver(folder, group, rng, setting=NETWORK):
    """Write a group's files, one for each receiver. Returns the true place of each station."""
    stations = on_air(group, rng)
    made = scene(*stations.values(), setting=setting, seed=int(rng.integers(1 << 30)))
    for samples, one in zip(made.capture.array(), made.capture.receivers, strict=True):
        alone = replace(made.capture, samples=samples[None], receivers=[one], capture_time=later(NOON, group * EVERY_S))
        (folder / f"{group:03}-{one.id}.sigmf-data").write_bytes(alone.body())
        (folder / f"{group:03}-{one.id}.sigmf-meta").write_text(json.dumps(alone.metadata()))
    return {name: (one.latitude, one.longitude) for name, one in zip(stations, made.transmitters, strict=True)}


@pytest.fixture
def watch(monkeypatch):
    """Runs the monitor. Between two looks it takes the next of some steps; after the last, Ctrl-C."""
    monkeypatch.setattr(read, "SceneWatcher", partial(read.SceneWatcher, settled_s=0))

    def run(*arguments, steps=()):
        def pause(_, left=iter(steps)):  # noqa: B008
            if next(left, None) is None:
                raise KeyboardInterrupt

        monkeypatch.setattr(read, "time", SimpleNamespace(sleep=pause))
        return CliRunner().invoke(app, ["locate", "--local", "--watch", "--all", "--wait=0", *map(str, arguments)])

    return run


def monitored(watch, folder, channel, seed):
    """Feed a folder with eight groups. Returns the rows of each station, and how many names each has."""
    folder.mkdir()
    rng, truths = np.random.default_rng(seed), []
    steps = (truths.append(deliver(folder, n, rng, replace(NETWORK, channel=channel))) or 1 for n in range(8))
    ran = watch(folder, "--csv", steps=steps)
    assert (ran.exit_code, "falling behind" in ran.stderr) == (0, False), ran.output
    rows_of = defaultdict(list)
    for row in csv.DictReader(ran.stdout.splitlines()):
        truth = truths[(60 * int(row["time"][14:16]) + int(row["time"][17:19])) // EVERY_S]
        at = float(row["latitude"]), float(row["longitude"])
        rows_of[min(truth, key=lambda name: distance_m(*at, *truth[name]))].append(row)
    names = [{row["source"] for row in rows} for rows in rows_of.values()]
    assert (len(names), max(Counter(name for own in names for name in own).values())) == (6, 1), "none is shared"
    return rows_of, list(map(len, names))


def test_transmitters_that_come_go_and_move_keep_their_names(watch, tmp_path):
    """Each has one name and one track, and says when it was first and last heard."""
    rows_of, counts = monitored(watch, tmp_path / "iq", "direct", 0)
    assert counts == [1] * 6
    last = rows_of["comes"][-1]
    assert (last["first_heard"][11:19], last["last_heard"][11:21]) == ("12:02:00", "12:03:30.4")
    assert float(rows_of["car"][-1]["speed_m_s"]) == pytest.approx(30, abs=12)


@pytest.mark.slow
def test_nine_of_ten_keep_their_names_with_fading_and_echoes(watch, tmp_path):
    """A fading signal's edge is sometimes taken for a transmitter of its own."""
    runs = [(channel, seed) for channel in ("fading", "echoes") for seed in (1, 2, 3)]
    counts = [one for run in runs for one in monitored(watch, tmp_path / str(run), *run)[1]]
    assert counts.count(1) >= 0.9 * len(counts)


def test_a_restart_skips_what_is_done_and_gives_no_name_again(watch, tmp_path):
    """A group without any transmitter is done too."""
    (folder := tmp_path / "iq").mkdir()
    rng, options = np.random.default_rng(0), (folder, "--json", "--journal", tmp_path / "journal")
    deliver(folder, 2, rng)
    first = [json.loads(line) for line in watch(*options).stdout.splitlines()]
    deliver(folder, 3, rng)
    second = [json.loads(line) for line in watch(*options).stdout.splitlines()]
    assert sorted(one["transmitter"] for one in first + second) == [f"t{n}" for n in range(1, 9)]
    assert {one["capture_time"][11:19] for one in second} == {"12:01:30"}
    deliver(folder, 4, rng)
    assert "no transmitter found" in watch(*options, "--min-snr=60").stderr
    assert watch(*options).stdout == ""


def test_a_wrong_option_is_refused_before_any_file_comes(watch, tmp_path):
    """It would spoil every group."""
    ran = watch(tmp_path, "--session=s")
    assert (ran.exit_code, "a session is one transmitter's" in ran.stderr) == (2, True)


def test_dcf77_is_one_transmitter_with_its_page(watch, tmp_path):
    """The table of receivers lies in the folder."""
    folder = Path(shutil.copytree(real_data("iq/kiwi-dcf77-2020-wav"), tmp_path / "iq"))
    places = "HB9ODP,46.4994,8.7988\nJO51xl,51.4660,11.9772\npa0rdt,51.5005,3.6007\n"
    (folder / "receivers.csv").write_text(f"name,latitude,longitude\n{places}")
    ran = watch(folder, "--json", "--map", tmp_path / "band.html")
    (found,) = map(json.loads, ran.stdout.splitlines())
    assert distance_m(50.0152, 9.0112, *found["position"].values()) < 4000
    assert "<h1>Fix at 77." in (tmp_path / "band.html").read_text()


@cache
def example():
    """A located transmitter that is on for 0.35 s."""
    return locate_all(busy().capture)[1]


def heard(east_m, channel=0, start_s=0.0):
    """The example at another place, channel and time."""
    one = example()
    latitude, longitude = map(float, enu_to_wgs84(one.position.latitude, one.position.longitude, east_m, 0.0))
    return one.model_copy(
        update={
            "position": Coordinates(latitude=latitude, longitude=longitude),
            "band_hz": tuple(edge + 25e3 * channel for edge in one.band_hz),
            "emissions": [part.model_copy(update={"start_s": part.start_s + start_s}) for part in one.emissions],
        }
    )


@pytest.mark.parametrize(
    ("recordings", "names"),
    [
        ({0: [(0,)], 86400: [(0,)]}, "t1 t1"),
        ({0: [(0,)], 30: [(0, 1)]}, "t1 t2"),
        ({0: [(0,)], 86400: [(5000,)]}, "t1 t2"),
        ({0: [(0,), (100,)], 30: [(100,), (0,)]}, "t1 t2 t2 t1"),
        ({0: [(0, 0, 0), (300, 0, 7), (600, 0, 14)]}, "t1 t1 t1"),
        ({0: [(0,)], 30: [(1400,)], 60: [(3400,)], 260: [(16000,)]}, "t1 t1 t1 t1"),
        ({0: [(0,)], 60: [(0,)], 90: [(1400,)]}, "t1 t1 t2"),
        ({0: [(0,)], 30: [(1000, 0, 0), (0, 0, 0)]}, "t1 t2 t1"),
    ],
    ids=["returns", "other band", "other place", "neighbours", "moves", "speeds up", "at rest", "nearest wins"],
)
def test_names_follow_band_place_and_motion(recordings, names):
    """By the start of each recording: metres east, channel and start of each transmitter."""
    known = roster.Roster(f"t{n}" for n in count(1))
    found = [known.recognised([heard(*one) for one in sent], start_s) for start_s, sent in recordings.items()]
    assert " ".join(one.transmitter for of_one in found for one in of_one) == names


def test_what_is_kept_stays_bounded(monkeypatch, tmp_path):
    """Names, the page and the journal, while ever new transmitters come beside one that stays."""
    for module, name in ((roster, "_MOST_KNOWN"), (document, "_LISTED"), (maps, "_KEPT")):
        monkeypatch.setattr(module, name, 4)
    known, page = roster.Roster(f"t{n}" for n in count(1)), document.Page(is_monitor=True)
    journal, sizes, point = Journal(None, remembered=4), [], Track().update(example())
    for group in range(400):
        found = known.recognised([heard(0), heard(0, group + 1)], 30.0 * group)
        page.add([Found(one.transmitter, one, one.transmitter, track=point) for one in found])
        journal.add(f"group-{group}", 0)
        sizes += [len(page.fragment())] if group in {199, 399} else []
    assert (len(known), found[0].transmitter, found[0].recordings) == (4, "t1", 400)
    assert sizes[1] == pytest.approx(sizes[0], rel=0.01)
    assert "<h1>4 transmitters from " in page.fragment()
    assert [journal.holds(f"group-{n}", 0) for n in (395, 396)] == [False, True]


def test_a_watched_folder_forgets_files_that_are_gone(tmp_path):
    """Old recordings are removed as new ones come."""
    folder = WatchedFolder(tmp_path, ReadOptions(), settled_s=0)
    for number in range(300):
        files = [tmp_path / f"{number}.wav", tmp_path / f"{number}.log"]
        [one.touch() for one in files]
        folder.look()
        [one.unlink() for one in files]
    assert max(len(one) for one in vars(folder).values() if isinstance(one, dict | set)) <= 100


def test_falling_behind_is_said_when_it_doubles_and_when_it_ends(tmp_path, monkeypatch, caplog):
    """Files of 30 s may wait for 72 s."""
    (file := tmp_path / "a.wav").touch()
    clock = SimpleNamespace(time=lambda: 0.0)
    monkeypatch.setattr(pace, "time", clock)
    watched = pace.Pace(10.0)
    with caplog.at_level(logging.INFO, "heimdall"):
        for waited_s in (5, 70, 80, 100, 170, 60, 5, 5):
            clock.time = lambda: file.stat().st_ctime + waited_s  # noqa: B023
            watched.begin([file], 30.0)
    assert [message.split(" for its")[0] for message in caplog.messages] == [
        "warning: falling behind: a.wav has waited 80 s",
        "warning: falling behind: a.wav has waited 170 s",
        "caught up with the receivers",
    ]


@pytest.mark.parametrize("turns", ["ababab", "aabbaabbab", "abcabcabc", "abcbacbabc"])
@pytest.mark.parametrize("apart_m", [600, 1400])
def test_fixed_stations_that_take_turns_get_a_name_each(turns, apart_m):
    """Each is within a car's reach of the others, so at first they share one."""
    known, names = roster.Roster(f"t{n}" for n in count(1)), []
    for minute, station in enumerate(3 * turns):
        (found,) = known.recognised([heard(apart_m * "abc".index(station))], 60.0 * minute)
        names.append((station, found.transmitter))
    settled = set(names[len(turns) :])
    assert len(settled) == len({name for _, name in settled}) == len(set(turns))


def test_a_car_that_drives_there_and_back_keeps_its_name():
    """Even if it is heard at the very same places."""
    known = roster.Roster(f"t{n}" for n in count(1))
    found = [known.recognised([heard(1000 * (4 - abs(minute - 4)))], 60.0 * minute) for minute in range(11)]
    assert {car.transmitter for (car,) in found} == {"t1"}


@pytest.mark.slow
def test_stations_that_take_turns_never_get_a_speed(watch, tmp_path, monkeypatch):
    """The track that they have shared begins again."""
    monkeypatch.chdir(tmp_path)
    Path("receivers.csv").write_text(rooftops.TABLE)
    for minute in range(6):
        rooftops.record(60 * minute, place=(3000 + 2500 * (minute % 2), 3000))
    tracks = [json.loads(line)["track"] for line in watch(".", "--json", "--time-sigma=50ns").stdout.splitlines()]
    assert [f"{track['source']}:{track['fixes']}" for track in tracks] == [
        "t1:1",
        "t1:2",
        "t1:1",
        "t2:1",
        "t1:2",
        "t2:2",
    ]
    assert not any(track["course_known"] for track in tracks)


def test_a_late_group_does_not_replace_a_newer_fix_on_the_page():
    """A transmitter that only the late group holds is shown."""
    page = document.Page(is_monitor=True)
    for second, names in ((90, ["car"]), (30, ["car", "van"])):
        dated = {"capture_time": later(NOON, second)}
        fixes = {name: heard(second).model_copy(update=dated | {"job_id": f"{name}-{second}"}) for name in names}
        page.add([Found(name, fix, name) for name, fix in fixes.items()])
    assert [job in page.fragment() for job in ("car-90", "car-30", "van-30")] == [True, False, True]

"""Tests that `heimdall locate --watch --all` keeps transmitter names stable from one recording to the next."""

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
from heimdall.client.band import roster
from heimdall.client.steps import read
from heimdall.inputs.files.folders import WatchedFolder
from heimdall.inputs.watching import pace
from heimdall.inputs.watching.journal import Journal
from heimdall.numerics.geo.wgs84 import distance_m, enu_to_wgs84
from heimdall.numerics.tracking.track import Track
from heimdall.output.entries import Found
from heimdall.output.page import document, maps
from heimdall.wire.result import Coordinates
from heimdall.wire.time import later
from heimdall_apps.cli.main import app
from tests.support import rooftops
from tests.support.bands import SETTING, busy, scene
from tests.support.real_data import real_data

NOON, ORIGIN = "2026-03-01T12:00:00Z", (48.0, 11.0)
NETWORK = replace(SETTING, duration_s=0.5, origin=ORIGIN, network=3)
WHOLE, EARLY, LATE = [(0.0, 0.5)], [(0.02, 0.2)], [(0.25, 0.48)]
HOPS = {20e3: [(0.05, 0.08), (0.35, 0.38)], 34e3: [(0.15, 0.18)], 47e3: [(0.25, 0.28)]}
EVERY_S = 30


def on_air(group, rng):
    """Return the transmitters that are active in the given group of recordings, keyed by name.

    The transmitters named "base" and "car" share a channel. On another channel, the transmitter named "goes" stops and
    the one named "comes" replaces it.
    """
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
    return {name: station for name, station in stations.items() if station}


def deliver(folder, group, rng, setting=NETWORK):
    """Write one recording per receiver for a group, and return the true position of each station."""
    stations = on_air(group, rng)
    simulated = scene(*stations.values(), setting=setting, seed=int(rng.integers(1 << 30)))
    for samples, rx in zip(simulated.capture.array(), simulated.capture.receivers, strict=True):
        alone = replace(
            simulated.capture, samples=samples[None], receivers=[rx], capture_time=later(NOON, group * EVERY_S)
        )
        (folder / f"{group:03}-{rx.id}.sigmf-data").write_bytes(alone.body())
        (folder / f"{group:03}-{rx.id}.sigmf-meta").write_text(json.dumps(alone.metadata()))
    return {name: (true.latitude, true.longitude) for name, true in zip(stations, simulated.transmitters, strict=True)}


@pytest.fixture
def watch(monkeypatch):
    """Return a function that runs the monitor.

    The function advances the `steps` iterator between polls of the folder, and simulates Ctrl-C when it is exhausted.
    """
    monkeypatch.setattr(read, "SceneWatcher", partial(read.SceneWatcher, settled_s=0))

    def run(*arguments, steps=()):
        def pause(_, left=iter(steps)):  # noqa: B008
            if next(left, None) is None:
                raise KeyboardInterrupt

        monkeypatch.setattr(read, "time", SimpleNamespace(sleep=pause))
        return CliRunner().invoke(app, ["locate", "--local", "--watch", "--all", "--wait=0", *map(str, arguments)])

    return run


def monitored(watch, folder, channel, seed):
    """Run the monitor on eight groups of recordings.

    Return the CSV rows of each station and the number of different names that each station was given.
    """
    folder.mkdir()
    rng, truths = np.random.default_rng(seed), []

    def deliveries():
        for group in range(8):
            truths.append(deliver(folder, group, rng, replace(NETWORK, channel=channel)))
            yield group

    ran = watch(folder, "--csv", steps=deliveries())
    assert (ran.exit_code, "falling behind" in ran.stderr) == (0, False), ran.output
    rows_of = defaultdict(list)
    for row in csv.DictReader(ran.stdout.splitlines()):
        truth = truths[(60 * int(row["time"][14:16]) + int(row["time"][17:19])) // EVERY_S]
        at = float(row["latitude"]), float(row["longitude"])
        rows_of[min(truth, key=lambda name: distance_m(*at, *truth[name]))].append(row)
    names = [{row["source"] for row in rows} for rows in rows_of.values()]
    assert (len(names), max(Counter(name for own in names for name in own).values())) == (6, 1), "none is shared"
    return rows_of, list(map(len, names))


def test_transmitters_keep_their_names_as_they_appear_disappear_and_move(watch, tmp_path):
    """Each transmitter gets exactly one name and one track, with the times of its first and last detection."""
    rows_of, counts = monitored(watch, tmp_path / "iq", "direct", 0)
    assert counts == [1] * 6
    last = rows_of["comes"][-1]
    assert (last["first_heard"][11:19], last["last_heard"][11:21]) == ("12:02:00", "12:03:30.4")
    assert float(rows_of["car"][-1]["speed_m_s"]) == pytest.approx(30, abs=12)


@pytest.mark.slow
def test_90_percent_of_transmitters_keep_their_names_under_fading_and_multipath(watch, tmp_path):
    """At least 90 % of transmitters keep their assigned names under fading and multipath.

    A few extra names are tolerated, because the edge of a fading signal can look like a separate transmitter.
    """
    runs = [(channel, seed) for channel in ("fading", "echoes") for seed in (1, 2, 3)]
    counts = [n_names for run in runs for n_names in monitored(watch, tmp_path / str(run), *run)[1]]
    assert counts.count(1) >= 0.9 * len(counts)


def test_restart_skips_processed_recordings_and_does_not_reuse_names(watch, tmp_path):
    """A restarted monitor skips every processed recording, including those in which it found no transmitter."""
    (folder := tmp_path / "iq").mkdir()
    rng, options = np.random.default_rng(0), (folder, "--json", "--journal", tmp_path / "journal")
    deliver(folder, 2, rng)
    first = [json.loads(line) for line in watch(*options).stdout.splitlines()]
    deliver(folder, 3, rng)
    second = [json.loads(line) for line in watch(*options).stdout.splitlines()]
    assert sorted(fix["transmitter"] for fix in first + second) == [f"t{n}" for n in range(1, 9)]
    assert {fix["capture_time"][11:19] for fix in second} == {"12:01:30"}
    deliver(folder, 4, rng)
    assert "no transmitter found" in watch(*options, "--min-snr=60").stderr
    assert watch(*options).stdout == ""


def test_invalid_option_is_rejected_before_any_file_arrives(watch, tmp_path):
    """An option that would make every recording fail is rejected at start-up."""
    ran = watch(tmp_path, "--session=s")
    assert (ran.exit_code, "a session id labels a single transmitter" in ran.stderr) == (2, True)


def test_dcf77_recording_yields_one_transmitter_and_an_html_report(watch, tmp_path):
    """The monitor locates DCF77 using the receiver table that it finds in the watched folder."""
    folder = Path(shutil.copytree(real_data("iq/kiwi-dcf77-2020-wav"), tmp_path / "iq"))
    places = "HB9ODP,46.4994,8.7988\nJO51xl,51.4660,11.9772\npa0rdt,51.5005,3.6007\n"
    (folder / "receivers.csv").write_text(f"name,latitude,longitude\n{places}")
    ran = watch(folder, "--json", "--map", tmp_path / "band.html")
    (found,) = map(json.loads, ran.stdout.splitlines())
    assert distance_m(50.0152, 9.0112, *found["position"].values()) < 4000
    assert "<h1>Fix at 77." in (tmp_path / "band.html").read_text()


@cache
def example():
    """Return a located transmitter that is active for 0.35 s."""
    return locate_all(busy().capture)[1]


def heard(east_m, channel=0, start_s=0.0):
    """Return the example transmitter shifted in position, channel and time."""
    original = example()
    latitude, longitude = map(float, enu_to_wgs84(original.position.latitude, original.position.longitude, east_m, 0.0))
    return original.model_copy(
        update={
            "position": Coordinates(latitude=latitude, longitude=longitude),
            "band_hz": tuple(edge + 25e3 * channel for edge in original.band_hz),
            "emissions": [part.model_copy(update={"start_s": part.start_s + start_s}) for part in original.emissions],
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
def test_transmitters_are_recognised_by_band_position_and_motion(recordings, names):
    """A transmitter keeps its name if its band matches and its movement is plausible.

    `recordings` maps each recording's start time to its transmitters, given as (metres east, channel, start time).
    """
    known = roster.Roster(f"t{n}" for n in count(1))
    found = [known.recognised([heard(*station) for station in sent], start_s) for start_s, sent in recordings.items()]
    assert " ".join(fix.transmitter for fixes in found for fix in fixes) == names


def test_monitor_state_stays_bounded_as_new_transmitters_appear(monkeypatch, tmp_path):
    """The known names, the HTML report and the journal stop growing, and a persistent transmitter keeps its name."""
    for module, name in ((roster, "_MOST_KNOWN"), (document, "_LISTED"), (maps, "_KEPT")):
        monkeypatch.setattr(module, name, 4)
    known, page = roster.Roster(f"t{n}" for n in count(1)), document.Page(is_monitor=True)
    journal, sizes, point = Journal(None, remembered=4), [], Track().update(example())
    for group in range(400):
        found = known.recognised([heard(0), heard(0, group + 1)], 30.0 * group)
        page.add([Found(fix.transmitter, fix, fix.transmitter, track=point) for fix in found])
        journal.add(f"group-{group}", 0)
        if group in {199, 399}:
            sizes.append(len(page.fragment()))
    assert (len(known), found[0].transmitter, found[0].recordings) == (4, "t1", 400)
    assert sizes[1] == pytest.approx(sizes[0], rel=0.01)
    assert "<h1>4 transmitters from " in page.fragment()
    assert [journal.holds(f"group-{n}", 0) for n in (395, 396)] == [False, True]


def test_watched_folder_forgets_deleted_files(tmp_path):
    """The watcher's state stays bounded when old recordings are deleted as new ones arrive."""
    folder = WatchedFolder(tmp_path, ReadOptions(), settled_s=0)
    for number in range(300):
        files = [tmp_path / f"{number}.wav", tmp_path / f"{number}.log"]
        for file in files:
            file.touch()
        folder.look()
        for file in files:
            file.unlink()
    assert max(len(value) for value in vars(folder).values() if isinstance(value, dict | set)) <= 100


def test_processing_lag_is_logged_when_it_starts_doubles_and_ends(tmp_path, monkeypatch, caplog):
    """The monitor warns when it falls behind, warns again when the delay doubles, and reports catching up."""
    (file := tmp_path / "a.wav").touch()
    clock = SimpleNamespace(time=lambda: 0.0)
    monkeypatch.setattr(pace, "time", clock)
    watched = pace.Pace(10.0)
    with caplog.at_level(logging.INFO, "heimdall"):
        for waited_s in (5, 70, 80, 100, 170, 60, 5, 5):
            clock.time = lambda: file.stat().st_ctime + waited_s  # noqa: B023
            watched.begin([file], 30.0)
    assert [message.split(" to be processed")[0] for message in caplog.messages] == [
        "warning: falling behind: a.wav has waited 80 s",
        "warning: falling behind: a.wav has waited 170 s",
        "caught up with the receivers",
    ]


@pytest.mark.parametrize("turns", ["ababab", "aabbaabbab", "abcabcabc", "abcbacbabc"])
@pytest.mark.parametrize("apart_m", [600, 1400])
def test_alternating_stationary_transmitters_get_separate_names(turns, apart_m):
    """Two nearby stationary transmitters that take turns eventually get separate names.

    At first they look like one moving vehicle.
    """
    known, names = roster.Roster(f"t{n}" for n in count(1)), []
    for minute, station in enumerate(3 * turns):
        (found,) = known.recognised([heard(apart_m * "abc".index(station))], 60.0 * minute)
        names.append((station, found.transmitter))
    settled = set(names[len(turns) :])
    assert len(settled) == len({name for _, name in settled}) == len(set(turns))


def test_a_car_that_drives_there_and_back_keeps_its_name():
    """A vehicle keeps its name even if it is detected at exactly the same positions on the way back."""
    known = roster.Roster(f"t{n}" for n in count(1))
    found = [known.recognised([heard(1000 * (4 - abs(minute - 4)))], 60.0 * minute) for minute in range(11)]
    assert {car.transmitter for (car,) in found} == {"t1"}


@pytest.mark.slow
def test_alternating_stationary_transmitters_are_not_given_a_speed(watch, tmp_path, monkeypatch):
    """Two stationary transmitters that take turns are not reported as moving.

    They share a track at first, and the track is restarted once they are told apart.
    """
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


def test_late_recording_does_not_replace_a_newer_fix_in_the_report():
    """A late recording adds new transmitters to the HTML report but does not overwrite newer fixes."""
    page = document.Page(is_monitor=True)
    for second, names in ((90, ["car"]), (30, ["car", "van"])):
        dated = {"capture_time": later(NOON, second)}
        fixes = {name: heard(second).model_copy(update=dated | {"job_id": f"{name}-{second}"}) for name in names}
        page.add([Found(name, fix, name) for name, fix in fixes.items()])
    assert [job in page.fragment() for job in ("car-90", "car-30", "van-30")] == [True, False, True]

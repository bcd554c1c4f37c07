"""Input as people give it is accepted, and their mistakes are named."""

import logging
from datetime import UTC, datetime, timedelta, timezone

import numpy as np
import pytest

from heimdall import Capture, CaptureError, ReadOptions, Window, load, load_together
from heimdall.files.load import load_scenes
from heimdall.files.notes import Routine, log_notes
from tests.unit.files.test_scenes import LISTED, NAMES, RATE, STATIONS, ids, kiwi, scene, sigmf

SECOND = 10**9


def placed(folder, starts_s, count=2400):
    """A recording of each start, with its receiver's position."""
    return [
        sigmf(folder, one.id, start_s * SECOND + 123, count, place=one.geolocation)
        for one, start_s in zip(STATIONS, starts_s, strict=False)
    ]


@pytest.mark.parametrize("options", [ReadOptions(), LISTED])
def test_a_file_given_twice_is_named(tmp_path, options):
    """It does not pass for two receivers; beside three others it does no harm."""
    first, second, third = placed(tmp_path, [0, 0, 0])
    with pytest.raises(CaptureError, match=r"Torino\.sigmf-meta: the same file is given twice"):
        scene([first, first, second], options)
    assert ids(scene([first, first, second, third], options)) == list(NAMES[:3])


def test_a_link_is_not_another_receiver(tmp_path):
    """Both names are given."""
    files = [kiwi(tmp_path, name) for name in NAMES[:3]]
    files[1].unlink()
    files[1].hardlink_to(files[0])
    with pytest.raises(CaptureError, match=r"Torino_iq\.wav and .*Genova_iq\.wav are the same file"):
        scene(files)


@pytest.mark.parametrize("options", [ReadOptions(), LISTED])
@pytest.mark.parametrize(
    ("late_s", "cause"),
    [(3600, "1 h apart: is one in local time"), (-19_800, "5.5 h apart"), (18, "GPS time"), (300, "T12:05:00")],
)
def test_a_file_on_another_time_scale_is_named(tmp_path, options, late_s, cause):
    """Of three receivers none can be spared."""
    with pytest.raises(CaptureError, match=f"do not overlap in time: .*{cause}"):
        scene(placed(tmp_path, [0, late_s, 0]), options)


def test_another_time_scale_is_named_where_the_fix_goes_on(tmp_path):
    """A fourth receiver is left out, and recordings longer than the leap seconds get a note."""
    (left_out,) = scene(placed(tmp_path, [0, 0, 7200, 0])).ignored
    assert "2 h apart: is one in local time" in left_out.reason
    notes = scene(placed(tmp_path, [0, 18, 0], count=round(20 * RATE))).notes
    assert any("Torino and Genova begin 18 s apart: is one in GPS time" in note for note in notes)


@pytest.mark.parametrize("edges", [(76.5, 78.5), (0.0765, 0.0785), (76.5, 78_500.0)])
def test_a_band_without_its_unit_is_refused(tmp_path, edges):
    """The message has the right spelling."""
    with pytest.raises(CaptureError, match=r"--band has no unit: write (76\.5k:78\.5k|0\.0765M:0\.0785M)"):
        load(sigmf(tmp_path, "a"), ReadOptions(band_hz=edges))


def test_a_band_of_a_few_hertz_is_doubted(tmp_path):
    """Offsets without a sign remain valid."""
    assert "only 4 Hz wide" in load(sigmf(tmp_path, "a"), ReadOptions(band_hz=(-2, 2))).notes[-1]
    loaded = load(sigmf(tmp_path, "a"), ReadOptions(band_hz=(300, 3000)))
    assert (loaded.capture.transmitter.band_hz, loaded.notes) == ((300, 3000), ())


def test_patterns_are_expanded(tmp_path):
    """A name that exists is never a pattern."""
    for name in NAMES[:3]:
        kiwi(tmp_path, name)
    assert sorted(ids(scene([tmp_path / "*.wav"]))) == sorted(NAMES[:3])
    assert load_together(str(tmp_path / "*.wav"), LISTED).capture.num_channels == 3
    assert load(sigmf(tmp_path, "take[1]")).name == "take[1]"
    with pytest.raises(CaptureError, match=r"\*\.cu8: no such file"):
        scene([tmp_path / "*.cu8"])
    with pytest.raises(CaptureError, match="matches 3 files"):
        load(tmp_path / "*.wav")


@pytest.mark.parametrize(
    "time",
    [
        datetime(2026, 1, 1, 12, 0, 0, 250, UTC),
        datetime(2026, 1, 1, 13, 0, 0, 250, timezone(timedelta(hours=1))),
        np.datetime64("2026-01-01T12:00:00.000250"),
    ],
)
def test_lists_paths_and_datetimes_are_accepted(tmp_path, time):
    """By a capture, and by the options for reading one."""
    table = tmp_path / "receivers.csv"
    table.write_text("name,latitude,longitude\na,45,7\nb,46,8\n")
    rows = [np.full(10, 0.5j), np.full(10, 0.25j)]
    np.save(tmp_path / "both.npy", rows)
    made = Capture(samples=rows, sample_rate=RATE, receivers=table, capture_time=time)
    read = load(tmp_path / "both.npy", ReadOptions(RATE, receivers=str(table), capture_time=time)).capture
    assert made.metadata() == read.metadata()
    assert made.body() == read.body()
    assert made.metadata()["captures"][0]["core:datetime"] == "2026-01-01T12:00:00.000250000Z"


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"samples": [np.ones(5, "c8"), np.ones(6, "c8")]}, "the arrays have 5, 6 samples"),
        ({"samples": "a.wav"}, "heimdall.load reads a file"),
        ({"receivers": [(45, 7)]}, "a list of heimdall.receiver"),
        ({"capture_time": 1.7e9}, "give a datetime"),
    ],
)
def test_other_types_are_refused_by_name(given, message):
    """No AttributeError comes later."""
    with pytest.raises(CaptureError, match=message):
        Capture(**{"samples": np.ones(5, "c8"), "sample_rate": RATE} | given)


def test_load_warns_when_it_reduces_a_recording(tmp_path, caplog):
    """A part that the caller chose is no reason for that, and states its start."""
    file = sigmf(tmp_path, "long", count=1_200_000)
    assert load(file, ReadOptions(window=Window(0.5, 1.0))).start_s == 0.5
    assert not caplog.records
    load(file)
    (record,) = caplog.records
    assert record.levelno == logging.WARNING
    assert "to fit 4 MiB" in record.getMessage()


def test_assumptions_are_logged_above_routine_notes(tmp_path, caplog):
    """Matching files by name is routine; matching them by order is a guess."""
    (named,) = load_scenes([kiwi(tmp_path, name) for name in NAMES], LISTED, None)
    assert named.notes
    assert all(isinstance(note, Routine) for note in named.notes)
    (unnamed,) = load_scenes([kiwi(tmp_path, name) for name in "wxyz"], LISTED, None)
    with caplog.at_level(logging.INFO):
        log_notes(logging.getLogger("heimdall"), unnamed.notes)
    (shown,) = caplog.messages
    assert "the order decides" in shown

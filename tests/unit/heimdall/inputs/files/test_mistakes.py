"""Tests that convenient forms of input are accepted and that common user mistakes get clear errors."""

import logging
from datetime import UTC, datetime, timedelta, timezone

import numpy as np
import pytest

from heimdall import Capture, CaptureError, ReadOptions, Window, load, load_together
from heimdall.inputs.files.load import load_scenes
from heimdall.inputs.files.notes import Routine, log_notes
from tests.unit.heimdall.inputs.files.test_scenes import LISTED, NAMES, RATE, STATIONS, ids, kiwi, scene, sigmf

SECOND = 10**9


def placed(folder, starts_s, count=2400):
    """Write one recording per start time, each with a different receiver's position in its metadata."""
    return [
        sigmf(folder, rx.id, start_s * SECOND + 123, count, place=rx.geolocation)
        for rx, start_s in zip(STATIONS, starts_s, strict=False)
    ]


@pytest.mark.parametrize("options", [ReadOptions(), LISTED])
def test_file_given_twice_does_not_count_as_two_receivers(tmp_path, options):
    """A file that is given twice counts as one receiver.

    The duplicate causes an error only if fewer than three distinct files remain.
    """
    first, second, third = placed(tmp_path, [0, 0, 0])
    with pytest.raises(CaptureError, match=r"Torino\.sigmf-meta: the same file is given twice"):
        scene([first, first, second], options)
    assert ids(scene([first, first, second, third], options)) == list(NAMES[:3])


def test_hard_link_does_not_count_as_another_receiver(tmp_path):
    """The error for two links to the same file gives both names."""
    files = [kiwi(tmp_path, name) for name in NAMES[:3]]
    files[1].unlink()
    files[1].hardlink_to(files[0])
    with pytest.raises(CaptureError, match=r"Torino_iq\.wav and .*Genova_iq\.wav are the same file"):
        scene(files)


@pytest.mark.parametrize("options", [ReadOptions(), LISTED])
@pytest.mark.parametrize(
    ("late_s", "cause"),
    [
        (3600, "1 h apart: check whether one of them uses local time"),
        (-19_800, "5.5 h apart"),
        (18, "GPS time"),
        (300, "T12:05:00"),
    ],
)
def test_file_in_local_or_gps_time_is_rejected_with_the_likely_cause(tmp_path, options, late_s, cause):
    """A file timestamped in local or GPS time is rejected with an error that suggests this cause.

    The file does not overlap the other two in time, and all three are needed for a fix.
    """
    with pytest.raises(CaptureError, match=f"do not overlap in time: .*{cause}"):
        scene(placed(tmp_path, [0, late_s, 0]), options)


def test_receiver_that_does_not_use_utc_is_reported_even_if_a_fix_is_possible(tmp_path):
    """A receiver that does not use UTC is reported even if a fix is still possible.

    A fourth receiver that uses local time is excluded. If long recordings start 18 s apart, a note suggests GPS time as
    the cause.
    """
    (left_out,) = scene(placed(tmp_path, [0, 0, 7200, 0])).ignored
    assert "2 h apart: check whether one of them uses local time" in left_out.reason
    notes = scene(placed(tmp_path, [0, 18, 0], count=round(20 * RATE))).notes
    assert any("Torino and Genova begin 18 s apart: check whether one of them uses GPS time" in note for note in notes)


@pytest.mark.parametrize("edges", [(76.5, 78.5), (0.0765, 0.0785), (76.5, 78_500.0)])
def test_band_without_a_unit_prefix_is_rejected(tmp_path, edges):
    """The error shows the band with the k or M prefix that was probably meant."""
    with pytest.raises(CaptureError, match=r"would be read as hertz: write \(76500, 78500\)"):
        load(sigmf(tmp_path, "a"), ReadOptions(band_hz=edges))


def test_band_only_a_few_hertz_wide_gives_a_note(tmp_path):
    """A 4 Hz band gives a note, while a plausible band of positive offsets is accepted silently."""
    assert "only 4 Hz wide" in load(sigmf(tmp_path, "a"), ReadOptions(band_hz=(-2, 2))).notes[-1]
    loaded = load(sigmf(tmp_path, "a"), ReadOptions(band_hz=(300, 3000)))
    assert (loaded.capture.transmitter.band_hz, loaded.notes) == ((300, 3000), ())


def test_glob_patterns_are_expanded(tmp_path):
    """Glob patterns are expanded, but the name of an existing file is always taken literally."""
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
    """`Capture` and `ReadOptions` both accept a path for `receivers` and a datetime for `capture_time`."""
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
        ({"samples": [np.ones(5, "c8"), np.ones(6, "c8")]}, "differ in length .5, 6 samples"),
        ({"samples": "a.wav"}, "to read a file, use heimdall.load"),
        ({"receivers": [(45, 7)]}, "a list of heimdall.receiver"),
        ({"capture_time": 1.7e9}, "must be a datetime"),
    ],
)
def test_capture_arguments_of_the_wrong_type_are_rejected(given, message):
    """An argument of the wrong type raises a helpful `CaptureError` at once, not an `AttributeError` later."""
    with pytest.raises(CaptureError, match=message):
        Capture(**{"samples": np.ones(5, "c8"), "sample_rate": RATE} | given)


def test_load_function_warns_when_it_shrinks_a_recording_to_the_job_size_limit(tmp_path, caplog):
    """`load` warns if it shrinks a recording to fit a job, but not if the caller selected a window."""
    file = sigmf(tmp_path, "long", count=1_200_000)
    assert load(file, ReadOptions(window=Window(0.5, 1.0))).start_s == 0.5
    assert not caplog.records
    load(file)
    (record,) = caplog.records
    assert record.levelno == logging.WARNING
    assert "to fit into 4 MiB" in record.getMessage()


def test_assumptions_are_logged_at_a_higher_level_than_routine_notes(tmp_path, caplog):
    """Matching files to receivers by order is a guess and shows at INFO level, unlike matching them by name."""
    (named,) = load_scenes([kiwi(tmp_path, name) for name in NAMES], LISTED, None)
    assert named.notes
    assert all(isinstance(note, Routine) for note in named.classified_notes)
    (unnamed,) = load_scenes([kiwi(tmp_path, name) for name in "wxyz"], LISTED, None)
    with caplog.at_level(logging.INFO):
        log_notes(logging.getLogger("heimdall"), unnamed.classified_notes)
    (shown,) = caplog.messages
    assert "in order" in shown

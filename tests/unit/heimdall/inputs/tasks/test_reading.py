"""Tests of reading task folders from a disk."""

import shutil
import tracemalloc
from pathlib import Path

import numpy as np
import pytest

import heimdall
from heimdall import CaptureError, InputReport, ReadOptions, Window
from heimdall.errors.message import for_command
from tests.support.models import SAMPLE_RATE, expected_position, write_model
from tests.support.task_folders import SAMPLES, samples_of, write_sessions, write_task

NAMED = "name,latitude,longitude\nnorth,45.2,7.6\neast,45.0,7.9\nsouth,44.8,7.6\nwest,45.0,7.3\n"


@pytest.fixture
def sessions(tmp_path, monkeypatch):
    """Write the tasks `a` and `b`, with the seeds 0 and 1, and work beside them."""
    monkeypatch.chdir(tmp_path)
    return write_sessions(Path(), ["a", "b"])


def read(source="sessions", report=None, **changes):
    """Return all tasks of a source."""
    options = ReadOptions(**{"sample_rate": SAMPLE_RATE, "receivers": "sites.csv"} | changes)
    return list(heimdall.read_tasks(source, options, report=report))


def ids(task):
    """Return the receivers of a task's channels."""
    return [receiver.id for receiver in task.job.receivers]


def test_each_folder_is_one_capture_without_a_start_time(sessions):
    """Deeper folders are found too. Hidden ones are not, and a folder without samples is counted."""
    write_task(sessions / "monday/a", 2)
    write_task(sessions / ".trash/a", 3)
    (sessions / "failed").mkdir()
    (sessions / "monday/up").symlink_to("..")
    report = InputReport()
    tasks = read(report=report)
    assert [task.name for task in tasks] == ["a", "b", "monday/a"]
    for seed, task in enumerate(tasks):
        assert (ids(task), task.job.capture_time) == (["1", "2", "3", "4"], None)
        np.testing.assert_array_equal(task.job.array(), samples_of(seed))
    assert report.summary() == ["folders without .npy or raw IQ files left out: 1; the first was sessions/failed"]
    assert [task.name for task in read("sessions/b/")] == ["b"]


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (Path.unlink, "has no file of the receiver 2"),
        (lambda file: file.write_bytes(b""), "has no samples"),
        (lambda file: file.write_bytes(file.read_bytes()[:-8]), "but its header says"),
        (lambda file: np.save(file, np.load(file)[:600]), "has only 600 samples"),
        (lambda file: file.write_bytes(bytes(128) + file.read_bytes()[128:]), "lacks the header"),
    ],
)
def test_unusable_file_costs_only_its_receiver(sessions, damage, reason):
    """The fix is that of the other three, and says why."""
    damage(sessions / "a/websdr_2.npy")
    fix = heimdall.Locator(write_model(Path("net.onnx"))).locate(read()[0])
    (ignored,) = fix.receivers_ignored
    assert (ignored.id, reason in ignored.reason) == ("2", True)
    others = samples_of(0)[[0, 2, 3]].T.tobytes()
    assert fix.position.latitude == pytest.approx(expected_position(others, 3)[0], abs=1e-5)


def test_short_files_stay_if_too_few_would_remain(sessions):
    """All files are then cut, and the fix has a warning. Their types may differ."""
    for number, row in ((1, samples_of(0)[0].astype(np.complex128)), (2, samples_of(0)[1])):
        np.save(sessions / f"a/websdr_{number}.npy", row[:600])
    task = read()[0]
    np.testing.assert_array_equal(task.job.array(), samples_of(0)[:, :600])
    fix = heimdall.Locator(write_model(Path("net.onnx"))).locate(task)
    assert "files_cut" in [warning.code for warning in fix.warnings]


@pytest.mark.parametrize(
    ("damage", "words"),
    [
        (lambda task: [file.write_bytes(b"") for file in task.glob("*.npy")], "has no samples"),
        (lambda task: shutil.copy(task / "websdr_1.npy", task / "websdr_1 (copy).npy"), "both belong to 1"),
        (lambda task: (task / "websdr_4.npy").rename(task / "websdr_0.npy"), "check how its files are numbered"),
        (lambda task: (task / "websdr_4.npy").rename(task / "websdr_4_old.npy"), "4_old.npy matches no receiver"),
        (lambda task: (task / "websdr_4.npy").rename(task / "noise_4.npy"), "noise_4.npy matches no receiver"),
        (
            lambda task: [
                (task / f"websdr_{n}.npy").rename(task / f"websdr_{n}_20260301T10150{n}Z.npy") for n in (1, 2)
            ],
            "must share their start time",
        ),
    ],
)
def test_faulty_task_holds_its_error_and_stops_no_other(sessions, damage, words):
    """The message names the cause."""
    damage(sessions / "a")
    faulty, sound = read()
    assert words in str(faulty.job)
    assert sound.job.length == SAMPLES


def test_receiver_whose_name_always_adds_a_word_keeps_its_files(sessions):
    """No task has a plainer name for it, so this is no stray."""
    for task in sessions.iterdir():
        (task / "websdr_4.npy").rename(task / "websdr_4_roof.npy")
    assert [task.job.num_channels for task in read()] == [4, 4]


@pytest.mark.parametrize("name", ["noise_cal_4", "backup_4", "websdr_4_old"])
def test_stray_file_stands_for_no_receiver_in_a_single_task(sessions, name):
    """No other task shows whether that is the receiver's own name, so the user must say so."""
    shutil.rmtree(sessions / "b")
    (sessions / "a/websdr_4.npy").rename(sessions / f"a/{name}.npy")
    with pytest.raises(CaptureError, match=f"files {name} match no receiver.*as its `id` or `name`"):
        read()


def test_files_that_count_from_zero_are_not_matched_with_a_table_that_counts_from_one(sessions):
    """Three of the four would match by name, each with its neighbour's position."""
    for task in sessions.iterdir():
        (task / "websdr_4.npy").rename(task / "websdr_0.npy")
    (sessions / "a/websdr_0.npy").unlink()
    with pytest.raises(CaptureError, match="websdr_0 match no receiver, and the receivers 4 have no file"):
        read()


def test_receiver_of_another_make_keeps_its_files(sessions):
    """They have another name in every task."""
    for task in sessions.iterdir():
        (task / "websdr_4.npy").rename(task / "kiwi_4.npy")
    assert list(map(ids, read())) == [["1", "2", "3", "4"]] * 2


def test_other_arrays_are_left_out_if_every_receiver_has_files(sessions):
    """They are counted."""
    np.save(sessions / "a/spectrum.npy", np.zeros(8))
    report = InputReport()
    assert ids(read(report=report)[0]) == ["1", "2", "3", "4"]
    assert report.left_out["files that match no receiver"].example == "sessions/a/spectrum.npy"


def test_order_must_be_stated_and_survives_a_missing_file(sessions):
    """A gap does not shift the later receivers, and 10 comes after 3."""
    Path("sites.csv").write_text(NAMED)
    for task in sessions.iterdir():
        (task / "websdr_4.npy").rename(task / "websdr_10.npy")
    (sessions / "a/websdr_1.npy").unlink()
    with pytest.raises(CaptureError, match="in_order"):
        read()
    first = read(in_order=True)[0]
    assert ids(first) == ["east", "south", "west"]
    np.testing.assert_array_equal(first.job.array(), samples_of(0)[1:])
    np.save(sessions / "b/spectrum.npy", np.zeros(8))
    with pytest.raises(CaptureError, match="4 receivers, but the tasks have 5 names of files: spectrum"):
        read(in_order=True)


def write_numbered(*stems):
    """Write the task `lone` with these files, and a table whose names match none of them."""
    Path("sites.csv").write_text(NAMED)
    Path("lone").mkdir()
    for stem, row in zip(stems, samples_of(0), strict=False):
        np.save(f"lone/{stem}.npy", row)


@pytest.mark.parametrize(
    ("numbers", "missing"),
    [((1, 2, 4), "south"), ((0, 1, 2), "west"), ((2, 3, 4), "north"), ((0, 2, 3), "east"), ((8, 10, 11), "east")],
)
def test_numbers_tell_whose_file_a_single_task_lacks(sessions, numbers, missing):
    """The order must still be stated. The other receivers keep their own samples."""
    write_numbered(*(f"sdr2_{number}" for number in numbers))
    with pytest.raises(CaptureError, match="in_order"):
        read("lone")
    (task,) = read("lone", in_order=True)
    assert ids(task) == [name for name in ("north", "east", "south", "west") if name != missing]
    assert [(each.id, each.reason) for each in task.ignored] == [
        (missing, f"lone has no file of the receiver {missing}")
    ]
    np.testing.assert_array_equal(task.job.array(), samples_of(0)[:3])


@pytest.mark.parametrize(
    "stems",
    [
        ("sdr_1", "sdr_2", "sdr_3"),
        ("sdr_0", "sdr_2", "sdr_4"),
        ("sdr_7", "sdr_8", "sdr_9"),
        ("sdr_1", "sdr_01", "sdr_4"),
        ("a_1", "b_2", "c_4"),
        ("sdr_1", "sdr_4", "spectrum"),
        ("x", "y", "z"),
    ],
)
def test_missing_file_is_not_guessed_if_the_names_do_not_tell(sessions, stems):
    """A wrong guess would give samples to the wrong receivers."""
    write_numbered(*stems)
    with pytest.raises(CaptureError, match="Their numbers do not tell whose file is missing"):
        read("lone", in_order=True)


def test_raw_files_and_the_options_for_reading_apply(sessions):
    """Integers are scaled by their bits, and the window is cut from all channels."""
    (sessions / "c").mkdir()
    for number in range(1, 5):
        np.full(2 * SAMPLES, 256 * number, "<i2").tofile(sessions / f"c/rx{number}.cs16")
    (task,) = read("sessions/c", bits=12, window=Window(samples=100), center_frequency=145e6, time_sigma_ns=50)
    np.testing.assert_array_equal(task.job.array().real, np.tile([[0.125], [0.25], [0.375], [0.5]], 100))
    assert (task.job.center_frequency, task.job.receivers[0].time_sigma_ns) == (145e6, 50)


def test_all_missing_options_are_named_at_once(sessions):
    """A folder without tasks is refused too."""
    with pytest.raises(CaptureError) as caught:
        read(sample_rate=None, receivers=())
    assert for_command(caught.value).endswith("--receivers, and the sample rate, as in --rate 50k")
    (sessions / "none").mkdir()
    with pytest.raises(CaptureError, match="no folder with"):
        read("sessions/none")


def test_tasks_are_read_one_at_a_time(sessions):
    """The memory at its peak is far below that of all samples."""
    count = 100
    for number in range(count):
        (sessions / f"copy{number}").symlink_to("a")
    read("sessions/a")  # Imports and caches.
    options = ReadOptions(sample_rate=SAMPLE_RATE, receivers="sites.csv")
    tracemalloc.start()
    try:
        tasks = heimdall.read_tasks(sessions, options)
        assert sum(task.job.length == SAMPLES for task in tasks) == count + 2
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < count * samples_of(0).nbytes / 4

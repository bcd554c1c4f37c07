"""Tests for combining one file per receiver into a single multi-channel capture (a scene)."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from heimdall import CaptureError, ReadOptions, Window, load, load_together, locate, read_receivers, receiver
from heimdall.inputs.files.combine import is_one_scene, open_together
from heimdall.inputs.files.formats import check
from heimdall.wire.time import parse_datetime_ns
from tests.unit.heimdall.inputs.files.test_formats import kiwi
from tests.unit.heimdall.inputs.files.test_recordings_in_the_wild import write

STATIONS = tuple(receiver(name, latitude=45 + place, longitude=7) for place, name in enumerate(("A1", "B2", "C3")))


@pytest.fixture
def files(tmp_path: Path) -> list[Path]:
    """Write three KiwiSDR recordings and return them in a different order from `STATIONS`."""
    return [
        kiwi(tmp_path).rename(tmp_path / f"20240101T115950Z_145500000_{name}_iq.wav") for name in ("C3", "A1", "B2")
    ]


def test_files_are_matched_to_receivers_by_name(files: list[Path]) -> None:
    """Files are matched to receivers by name, and a note reports the matches.

    The files form one job, which has a clock sigma for each receiver.
    """
    options = ReadOptions(receivers=STATIONS)
    assert is_one_scene(files, options)
    loaded = load_together(files, options)
    assert [rx.id for rx in loaded.capture.receivers] == ["C3", "A1", "B2"]
    assert all(50 < (rx.time_sigma_ns or 0) < 100 for rx in loaded.capture.receivers)
    assert loaded.capture.array().shape[0] == 3
    assert any("A1_iq.wav is A1" in note for note in loaded.notes)
    loaded.capture.metadata()
    (source,) = open_together(files, options)
    check(source)


def test_files_without_receiver_ids_are_matched_by_order(files: list[Path], tmp_path: Path) -> None:
    """Files are matched by order if no name contains a receiver id, and rejected if only some names do."""
    plain = [file.rename(tmp_path / f"20240101T115950Z_145500000_{n}_iq.wav") for n, file in enumerate(files)]
    loaded = load_together(plain, ReadOptions(receivers=STATIONS))
    assert [rx.id for rx in loaded.capture.receivers] == ["A1", "B2", "C3"]
    mixed = [plain[0].rename(tmp_path / "20240101T115950Z_145500000_B2_iq.wav"), *plain[1:]]
    with pytest.raises(CaptureError, match="put one receiver's id"):
        load_together(mixed, ReadOptions(receivers=STATIONS))


def test_receiver_id_may_be_a_prefix_of_another_id(tmp_path: Path) -> None:
    """A file named R10 is not matched to receiver R1."""
    names = [tmp_path / f"{name}.npy" for name in ("R10", "R1")]
    for name in names:
        np.save(name, np.ones(16, np.complex64))
    rx = tuple(receiver(name, latitude=45, longitude=7) for name in ("R1", "R10"))
    options = ReadOptions(receivers=rx, sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    assert [rx.id for rx in load_together(names, options).capture.receivers] == ["R10", "R1"]


def test_rounding_times_to_nanoseconds_does_not_drop_a_sample(tmp_path: Path) -> None:
    """All 4096 samples are kept, although their duration at 48 kS/s is not a whole number of nanoseconds."""
    names = [tmp_path / f"{name}.npy" for name in "ab"]
    for name in names:
        np.save(name, np.ones(4096, np.complex64))
    options = ReadOptions(receivers=STATIONS[:2], sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    assert load_together(names, options).capture.array().shape == (2, 4096)


def test_files_are_not_combined_unless_there_is_one_per_receiver(files: list[Path], tmp_path: Path) -> None:
    """A single file, files from a single receiver, and multi-channel files each become separate jobs."""
    np.save(tmp_path / "pair.npy", np.ones((2, 8), np.complex64))
    pairs = [tmp_path / "pair.npy"] * 2
    assert not is_one_scene(files[:1], ReadOptions(receivers=STATIONS))
    assert not is_one_scene(files, ReadOptions(receivers=STATIONS[:1]))
    assert not is_one_scene(pairs, ReadOptions(receivers=STATIONS[:2], sample_rate=1e3))


def test_files_with_batch_sample_ranges_are_not_combined(tmp_path: Path) -> None:
    """Each file that has a `heimdall:samples` field is a separate batch job."""
    listed = [{"sample_start": 0, "sample_count": 9}]
    paths = [write(tmp_path, name, heimdall__samples=listed) for name in ("A1", "B2")]
    assert not is_one_scene(paths, ReadOptions(receivers=STATIONS))


def raw(folder: Path, *names: str) -> list[Path]:
    """Write files of twelve samples without a header."""
    paths = [folder / f"{name}.cf32" for name in names]
    for path in paths:
        path.write_bytes(np.ones(12, np.complex64).tobytes())
    return paths


def test_multi_channel_raw_files_are_not_combined(tmp_path: Path) -> None:
    """With fewer raw files than receivers, each file is read as multi-channel unless it is named after a receiver."""
    options = ReadOptions(receivers=STATIONS, sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    assert not is_one_scene(raw(tmp_path, "1", "2"), options)
    assert is_one_scene(raw(tmp_path, "A1", "B2"), options)


def test_assumption_of_one_channel_per_raw_file_is_reported(tmp_path: Path) -> None:
    """If there are as many raw files as receivers, each file is assumed to hold one channel.

    A note reports this assumption, because the files could also be multi-channel recordings.
    """
    options = ReadOptions(receivers=STATIONS, sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    paths = raw(tmp_path, "1", "2", "3")
    assert is_one_scene(paths, options)
    assert any("3.cf32 is C3; each file is read as one channel" in note for note in load_together(paths, options).notes)
    assert not is_one_scene(paths, replace(options, channels=3))


def test_start_time_too_coarse_for_tdoa_gives_a_note(tmp_path: Path) -> None:
    """A note warns that start times taken from file names are too coarse for TDOA.

    A timing error of only 1 µs corresponds to 300 m.

    With three receivers, no later check could detect the error.
    """
    paths = raw(tmp_path, *(f"{rx.id}_20250601_120000Z_48kSps" for rx in STATIONS))
    expected = "the start time looks rounded to a millisecond; locating by time of arrival needs it to the microsecond"
    assert any(expected in note for note in load_together(paths, ReadOptions(receivers=STATIONS)).notes)
    exact = ReadOptions(receivers=STATIONS, capture_time="2025-06-01T12:00:00.000123456Z")
    assert not any(expected in note for note in load_together(paths, exact).notes)


def test_three_real_kiwisdr_files_are_combined_into_one_capture(recordings: Path) -> None:
    """Recordings with different sample rates and start times are aligned to a common start."""
    places = {"HB9ODP": (46.499351, 8.798828), "JO51xl": (51.466044, 11.977189), "pa0rdt": (51.5005, 3.60069)}
    rx = tuple(receiver(name, latitude=lat, longitude=lon) for name, (lat, lon) in places.items())
    files = sorted((recordings / "kiwi-dcf77-2020-wav").glob("*.wav"))
    loaded = load_together(files, ReadOptions(receivers=rx, window=Window(duration_s=1.0)))
    assert [rx.id for rx in loaded.capture.receivers] == list(places)
    assert all(50 < (rx.time_sigma_ns or 0) < 100 for rx in loaded.capture.receivers)
    assert loaded.capture.capture_time is not None
    assert parse_datetime_ns(loaded.capture.capture_time) == 1_597_301_540_769_799_651


def test_paths_may_be_given_as_strings(files: list[Path], tmp_path: Path) -> None:
    """`read_receivers` and `load_together` accept strings as well as `Path` objects."""
    (tmp_path / "rx.csv").write_text("id,lat,lon\nA1,45,7\nB2,46,7\nC3,47,7\n")
    options = ReadOptions(receivers=read_receivers(str(tmp_path / "rx.csv")))
    assert [rx.id for rx in load_together(map(str, files), options).capture.receivers] == ["C3", "A1", "B2"]


def test_files_without_positions_ask_for_a_receiver_table(tmp_path: Path) -> None:
    """The advice fits the cause: these are single-channel files, but nothing says where they were recorded."""
    paths = [tmp_path / f"{station.id}.cf32" for station in STATIONS]
    for path in paths:
        np.exp(1j * np.arange(4096)).astype(np.complex64).tofile(path)
    options = ReadOptions(sample_rate=48_000, capture_time="2025-06-01T12:00:00Z")
    with pytest.raises(CaptureError, match=r"without a receiver table, .* heimdall\.ReadOptions\(receivers="):
        load_together(paths, options)
    assert len(load_together(paths, replace(options, receivers=STATIONS)).capture.receivers) == 3


def test_options_of_another_type_are_refused_by_name(files: list[Path]) -> None:
    """A dictionary in place of `ReadOptions` gets an error that names the type to use."""
    for read in (partial(load, files[0]), partial(load_together, files), lambda given: locate(files, reading=given)):
        with pytest.raises(TypeError, match=r"must be a heimdall\.ReadOptions, not dict"):
            read({"receivers": "receivers.csv"})


def test_calling_the_wrong_load_function_suggests_the_right_one(files: list[Path]) -> None:
    """`load` rejects a list, and `load_together` rejects a single path or an empty list."""
    with pytest.raises(TypeError, match=r"use heimdall\.load_together\("):
        load(files)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match=r"use heimdall\.load\("):
        load_together(str(files[0]))
    with pytest.raises(CaptureError, match="no files"):
        load_together([])


@pytest.fixture
def bare(tmp_path: Path) -> list[Path]:
    """Write raw IQ files for three receivers, with no sample rate or start time."""
    paths = [tmp_path / f"{rx.id}.cf32" for rx in STATIONS]
    for path in paths:
        np.full(4096, 0.1, np.complex64).tofile(path)
    return paths


def test_missing_start_time_error_includes_an_example(bare: list[Path]) -> None:
    """The error shows how to pass the start time with `--time`, and that the other files lack it too."""
    expected = r"start time is unknown .*ReadOptions.capture_time, such as 2026-01-01T12:00:00Z.*3 of the 3 recordings"
    with pytest.raises(CaptureError, match=expected):
        load_together(bare, ReadOptions(sample_rate=1e6, receivers=STATIONS))


@pytest.mark.parametrize(("resample", "end"), [(None, " s"), (1e6, " s"), (5e5, "; resampled to 500000.000000 S/s")])
def test_resampling_is_reported_only_if_the_rate_changes(bare: list[Path], resample: float | None, end: str) -> None:
    """The note does not mention resampling if the files already have the requested rate."""
    options = ReadOptions(sample_rate=1e6, capture_time="2026-01-01T12:00:00Z", receivers=STATIONS, resample=resample)
    (note,) = (note for note in load_together(bare, options).notes if "streams overlap for" in note)
    assert note.endswith(end)

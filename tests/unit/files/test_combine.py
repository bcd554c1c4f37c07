"""A file per receiver: one scene where there is a receiver for each file."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from heimdall import CaptureError, ReadOptions, Window, load, load_together, read_receivers, receiver
from heimdall.files.combine import is_one_scene, open_together
from heimdall.files.sources import check
from heimdall.wire.time import parse_datetime_ns
from tests.unit.files.test_formats import kiwi
from tests.unit.files.test_recordings_in_the_wild import write

STATIONS = tuple(receiver(name, latitude=45 + place, longitude=7) for place, name in enumerate(("A1", "B2", "C3")))


@pytest.fixture
def files(tmp_path: Path) -> list[Path]:
    """Recordings of three KiwiSDRs, given in another order than the receivers."""
    return [
        kiwi(tmp_path).rename(tmp_path / f"20240101T115950Z_145500000_{name}_iq.wav") for name in ("C3", "A1", "B2")
    ]


def test_each_file_is_a_channel_of_the_receiver_in_its_name(files: list[Path]) -> None:
    """One job: aligned by the stamps, with how exact each clock is; that is said."""
    options = ReadOptions(receivers=STATIONS)
    assert is_one_scene(files, options)
    loaded = load_together(files, options)
    assert [one.id for one in loaded.capture.receivers] == ["C3", "A1", "B2"]
    assert all(50 < (one.time_sigma_ns or 0) < 100 for one in loaded.capture.receivers)
    assert loaded.capture.array().shape[0] == 3
    assert any("A1_iq.wav is A1" in note for note in loaded.notes)
    loaded.capture.metadata()
    (source,) = open_together(files, options)
    check(source)


def test_names_that_tell_nothing_go_by_their_order(files: list[Path], tmp_path: Path) -> None:
    """The first file is of the first receiver; some names that tell and some that do not are refused."""
    plain = [file.rename(tmp_path / f"20240101T115950Z_145500000_{n}_iq.wav") for n, file in enumerate(files)]
    loaded = load_together(plain, ReadOptions(receivers=STATIONS))
    assert [one.id for one in loaded.capture.receivers] == ["A1", "B2", "C3"]
    mixed = [plain[0].rename(tmp_path / "20240101T115950Z_145500000_B2_iq.wav"), *plain[1:]]
    with pytest.raises(CaptureError, match="each file's name must contain the id of one receiver"):
        load_together(mixed, ReadOptions(receivers=STATIONS))


def test_an_id_may_be_the_beginning_of_another(tmp_path: Path) -> None:
    """The tenth of several numbered receivers is not taken for the first."""
    names = [tmp_path / f"{name}.npy" for name in ("R10", "R1")]
    for name in names:
        np.save(name, np.ones(16, np.complex64))
    rx = tuple(receiver(name, latitude=45, longitude=7) for name in ("R1", "R10"))
    options = ReadOptions(receivers=rx, sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    assert [one.id for one in load_together(names, options).capture.receivers] == ["R10", "R1"]


def test_no_sample_is_lost_to_whole_nanoseconds(tmp_path: Path) -> None:
    """4096 samples at 48 kS/s end between two nanoseconds, and are 4096 samples together, too."""
    names = [tmp_path / f"{name}.npy" for name in "ab"]
    for name in names:
        np.save(name, np.ones(4096, np.complex64))
    options = ReadOptions(receivers=STATIONS[:2], sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    assert load_together(names, options).capture.array().shape == (2, 4096)


def test_what_is_no_scene(files: list[Path], tmp_path: Path) -> None:
    """One file, one receiver, or files of several channels are a job each."""
    np.save(tmp_path / "pair.npy", np.ones((2, 8), np.complex64))
    pairs = [tmp_path / "pair.npy"] * 2
    assert not is_one_scene(files[:1], ReadOptions(receivers=STATIONS))
    assert not is_one_scene(files, ReadOptions(receivers=STATIONS[:1]))
    assert not is_one_scene(pairs, ReadOptions(receivers=STATIONS[:2], sample_rate=1e3))


def test_files_that_list_samples_are_no_scene(tmp_path: Path) -> None:
    """Each of them is a batch job."""
    listed = [{"sample_start": 0, "sample_count": 9}]
    paths = [write(tmp_path, name, heimdall__samples=listed) for name in ("A1", "B2")]
    assert not is_one_scene(paths, ReadOptions(receivers=STATIONS))


def raw(folder: Path, *names: str) -> list[Path]:
    """Write files of twelve samples without a header."""
    paths = [folder / f"{name}.cf32" for name in names]
    for path in paths:
        path.write_bytes(np.ones(12, np.complex64).tobytes())
    return paths


def test_raw_files_of_all_receivers_are_no_scene(tmp_path: Path) -> None:
    """With fewer files than receivers, each has a channel per receiver, unless it is named after one."""
    options = ReadOptions(receivers=STATIONS, sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    assert not is_one_scene(raw(tmp_path, "1", "2"), options)
    assert is_one_scene(raw(tmp_path, "A1", "B2"), options)


def test_raw_files_of_one_channel_each_are_reported(tmp_path: Path) -> None:
    """With as many files as receivers, they could also have a channel per receiver."""
    options = ReadOptions(receivers=STATIONS, sample_rate=48e3, capture_time="2025-06-01T12:00:00Z")
    paths = raw(tmp_path, "1", "2", "3")
    assert is_one_scene(paths, options)
    assert any("3.cf32 is C3; each file is read as one channel" in note for note in load_together(paths, options).notes)
    assert not is_one_scene(paths, replace(options, channels=3))


def test_start_times_too_coarse_for_times_of_arrival_are_reported(tmp_path: Path) -> None:
    """Names give seconds, and one microsecond is 300 m; nobody else can notice with three receivers."""
    paths = raw(tmp_path, *(f"{one.id}_20250601_120000Z_48kSps" for one in STATIONS))
    expected = (
        "the start time is a whole millisecond; to locate by time of arrival, it must be right to the microsecond"
    )
    assert any(expected in note for note in load_together(paths, ReadOptions(receivers=STATIONS)).notes)
    exact = ReadOptions(receivers=STATIONS, capture_time="2025-06-01T12:00:00.000123456Z")
    assert not any(expected in note for note in load_together(paths, exact).notes)


def test_three_real_kiwis_are_one_scene(recordings: Path) -> None:
    """The receivers' own files, each at its own rate and start, brought to one instant."""
    places = {"HB9ODP": (46.499351, 8.798828), "JO51xl": (51.466044, 11.977189), "pa0rdt": (51.5005, 3.60069)}
    rx = tuple(receiver(name, latitude=lat, longitude=lon) for name, (lat, lon) in places.items())
    files = sorted((recordings / "kiwi-dcf77-2020-wav").glob("*.wav"))
    loaded = load_together(files, ReadOptions(receivers=rx, window=Window(duration_s=1.0)))
    assert [one.id for one in loaded.capture.receivers] == list(places)
    assert all(50 < (one.time_sigma_ns or 0) < 100 for one in loaded.capture.receivers)
    assert loaded.capture.capture_time is not None
    assert parse_datetime_ns(loaded.capture.capture_time) == 1_597_301_540_769_799_651


def test_paths_may_be_text(files: list[Path], tmp_path: Path) -> None:
    """The package's own `read_receivers` and `load_together` take strings."""
    (tmp_path / "rx.csv").write_text("id,lat,lon\nA1,45,7\nB2,46,7\nC3,47,7\n")
    options = ReadOptions(receivers=read_receivers(str(tmp_path / "rx.csv")))
    assert [one.id for one in load_together(map(str, files), options).capture.receivers] == ["C3", "A1", "B2"]


def test_the_wrong_loader_names_the_right_one(files: list[Path]) -> None:
    """A list is for `load_together`, one path for `load`, and an empty list for neither."""
    with pytest.raises(TypeError, match=r"use heimdall\.load_together\("):
        load(files)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match=r"use heimdall\.load\("):
        load_together(str(files[0]))
    with pytest.raises(CaptureError, match="no files"):
        load_together([])


@pytest.fixture
def bare(tmp_path: Path) -> list[Path]:
    """Raw IQ of three receivers, which states neither rate nor time."""
    paths = [tmp_path / f"{one.id}.cf32" for one in STATIONS]
    for path in paths:
        np.full(4096, 0.1, np.complex64).tofile(path)
    return paths


def test_an_unknown_start_time_comes_with_an_example(bare: list[Path]) -> None:
    """The error shows the option with a value."""
    with pytest.raises(CaptureError, match=r"start time is unknown .*--time 2026-01-01T12:00:00Z"):
        load_together(bare, ReadOptions(sample_rate=1e6, receivers=STATIONS))


@pytest.mark.parametrize(("resample", "end"), [(None, " s"), (1e6, " s"), (5e5, "; brought to 500000.000000 S/s")])
def test_a_rate_is_noted_only_if_it_changes(bare: list[Path], resample: float | None, end: str) -> None:
    """Files that already have the rate are not said to be brought to it."""
    options = ReadOptions(sample_rate=1e6, capture_time="2026-01-01T12:00:00Z", receivers=STATIONS, resample=resample)
    (note,) = (note for note in load_together(bare, options).notes if "streams share" in note)
    assert note.endswith(end)

"""Tests for reading raw IQ files, NumPy arrays and standard input."""

import gzip
import io
import math
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from heimdall import CaptureError, ReadOptions, Window, load, receiver
from heimdall.inputs.files.load import JOB_BYTES

RATE = ReadOptions(sample_rate=1e6)


@pytest.mark.parametrize(
    ("suffix", "datatype"),
    [
        ("cu8", "cu8"),
        ("cs8", "ci8"),
        ("complex16s", "ci8"),
        ("cs16", "ci16_le"),
        ("cf32", "cf32_le"),
        ("complex", "cf32_le"),
        ("CU8", "cu8"),
    ],
)
def test_datatype_is_inferred_from_the_suffix_and_reported(tmp_path: Path, suffix: str, datatype: str) -> None:
    """A well-known file suffix determines the datatype, and a note reports the choice."""
    path = tmp_path / f"iq.{suffix}"
    path.write_bytes(b"\x01" * 64)
    loaded = load(path, RATE)
    assert loaded.capture.datatype == datatype
    assert f"read as {datatype}" in loaded.notes[0]


def test_explicit_datatype_overrides_the_suffix_without_a_note(tmp_path: Path) -> None:
    """`--datatype` takes precedence over the file suffix and produces no note."""
    (tmp_path / "iq.cu8").write_bytes(b"\x41" * 64)
    loaded = load(tmp_path / "iq.cu8", ReadOptions(sample_rate=1e6, datatype="ci16_le"))
    assert (loaded.capture.datatype, loaded.notes) == ("ci16_le", ())


def test_channel_count_defaults_to_the_number_of_receivers(tmp_path: Path) -> None:
    """A raw file is read with one interleaved channel per receiver unless `channels` is given."""
    (tmp_path / "iq.cu8").write_bytes(bytes(range(12)))
    pair = tuple(receiver(name, latitude=45, longitude=7) for name in "ab")
    assert load(tmp_path / "iq.cu8", ReadOptions(sample_rate=1e6, receivers=pair)).capture.num_channels == 2
    assert load(tmp_path / "iq.cu8", ReadOptions(sample_rate=1e6, channels=3)).capture.length == 2


def test_incomplete_last_sample_is_dropped(tmp_path: Path) -> None:
    """A file is still usable if the recorder was stopped in the middle of a sample."""
    (tmp_path / "iq.cf32").write_bytes(b"\0" * 20)
    assert len(load(tmp_path / "iq.cf32", RATE).capture.body()) == 16


def test_long_recording_is_truncated_with_a_note(tmp_path: Path) -> None:
    """By default a recording is truncated to the job size, and a note explains how to select more."""
    (tmp_path / "iq.cu8").write_bytes(b"\x80" * (JOB_BYTES + 2))
    loaded = load(tmp_path / "iq.cu8", RATE)
    assert len(loaded.capture.body()) == JOB_BYTES
    assert "choose another part with Window.start_s and Window.duration_s" in loaded.notes[-1]
    whole = load(tmp_path / "iq.cu8", ReadOptions(sample_rate=1e6, window=Window(samples=JOB_BYTES // 2 + 1)))
    assert len(whole.capture.body()) == JOB_BYTES + 2


def test_window_selects_the_right_samples_and_shifts_the_start_time(tmp_path: Path) -> None:
    """Reading a window returns its bytes and advances `capture_time` to the start of the window."""
    (tmp_path / "iq.cu8").write_bytes(bytes(range(100)))
    options = ReadOptions(sample_rate=1e6, capture_time="2026-01-01T00:00:00Z", window=Window(start_s=5e-6, samples=3))
    capture = load(tmp_path / "iq.cu8", options).capture
    assert capture.body() == bytes(range(10, 16))
    assert capture.capture_time == "2026-01-01T00:00:00.000005000Z"


def test_raw_iq_is_read_from_standard_input(monkeypatch: pytest.MonkeyPatch) -> None:
    """The path `-` reads raw IQ from standard input and requires `--datatype`."""
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(bytes(range(8)))))
    options = ReadOptions(sample_rate=1e6, datatype="cu8", window=Window(start_s=1e-6))
    assert load("-", options).capture.body() == bytes(range(2, 8))
    with pytest.raises(CaptureError, match=r"standard input: .*ReadOptions.datatype"):
        load("-", RATE)


@pytest.mark.parametrize(
    "part", [{"start_s": math.inf}, {"start_s": 1e305}, {"duration_s": math.inf}, {"duration_s": math.nan}]
)
def test_non_finite_window_start_or_duration_is_rejected(tmp_path: Path, part: dict[str, float]) -> None:
    """`--start` and `--duration` must be finite numbers of a sensible size."""
    (tmp_path / "iq.cu8").write_bytes(bytes(8))
    with pytest.raises(CaptureError, match=r"iq\.cu8: Window.start_s and Window.duration_s must be finite"):
        load(tmp_path / "iq.cu8", ReadOptions(sample_rate=1e6, window=Window(**part)))


@pytest.mark.parametrize(("shape", "channels"), [((50,), 1), ((2, 50), 2)])
def test_one_and_two_dimensional_complex_arrays_are_read(tmp_path: Path, shape: tuple[int, ...], channels: int) -> None:
    """Complex arrays of shape (N,) or (R, N) are read and converted to complex64."""
    np.save(tmp_path / "iq.npy", np.ones(shape, dtype=np.complex128))
    capture = load(tmp_path / "iq.npy", RATE).capture
    assert (capture.num_channels, capture.length, capture.array().dtype) == (channels, 50, np.complex64)


@pytest.mark.parametrize("array", [np.ones(5), np.ones((1, 2, 3), np.complex64), np.array([{}], dtype=object)])
def test_arrays_that_are_not_iq_are_rejected(tmp_path: Path, array: np.ndarray) -> None:
    """Real-valued, three-dimensional and pickled arrays are rejected."""
    np.save(tmp_path / "iq.npy", array, allow_pickle=True)
    with pytest.raises(CaptureError, match=r"iq.npy"):
        load(tmp_path / "iq.npy", RATE)


def test_resample_option_converts_the_sample_rate(tmp_path: Path) -> None:
    """`--resample` converts a file to the requested rate and reports this in a note."""
    np.save(tmp_path / "iq.npy", np.ones(1000, dtype=np.complex64))
    loaded = load(tmp_path / "iq.npy", ReadOptions(sample_rate=1e6, resample=5e5))
    assert (loaded.capture.sample_rate, loaded.capture.length) == (5e5, 500)
    assert "resampled from 1000000 to 500000" in loaded.notes[-1]


@pytest.mark.parametrize(
    ("name", "options", "message"),
    [
        ("iq.cu8", ReadOptions(), r"as in ReadOptions\(sample_rate=2400000\)"),
        ("iq.dat", RATE, "give ReadOptions.datatype"),
        ("none.cu8", RATE, "no such file"),
        (".", RATE, "a folder"),
        ("iq.sigmf", RATE, "not a SigMF archive"),
        ("iq.cu8", ReadOptions(sample_rate=1e6, capture_time="noon"), "capture_time: 'noon'"),
        (
            "iq.cu8",
            ReadOptions(sample_rate=1e6, datatype="cf32"),
            "only 6 bytes, which is less than one sample of 1 channel",
        ),
    ],
)
def test_invalid_input_gives_an_actionable_error(tmp_path: Path, name: str, options: ReadOptions, message: str) -> None:
    """Each wrong input has a message that a user can act on."""
    for file in ("iq.cu8", "iq.dat", "iq.sigmf"):
        (tmp_path / file).write_bytes(b"\x80" * 6)
    with pytest.raises(CaptureError, match=message):
        load(tmp_path / name, options)


@pytest.mark.parametrize(
    ("name", "datatype", "samples"),
    [
        ("adsb-1090/modes1.cu8", "cu8", 356_868),
        ("ism-433/ask.complex", "cf32_le", 13_710),
        ("ism-433/fsk.complex", "cf32_le", 67_912),
        ("ism-433/esaver.complex16s", "ci8", 299_046),
        ("sigmf-logo-real/sigmf_logo.sigmf-meta", "ri16_le", 288_000),
    ],
)
def test_real_recordings_are_read_with_the_right_datatype_and_length(
    recordings: Path, name: str, datatype: str, samples: int
) -> None:
    """Real-world files have the expected datatype and length, and the complex ones decode to finite samples."""
    capture = load(recordings / name, ReadOptions().beyond_annotations() if "sigmf" in name else RATE).capture
    assert (capture.datatype, capture.length) == (datatype, samples)
    capture.metadata()
    if not datatype.startswith("r"):
        assert np.isfinite(capture.array()).all()


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("iq.bin", bytes(64), r"sample_rate=2400000\); .* give ReadOptions.datatype, such as cu8 for rtl_sdr"),
        ("iq.cu8.gz", gzip.compress(bytes(64), mtime=0), "it is a gzip file, not raw IQ"),
        ("iq.csv", b"0.1,0.2\r\n0.3,0.4\r\n", "it is text, not raw IQ"),
        ("excel.csv", "name,lat\r\na,45\r\n".encode("utf-8-sig"), "it is text, not raw IQ; for a receiver table"),
        ("cut.csv", ("name,lat\n" + "ü" * 200).encode(), "it is text, not raw IQ"),
    ],
)
def test_all_missing_options_are_reported_in_one_error(tmp_path: Path, name: str, content: bytes, message: str) -> None:
    """One error lists all missing options. A gzip or text file is identified as such instead."""
    (tmp_path / name).write_bytes(content)
    with pytest.raises(CaptureError, match=message):
        load(tmp_path / name)


def test_implausibly_low_sample_rate_suggests_kilohertz(tmp_path: Path) -> None:
    """`--rate 48` gives a note that suggests `--rate 48k`."""
    (tmp_path / "iq.cu8").write_bytes(bytes(64))
    assert any(
        "for 48 kHz, give ReadOptions(sample_rate=48000)" in note
        for note in load(tmp_path / "iq.cu8", ReadOptions(sample_rate=48)).notes
    )

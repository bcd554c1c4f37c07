"""Tests that streaming a long recording from disk gives the same results as loading it into memory."""

import gzip
import io
import sys
import tarfile
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from heimdall import CaptureError, LocalizationError, ReadOptions, Window, cut, locate
from heimdall.client.in_process.captures import read_capture
from heimdall.inputs.files import samples
from heimdall.inputs.files.load import load_scenes
from heimdall.numerics.arrival.recordings import AlignedRecordings
from heimdall.numerics.signal import streamed
from heimdall.numerics.signal.datatypes import decode
from heimdall.numerics.signal.streamed import Oscillator, StreamedSamples
from heimdall.wire.sigmf import Datatype
from tests.support.captures import simulated
from tests.unit.heimdall.inputs.files.test_formats import write_sigmf
from tests.unit.heimdall.inputs.files.test_scenes import LISTED, NAMES, RATE, STATIONS, kiwi, sigmf

LENGTH = 3000
THREE = ReadOptions(sample_rate=RATE, receivers=STATIONS[:3], capture_time="2026-01-01T12:00:00Z")
NOISE = np.random.default_rng(1).normal(0, 0.1, (3, LENGTH, 2)).view(complex)[..., 0]


@pytest.fixture
def both(monkeypatch):
    """Return a function that loads a scene twice: once into memory, and once streamed in small chunks."""

    def load(files, options):
        (held,) = load_scenes(files, options, None)
        with monkeypatch.context() as patch:
            patch.setattr("heimdall.inputs.files.load.HELD_SAMPLES", 0)
            (long,) = load_scenes(files, options, None)
        assert isinstance(long.capture.samples, StreamedSamples)
        assert (long.capture.capture_time, long.start_s) == (held.capture.capture_time, held.start_s)
        assert long.capture.receivers == held.capture.receivers
        return held.capture, long.capture

    for module in ("inference.parsing.recording", "client.in_process.captures"):
        monkeypatch.setattr(f"heimdall.{module}.HELD_SAMPLES", 0)
    monkeypatch.setattr(streamed, "_PIECE_SAMPLES", 1500)
    return load


def codes(datatype, rng):
    """Return random samples for three interleaved channels as bytes, with every 50th value at full scale."""
    kind = np.dtype(Datatype.parse(datatype).numpy_name)
    if kind.kind == "f":
        values, greatest = rng.uniform(-0.9, 0.9, 6 * LENGTH), 1
    else:
        limits = np.iinfo(kind)
        values, greatest = rng.integers(limits.min // 2 + 1, limits.max // 2, 6 * LENGTH), limits.max
        values += limits.max // 4
    values[::50] = greatest
    return values.astype(kind).tobytes()


@pytest.mark.parametrize("window", [Window(), Window(0.01), Window(0.05, 0.1), Window(samples=999)], ids=repr)
@pytest.mark.parametrize("datatype", ["cu8", "ci8", "ci16_le", "cu16_be", "ci32_be", "cu32_le", "cf32_le", "cf64_be"])
def test_every_datatype_is_streamed_exactly(tmp_path, both, datatype, window):
    """Streamed samples and their clipped fraction are identical to those from decoding the whole body."""
    (tmp_path / "iq.bin").write_bytes(codes(datatype, np.random.default_rng(2)))
    held, long = both([tmp_path / "iq.bin"], replace(THREE, datatype=datatype, window=window))
    expected, clipped = decode(held.body(), Datatype.parse(datatype), 3)
    assert np.array_equal(long.array(), expected)
    assert np.array_equal(long.read(17, 900), held.read(17, 900))
    assert np.array_equal(long.samples.rows([2, 0]).read(5, 800), expected[[2, 0], 5:800])
    assert long.samples.full_scale_fraction() == clipped > 0.03


@pytest.mark.parametrize("dtype", ["<c8", ">c16"])
@pytest.mark.parametrize("order", "CF")
@pytest.mark.parametrize("shape", [(3, LENGTH), (LENGTH, 3), (3, 3), (LENGTH,)], ids=str)
def test_npy_files_are_streamed_in_any_layout(tmp_path, both, shape, order, dtype):
    """`.npy` files are streamed correctly in C or Fortran order, with channels as rows or columns."""
    expected = NOISE[: 3 if len(shape) > 1 else 1, : max(shape)].astype(np.complex64)
    np.save(
        tmp_path / "iq.npy",
        np.array((expected.T if shape[0] == LENGTH else expected).reshape(shape), dtype, order=order),
    )
    for capture in both([tmp_path / "iq.npy"], ReadOptions(sample_rate=RATE)):
        assert np.array_equal(capture.array(), expected)


def test_streamed_receivers_are_aligned_on_the_fly(tmp_path, both):
    """Streamed alignment matches in-memory alignment, both for whole-sample shifts and with resampling."""
    held, long = both([sigmf(tmp_path, name, 123 + 7_000_000 * index) for index, name in enumerate(NAMES)], LISTED)
    assert np.array_equal(long.read(100, 2000), held.array()[:, 100:2000])
    files = [kiwi(tmp_path, "Torino", range(4)), kiwi(tmp_path, "Torino", range(4, 8)), kiwi(tmp_path, "Genova")]
    held, long = both([*files, sigmf(tmp_path, "Milano", centre=77_503.0)], LISTED)
    assert np.abs(long.read(101, 2000) - held.array()[:, 101:2000]).max() < 1e-3
    slower = long.resampled(6000.0)
    assert isinstance(slower.samples, StreamedSamples)
    assert np.abs(slower.read(100, 900) - held.resampled(6000.0).read(100, 900)).max() < 1e-3


def test_clock_and_tuning_errors_are_corrected_on_the_fly(tmp_path, both):
    """A tone is restored to its true frequency when the receiver samples 0.1 % fast and is tuned 20 Hz high."""
    np.save(tmp_path / "iq.npy", np.exp(2j * np.pi * (1000 - 20) * np.arange(LENGTH) / (1.001 * RATE)))
    _, long = both([tmp_path / "iq.npy"], ReadOptions(sample_rate=RATE))
    (tone,) = long.samples.steadied([Oscillator((0, LENGTH), (-LENGTH / 2000, LENGTH / 2000), 20.0)]).read(
        100, LENGTH - 100
    )
    assert np.angle(np.mean(tone[1:] / tone[:-1])) / (2 * np.pi) * RATE == pytest.approx(1000, abs=0.05)


def test_windows_and_concurrent_reads_match_the_in_memory_samples(tmp_path, both):
    """Streamed windows and clock-aligned slices equal the in-memory ones, even when read from several threads."""
    np.save(tmp_path / "iq.npy", NOISE)
    held, long = both([tmp_path / "iq.npy"], THREE)
    for in_memory, from_disk in zip(cut(held, window_s=0.1), cut(long, window_s=0.1), strict=True):
        assert isinstance(from_disk.samples, StreamedSamples)
        assert (in_memory.capture_time, in_memory.body()) == (from_disk.capture_time, from_disk.body())
    errors_s = np.array([0.0, 0.01, 0.002])
    views = [AlignedRecordings.aligned(iq, RATE, errors_s) for iq in (held.array(), long.samples)]

    def agree(start):
        frames, spans = zip(
            *((view.row(1, start, start + 325), view.cut(start, start + 500)) for view in views), strict=True
        )
        return np.array_equal(*frames) and np.array_equal(*spans)

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(agree, range(0, 2000, 50)))


def test_a_streamed_recording_gives_the_same_fix_and_is_never_read_whole(tmp_path, both, monkeypatch):
    """Streaming gives the same fix as loading, and the input digest covers the file up to its last bytes."""
    scene = simulated()
    (tmp_path / "iq.cs16").write_bytes(scene.body())
    options = ReadOptions(scene.sample_rate, scene.center_frequency, receivers=scene.receivers, time_sigma_ns=100.0)
    held, long = both([tmp_path / "iq.cs16"], options)
    monkeypatch.setattr("heimdall.inference.parsing.recording._LARGEST_DECODED_BYTES", 0)
    expected, found = locate(held), locate(long)
    assert (found.position, found.covariance_m2) == (expected.position, expected.covariance_m2)
    (tmp_path / "iq.cs16").write_bytes(scene.body()[:-2] + b"\x55\x01")
    assert locate(long).input_digest != found.input_digest


def test_streamed_recording_is_resampled_only_once(tmp_path, both):
    """After the first conversion, the samples can be read without the original files or further filtering."""
    _, long = both([kiwi(tmp_path, name, rate=12_001.1 + index / 9) for index, name in enumerate(NAMES)], LISTED)
    expected, (part,) = long.array(), read_capture(long)[0].body
    for file in tmp_path.iterdir():
        file.unlink()
    assert (long.samples.is_converted, part.is_converted) == (True, False)
    assert np.array_equal(part.read(), expected)


def test_non_finite_sample_is_reported_with_its_index_in_the_recording(tmp_path, both):
    """The error gives the channel and the sample's index in the whole recording, not in the current chunk."""
    for index, name in enumerate(NAMES[:3]):
        np.where((index == 1) & (np.arange(LENGTH) == 2500), np.nan, NOISE[index]).astype("c8").tofile(
            tmp_path / f"{name}.cf32"
        )
    _, long = both([tmp_path / f"{name}.cf32" for name in NAMES[:3]], replace(THREE, time_sigma_ns=100.0))
    with pytest.raises(LocalizationError, match="channel 1, sample 2500 is"):
        locate(long)


def test_memory_does_not_grow_with_length(tmp_path):
    """Opening three 2 GiB files and reading a short span uses less than 8 MiB."""
    for name in NAMES[:3]:
        with (tmp_path / f"{name}.cu8").open("wb") as file:
            file.truncate(2 << 30)
    tracemalloc.start()
    try:
        (loaded,) = load_scenes([tmp_path / "*.cu8"], THREE, None)
        span = loaded.capture.read(10**9, 10**9 + 1000)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (loaded.capture.length, span.shape) == (1 << 30, (3, 1000))
    assert peak < 8 << 20


def test_piped_and_archived_input_is_spooled_to_a_temporary_file(tmp_path, both, monkeypatch):
    """Large piped or archived input is streamed from a temporary file. macOS `._` archive members are ignored."""
    monkeypatch.setattr(samples, "_HELD_BYTES", 1000)
    meta = write_sigmf(tmp_path, "a")
    body = meta.with_suffix(".sigmf-data").read_bytes()
    for suffix in ("meta", "data"):
        (tmp_path / f"._a.sigmf-{suffix}").write_bytes(b"\0\5\26\7\0\2\0\0Mac OS X")
    for name, mode in [("x.sigmf", "w"), ("x.sigmf.gz", "w:gz")]:
        with tarfile.open(tmp_path / name, mode) as archive:
            for file in sorted(tmp_path.glob("*a.sigmf-*")):
                archive.add(file, f"a/{file.name}")
        assert both([tmp_path / name], ReadOptions())[1].body() == body
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(body)))
    (piped,) = load_scenes(["-"], ReadOptions(sample_rate=RATE, datatype="cf32_le"), None)
    assert piped.capture.body() == body


@pytest.mark.parametrize(("is_tar", "cause"), [(True, f"the limit is {4 << 30}"), (False, "not contain a tar file")])
def test_oversized_archive_is_rejected_before_it_is_fully_unpacked(tmp_path, is_tar, cause):
    """The archive is rejected from its first bytes, so its truncated end is never reached."""
    member = tarfile.TarInfo("a/a.sigmf-data")
    member.size = 5 << 30
    header = member.tobuf() if is_tar else b""
    (tmp_path / "x.sigmf.gz").write_bytes(gzip.compress(header + bytes(12 << 20), 1)[:-100])
    with pytest.raises(CaptureError, match=cause):
        next(load_scenes([tmp_path / "x.sigmf.gz"], ReadOptions(), None))

"""Tests that a wrong datatype is refused before the client converts the samples, which would hide it."""

import io
import json
import sys
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from heimdall import Capture, CaptureError, ReadOptions, load, load_together, receiver
from heimdall.client.band.jobs import EmissionJobs
from tests.support.checkout import ROOT
from tests.support.real_data import real_data

NAMES = ("roof", "hill", "dam", "mast")
RECEIVERS = tuple(receiver(name, latitude=45 + row / 10, longitude=7 + row % 2 / 10) for row, name in enumerate(NAMES))
READING = ReadOptions(sample_rate=48_000, capture_time="2026-01-01T00:00:00Z", receivers=RECEIVERS)


def noise(level, offset, dtype, seed=0):
    """Return the bytes of Gaussian IQ noise, clipped at full scale."""
    values, limits = np.random.default_rng(seed).normal(offset, level, (8192, 2)), np.iinfo(dtype)
    return values.round().clip(limits.min, limits.max).astype(dtype).tobytes()


def write(folder, bodies):
    """Write one raw file per receiver."""
    files = [folder / f"{name}.iq" for name in NAMES]
    for file, body in zip(files, bodies, strict=True):
        file.write_bytes(body)
    return files


@pytest.mark.parametrize(
    ("stored", "true", "stated", "cause"),
    [
        ((20, 127.5, "u1"), "cu8", "ci16_le", "pairs of 8-bit numbers"),
        ((1, 0, "i1"), "ci8", "ci16_le", "pairs of 8-bit numbers"),
        ((4, 0, "i1"), "ci8", "ci16_le", "pairs of 8-bit numbers"),
        ((60, 0, "i1"), "ci8", "ci16_le", "pairs of 8-bit numbers"),
        ((80, 0, "i1"), "ci8", "ci16_le", "pairs of 8-bit numbers"),
        ((60, 127.5, "u1"), "cu8", "cu16_le", "pairs of 8-bit numbers"),
        ((20, 0, "<i2"), "ci16_le", "ci8", "halves of wider numbers, such as ci16_le"),
        ((3000, 0, "<i2"), "ci16_le", "ci32_le", "pairs of 16-bit numbers"),
        ((15_000, 0, "<i2"), "ci16_le", "ci32_le", "pairs of 16-bit numbers"),
        ((10, 127.5, "u1"), "cu8", "ci8", "unsigned"),
        ((500, 0, ">i2"), "ci16_be", "ci16_le", "other byte order"),
    ],
)
def test_one_file_per_receiver_is_refused_by_name(tmp_path, stored, true, stated, cause):
    """The same files load with their true datatype."""
    files = write(tmp_path, [noise(*stored, seed) for seed in range(4)])
    assert load_together(files, replace(READING, datatype=true)).capture.num_channels == 4
    with pytest.raises(CaptureError, match=rf"^roof\.iq: .*{cause}"):
        load_together(files, replace(READING, datatype=stated))


def test_files_of_floats_are_refused_as_integers(tmp_path):
    """Each float is read as the I and Q of one sample."""
    floats = np.random.default_rng(0).normal(0, 0.1, (4, 8192)).astype("<f4")
    with pytest.raises(CaptureError, match=r"^roof\.iq: .*cf32_le"):
        load_together(write(tmp_path, map(bytes, floats)), replace(READING, datatype="ci16_le"))


def test_constant_envelope_is_refused_as_8_bit(tmp_path):
    """Its low bytes fill their range, but far from evenly."""
    phases = np.random.default_rng(0).uniform(0, 2 * np.pi, (4, 8192, 1))
    carriers = (400 * np.cos(phases - [0, np.pi / 2])).round().astype("<i2")
    with pytest.raises(CaptureError, match=r"^roof\.iq: .*ci16_le"):
        load_together(write(tmp_path, map(bytes, carriers)), replace(READING, datatype="ci8"))


def test_file_that_shows_the_fault_is_not_just_left_out(tmp_path):
    """The other receivers are too weak to show it, and would give a wrong fix by themselves."""
    files = write(tmp_path, [noise(level, 0, "i1") for level in (0.4, 0.4, 30, 0.4)])
    with pytest.raises(CaptureError, match=r"^dam\.iq: .*8-bit"):
        load_together(files, replace(READING, datatype="ci16_le"))


@pytest.mark.parametrize(
    ("stored", "datatype"),
    [
        ((3, 768, "<i2"), "ci16_le"),
        ((8, 2048, "<u2"), "cu16_le"),
        ((3, 0, "<i2"), "ci16_le"),
        ((20, 128, "<u2"), "cu16_le"),
    ],
)
def test_quiet_receiver_with_an_offset_is_accepted(tmp_path, stored, datatype):
    """Its high bytes are as large as its low bytes, as I and Q of 8-bit samples are. But they hardly vary."""
    files = write(tmp_path, [noise(*stored, seed) for seed in range(4)])
    assert load_together(files, replace(READING, datatype=datatype)).capture.num_channels == 4


@pytest.mark.parametrize("level", [12_000, 16_000, 25_000, 60_000, 150_000])
@pytest.mark.parametrize("rail", [32_767, 32_000, 30_000])
@pytest.mark.parametrize(("offset", "dtype", "datatype"), [(0, "<i2", "ci16_le"), (2**15, "<u2", "cu16_le")])
def test_overdriven_receiver_is_accepted(tmp_path, level, rail, offset, dtype, datatype):
    """The two bytes of a clipped value may look like two weak 8-bit values, or a weak value in the other order."""
    values = np.random.default_rng(0).normal(0, level, (4, 8192, 2)).round().clip(-rail, rail)
    files = write(tmp_path, map(bytes, (values + offset).astype(dtype)))
    assert load_together(files, replace(READING, datatype=datatype)).capture.num_channels == 4


@pytest.mark.parametrize("period", [8, 12, 16, 48])
@pytest.mark.parametrize(("dtype", "datatype"), [("<i2", "ci16_le"), ("<i4", "ci32_le")])
def test_tones_of_a_generator_are_accepted(tmp_path, period, dtype, datatype):
    """Their few values have no even distribution, at any level."""
    wave = np.cos(2 * np.pi * np.arange(8192)[:, None] / period - [0, np.pi / 2])
    for level in np.linspace(0.02, 1, 50) * np.iinfo(dtype).max:
        (level * wave).round().astype(dtype).tofile(file := tmp_path / "tone.iq")
        assert load(file, ReadOptions(sample_rate=48_000, datatype=datatype)).capture.length == len(wave)


@pytest.mark.parametrize(
    ("dtype", "datatype", "q_level"), [("i1", "ci8", 0), ("<i2", "ci16_le", 0), ("<i2", "ci16_le", 500)]
)
def test_loud_real_valued_signal_is_accepted(tmp_path, dtype, datatype, q_level):
    """Only I fills the range, as the low half of a wider number would."""
    i = 0.9 * np.iinfo(dtype).max * np.cos(0.7 * np.arange(8192))
    q = np.random.default_rng(0).normal(0, q_level, len(i))
    np.stack([i, q], axis=1).round().astype(dtype).tofile(file := tmp_path / "real.iq")
    assert load(file, ReadOptions(sample_rate=48_000, datatype=datatype)).capture.length == len(i)


def test_standard_input_is_refused_like_a_file(monkeypatch):
    """A long input would be filtered to fit into a job."""
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(noise(20, 0, "i1"))))
    with pytest.raises(CaptureError, match=r"^standard input: .*8-bit"):
        load("-", replace(READING, datatype="ci16_le"))


def test_interleaved_recording_of_a_narrow_signal_is_refused(tmp_path):
    """In the few samples that are screened, its I and Q differ much in power."""
    meta = json.loads((ROOT / "examples/scene.sigmf-meta").read_bytes())
    meta["global"]["core:datatype"] = "ci16_le"
    (tmp_path / "scene.sigmf-meta").write_text(json.dumps(meta))
    (ROOT / "examples/scene.sigmf-data").copy_into(tmp_path)
    with pytest.raises(CaptureError, match="8-bit"):
        load(tmp_path / "scene.sigmf-meta")


def test_bytes_in_memory_are_refused_before_resampling():
    """A client resamples by itself if the model needs another rate."""
    capture = Capture(samples=noise(20, 0, "i1"), datatype="ci8", channels=4, sample_rate=48_000, receivers=RECEIVERS)
    assert capture.resampled(24_000).num_channels == 4
    with pytest.raises(CaptureError, match="8-bit"):
        replace(capture, datatype="ci16_le").resampled(24_000)


def test_bytes_in_memory_are_refused_before_a_band_search():
    """The jobs of a search hold filtered samples."""
    capture = Capture(samples=noise(20, 0, "i1"), datatype="ci8", channels=4, sample_rate=48_000, receivers=RECEIVERS)
    assert EmissionJobs(capture, {}).steadied == capture
    with pytest.raises(CaptureError, match="8-bit"):
        EmissionJobs(replace(capture, datatype="ci16_le"), {})


def test_real_8_bit_recording_is_refused_only_as_16_bit():
    """It holds noise, and pulses of ADS-B."""
    file, reading = real_data("iq/adsb-1090/modes1.cu8"), ReadOptions(sample_rate=2e6)
    assert load(file, reading).capture.datatype == "cu8"
    with pytest.raises(CaptureError, match="declared as ci16_le"):
        load(file, replace(reading, datatype="ci16_le"))

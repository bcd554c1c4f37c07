"""Tests that reading a recording window by window gives the same samples as reading it all at once."""

import json
import os
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall import Capture, CaptureError, ReadOptions, cut
from heimdall.inputs.files.folders import files_in, identity, slug
from heimdall.inputs.files.formats import Source, open_sources
from heimdall.inputs.files.windows import Stretch, Windows

RATE = 8000.0


def tone(hz: float, length: int, rate: float = RATE, shift_s: float = 0.0) -> np.ndarray[Any, Any]:
    """Generate a tone at half of full scale."""
    return (0.5 * np.exp(2j * np.pi * hz * (np.arange(length) / rate + shift_s))).astype(np.complex64)


def write_recording(folder: Path, name: str, samples: np.ndarray[Any, Any], **capture: Any) -> Path:
    """Write a SigMF recording of one channel."""
    info = {"core:datatype": "cf32_le", "core:sample_rate": RATE, "core:version": "1.2.0"}
    captures = capture.pop("captures", [{"core:sample_start": 0} | capture])
    meta = folder / f"{name}.sigmf-meta"
    meta.write_text(json.dumps({"global": info, "captures": captures, "annotations": []}))
    meta.with_suffix(".sigmf-data").write_bytes(samples.tobytes())
    return meta


def only(path: Path, **options: Any) -> Source:
    """Open a file that contains exactly one capture, and return its `Source`."""
    (source,) = open_sources(path, ReadOptions(**options))
    return source


@pytest.fixture(params=["sigmf", "npy", "raw"])
def source(request: pytest.FixtureRequest, tmp_path: Path) -> Source:
    """Write two seconds of a tone in each format."""
    samples = tone(440, 16_000)
    if request.param == "sigmf":
        return only(write_recording(tmp_path, "tone", samples))
    if request.param == "npy":
        np.save(tmp_path / "tone.npy", samples)
        return only(tmp_path / "tone.npy", sample_rate=RATE)
    (tmp_path / "tone.cf32").write_bytes(samples.tobytes())
    return only(tmp_path / "tone.cf32", sample_rate=RATE)


def test_concatenated_windows_equal_the_whole_recording(source: Source) -> None:
    """At the original rate, no sample is lost, repeated or changed."""
    assert (source.name, source.sample_rate, source.duration_s) == ("tone", RATE, 2.0)
    parts = [source.read(window, None).array() for window in Windows(0.25).stretches(source.duration_s)]
    assert np.array_equal(np.concatenate(parts, axis=1)[0], tone(440, 16_000))


@pytest.mark.parametrize(("samples", "windows"), [(36_003, 1), (144_012, 4), (144_011, 3)])
def test_last_window_is_kept_when_its_length_is_rounded_down(samples: int, windows: int) -> None:
    """No window is lost at a KiwiSDR's measured rate, at which 3 s is not a whole number of samples."""
    capture = Capture(samples=tone(440, samples), sample_rate=12_001.0256)
    assert [window.length for window in cut(capture, window_s=3)] == [36_003] * windows


@pytest.mark.parametrize("rate", [5000.0, 12_345.6, 48_000.0])
def test_resampled_window_has_no_edge_effects(source: Source, rate: float) -> None:
    """A window from the middle of a recording matches the ideal tone from its first sample to its last."""
    part = source.read(Stretch(3, 750_000_000, 0.25), rate)
    assert part.sample_rate == rate
    expected = tone(440, round(0.25 * rate), rate, shift_s=0.75)
    assert np.abs(part.array()[0] - expected).max() < 2e-3


@pytest.mark.parametrize("rate", [5000.0, 12_345.6, 48_000.0])
def test_first_resampled_window_has_no_edge_effect_at_its_end(source: Source, rate: float) -> None:
    """The resampling filter reads beyond the first window, so the end of that window is accurate."""
    part = source.read(Stretch(0, 0, 0.25), rate).array()[0]
    assert np.abs(part[-100:] - tone(440, round(0.25 * rate), rate)[-100:]).max() < 2e-3


def test_window_without_a_duration_extends_to_the_end_of_the_recording(source: Source) -> None:
    """A window without a duration extends to the end of the recording, so a whole file can be one job."""
    assert source.read(Stretch(0, 0, None), None).length == 16_000
    assert source.read(Stretch(0, 0, None), 16_000.0).length == 32_000


def test_batch_sample_ranges_are_rescaled_when_resampling(tmp_path: Path) -> None:
    """Batch sample ranges are converted to the new rate, and dropped if only part of the file is read."""
    meta = write_recording(tmp_path, "batch", tone(440, 8000))
    document = json.loads(meta.read_text())
    document["global"]["heimdall:samples"] = [
        {"sample_start": 0, "sample_count": 4000},
        {"sample_start": 4000, "sample_count": 4000},
    ]
    meta.write_text(json.dumps(document))
    batch, whole = only(meta), Stretch(0, 0, None)
    for rate in (RATE, RATE / 2):
        windows = batch.read(whole, rate).windows
        half = round(4000 * rate / RATE)
        assert [(window.sample_start, window.sample_count) for window in windows] == [(0, half), (half, half)]
    assert not batch.read(Stretch(0, 0, 0.1), RATE).windows


def test_retuned_recording_is_split_into_separate_sources(tmp_path: Path) -> None:
    """Each capture segment is a separately named source, so no window spans a gap or a retune."""
    captures = [
        {"core:sample_start": 0, "core:frequency": 1e6, "core:datetime": "2026-01-01T00:00:00Z"},
        {"core:sample_start": 6000, "core:frequency": 2e6, "core:datetime": "2026-01-01T01:00:00Z"},
    ]
    meta = write_recording(tmp_path, "hops", tone(100, 16_000), captures=captures)
    first, second = open_sources(meta, ReadOptions())
    assert [source.name for source in (first, second)] == ["hops.0", "hops.1"]
    assert [source.duration_s for source in (first, second)] == [0.75, 1.25]
    part = second.read(Stretch(1, 500_000_000, 0.25), None)
    assert (part.center_frequency, part.capture_time) == (2e6, "2026-01-01T01:00:00.500000000Z")


def test_folder_scan_lists_a_sigmf_collection_as_one_recording(tmp_path: Path) -> None:
    """Streams of a collection are not separate recordings; other files are ignored."""
    for name in ("a", "b", "alone"):
        write_recording(tmp_path, name, tone(1, 10))
    streams = [{"name": name, "hash": ""} for name in ("a", "b")]
    (tmp_path / "pair.sigmf-collection").write_text(json.dumps({"collection": {"core:streams": streams}}))
    (tmp_path / "notes.txt").write_text("no IQ")
    (tmp_path / "folder.cu8").mkdir()
    assert [file.name for file in files_in(tmp_path).recordings] == ["alone.sigmf-meta", "pair.sigmf-collection"]


def test_file_identity_changes_with_the_modification_time(tmp_path: Path) -> None:
    """A file's identity includes its modification time, so an overwritten recording is published again."""
    file = tmp_path / "iq.cu8"
    file.write_bytes(bytes(8))
    before = identity([file])
    assert identity([file]) == before
    os.utime(file, ns=(0, 0))
    assert identity([file]) != before


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("none.cu8", "no such file"),
        ("empty.cu8", "less than one sample"),
        ("real.npy", "it must be complex"),
        ("packed.sigmf", "not a SigMF archive"),
        ("-", "standard input"),
    ],
)
def test_unreadable_input_is_rejected_when_it_is_opened(tmp_path: Path, name: str, message: str) -> None:
    """The message explains the fault before anything is published."""
    (tmp_path / "empty.cu8").write_bytes(b"")
    (tmp_path / "packed.sigmf").write_bytes(b"")
    np.save(tmp_path / "real.npy", np.ones(4))
    with pytest.raises(CaptureError, match=message):
        open_sources(Path(name) if name == "-" else tmp_path / name, ReadOptions(sample_rate=RATE))


@pytest.mark.parametrize(("name", "made"), [("A b/ö.1", "A-b-.1"), ("x" * 99, "x" * 60), ("…", "recording")])
def test_file_names_are_sanitised_for_use_in_job_ids(name: str, made: str) -> None:
    """Any file name gives valid session and job ids."""
    assert slug(name) == made

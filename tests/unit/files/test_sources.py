"""Recordings read in parts have the same samples as read at once, at any rate."""

import json
import os
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall import Capture, CaptureError, ReadOptions, cut
from heimdall.files.folders import files_in, identity, slug
from heimdall.files.sources import Source, open_sources
from heimdall.files.windows import Stretch, Windows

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
    """Return the only source of a file."""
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


def test_windows_put_together_are_the_recording(source: Source) -> None:
    """At the original rate, no sample is lost, repeated or changed."""
    assert (source.name, source.sample_rate, source.duration_s) == ("tone", RATE, 2.0)
    parts = [source.read(one, None).array() for one in Windows(0.25).stretches(source.duration_s)]
    assert np.array_equal(np.concatenate(parts, axis=1)[0], tone(440, 16_000))


@pytest.mark.parametrize(("samples", "windows"), [(36_003, 1), (144_012, 4), (144_011, 3)])
def test_a_duration_that_was_rounded_down_keeps_its_last_window(samples: int, windows: int) -> None:
    """At a KiwiSDR's measured rate, 3 s and 12 s are no whole numbers of samples."""
    capture = Capture(samples=tone(440, samples), sample_rate=12_001.0256)
    assert [one.length for one in cut(capture, window_s=3)] == [36_003] * windows


@pytest.mark.parametrize("rate", [5000.0, 12_345.6, 48_000.0])
def test_a_resampled_window_has_no_edges(source: Source, rate: float) -> None:
    """From its first to its last sample, a window in the middle is the tone at the new rate."""
    part = source.read(Stretch(3, 750_000_000, 0.25), rate)
    assert part.sample_rate == rate
    expected = tone(440, round(0.25 * rate), rate, shift_s=0.75)
    assert np.abs(part.array()[0] - expected).max() < 2e-3


@pytest.mark.parametrize("rate", [5000.0, 12_345.6, 48_000.0])
def test_the_first_window_ends_without_an_edge(source: Source, rate: float) -> None:
    """The second window provides the samples after the first; there are none before it."""
    part = source.read(Stretch(0, 0, 0.25), rate).array()[0]
    assert np.abs(part[-100:] - tone(440, round(0.25 * rate), rate)[-100:]).max() < 2e-3


def test_a_stretch_without_an_end_is_the_rest(source: Source) -> None:
    """A whole file can be one job."""
    assert source.read(Stretch(0, 0, None), None).length == 16_000
    assert source.read(Stretch(0, 0, None), 16_000.0).length == 32_000


def test_named_samples_are_named_at_every_rate(tmp_path: Path) -> None:
    """A batch job keeps its samples at another rate; a cut window has none."""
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
        assert [(one.sample_start, one.sample_count) for one in windows] == [(0, half), (half, half)]
    assert not batch.read(Stretch(0, 0, 0.1), RATE).windows


def test_each_capture_of_a_retuned_recording_is_a_source(tmp_path: Path) -> None:
    """Windows never contain a gap or a retune, and names distinguish the captures."""
    captures = [
        {"core:sample_start": 0, "core:frequency": 1e6, "core:datetime": "2026-01-01T00:00:00Z"},
        {"core:sample_start": 6000, "core:frequency": 2e6, "core:datetime": "2026-01-01T01:00:00Z"},
    ]
    meta = write_recording(tmp_path, "hops", tone(100, 16_000), captures=captures)
    first, second = open_sources(meta, ReadOptions())
    assert [one.name for one in (first, second)] == ["hops.0", "hops.1"]
    assert [one.duration_s for one in (first, second)] == [0.75, 1.25]
    part = second.read(Stretch(1, 500_000_000, 0.25), None)
    assert (part.center_frequency, part.capture_time) == (2e6, "2026-01-01T01:00:00.500000000Z")


def test_a_folder_lists_a_collection_once(tmp_path: Path) -> None:
    """Streams of a collection are not separate recordings; other files are ignored."""
    for name in ("a", "b", "alone"):
        write_recording(tmp_path, name, tone(1, 10))
    streams = [{"name": name, "hash": ""} for name in ("a", "b")]
    (tmp_path / "pair.sigmf-collection").write_text(json.dumps({"collection": {"core:streams": streams}}))
    (tmp_path / "notes.txt").write_text("no IQ")
    (tmp_path / "folder.cu8").mkdir()
    assert [file.name for file in files_in(tmp_path).recordings] == ["alone.sigmf-meta", "pair.sigmf-collection"]


def test_another_content_is_another_identity(tmp_path: Path) -> None:
    """Size, modification time and path count, so that a file recorded again is published again."""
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
def test_what_cannot_be_opened(tmp_path: Path, name: str, message: str) -> None:
    """The message explains the fault before anything is published."""
    (tmp_path / "empty.cu8").write_bytes(b"")
    (tmp_path / "packed.sigmf").write_bytes(b"")
    np.save(tmp_path / "real.npy", np.ones(4))
    with pytest.raises(CaptureError, match=message):
        open_sources(Path(name) if name == "-" else tmp_path / name, ReadOptions(sample_rate=RATE))


@pytest.mark.parametrize(("name", "made"), [("A b/ö.1", "A-b-.1"), ("x" * 99, "x" * 60), ("…", "recording")])
def test_names_fit_job_ids(name: str, made: str) -> None:
    """Any file name gives valid session and job ids."""
    assert slug(name) == made

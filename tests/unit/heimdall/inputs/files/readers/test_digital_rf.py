"""Tests for reading Digital RF channels with different storage options, retuning, gaps and ongoing writes."""

import os
import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from heimdall import CaptureError, ReadOptions, Window, load
from heimdall.inputs.files.folders import WatchedFolder
from heimdall.inputs.files.formats import open_sources
from heimdall.inputs.files.readers import digital_rf
from heimdall.inputs.files.windows import Windows
from heimdall.inputs.watching.journal import Journal
from heimdall_apps.cli.commands.publish.windows import Publishing, RecordingOptions

h5py = pytest.importorskip("h5py")

RATE, NOON_S = 1000, 1_704_110_400
PAIR = np.dtype([("r", "<i2"), ("i", "<i2")])
CODES = np.random.default_rng(1).integers(-9000, 9000, (6 * RATE, 3, 2)).astype("<i2")
SAMPLES = (CODES / 32768).view(complex)[..., 0].T


def write(channel, second, codes=None, rate=RATE, **storage):
    """Write the data file for the given second after noon, and return the channel's properties file."""
    (channel / "2024-01-01T12-00-00").mkdir(parents=True, exist_ok=True)
    codes = CODES[second * RATE :][:RATE] if codes is None else codes
    with h5py.File(channel / f"2024-01-01T12-00-00/rf@{NOON_S + second}.000.h5", "w") as file:
        data = file.create_dataset("rf_data", data=codes.view(PAIR)[..., 0], **storage)
        data.attrs.update(sample_rate_numerator=np.uint64(rate), sample_rate_denominator=np.uint64(1))
        file["rf_data_index"] = np.array([((NOON_S + second) * rate, 0)], np.uint64)
    if not (channel / "drf_properties.h5").exists():
        (channel / "drf_properties.h5").touch()
    return channel / "drf_properties.h5"


def tune(channel, frequencies):
    """Write Digital Metadata. `frequencies` maps a sample index since noon to the subchannel frequencies."""
    (channel / "metadata/2024-01-01T12-00-00").mkdir(parents=True)
    with h5py.File(channel / f"metadata/2024-01-01T12-00-00/metadata@{NOON_S}.h5", "w") as file:
        for sample, values in frequencies.items():
            file[f"{NOON_S * RATE + sample}/center_frequencies"] = np.array(values, float)


def spans(captures):
    """Return the start (in milliseconds since noon), length and centre frequency of each capture."""
    return [
        (capture.start_ns // 10**6 - NOON_S * 1000, capture.length, capture.center_frequency) for capture in captures
    ]


def test_all_supported_hdf5_storage_options_are_read(tmp_path):
    """Contiguous, chunked, checksummed and compressed files are read. A corrupt file becomes a gap with a note."""
    kinds = [
        {},
        {"chunks": (300, 3)},
        {"chunks": (300, 2), "fletcher32": True},
        {"chunks": (999, 3), "compression": 1, "fletcher32": True},
        {"compression": 9, "shuffle": True},
    ]
    for second, storage in enumerate(kinds):
        channel = write(tmp_path, second, **storage)
    assert np.array_equal(load(channel).capture.array(), SAMPLES[:, :5000])
    assert np.array_equal(load(channel, ReadOptions(window=Window(2.25, 2.0))).capture.array(), SAMPLES[:, 2250:4250])
    next(tmp_path.glob(f"*/rf@{NOON_S + 1}*")).write_bytes(b"half a file")
    captures = open_sources(channel, ReadOptions())
    assert spans(captures) == [(0, 1000, None), (2000, 3000, None)]
    assert "not a readable HDF5 file" in captures[0].notes[0]


def test_only_the_requested_window_is_read_into_memory(tmp_path, monkeypatch):
    """A channel too large to unpack at once is read one window at a time.

    Long gaps split the channel into separate captures. Short gaps are read as zeros.
    """
    monkeypatch.setattr(digital_rf, "_SCANNED_BYTES", 0)
    rate = 200_000
    for second in range(12):
        codes = np.ones((rate, 1, 2), "<i2")
        codes[{0: slice(10, 30), 11: slice(50_000, 150_000)}.get(second, slice(0))] = -32768
        channel = write(tmp_path, second, codes, rate)
    options = ReadOptions(unpacked_bytes=1 << 20, window=Window(duration_s=0.01))
    tracemalloc.start()
    try:
        (samples,) = load(channel, options).capture.array()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (len(samples), np.flatnonzero(samples == 0).tolist()) == (2000, list(range(10, 30)))
    assert peak < 4 << 20
    assert spans(open_sources(channel, options)) == [(0, 2_250_000, None), (11_750, 50_000, None)]


def test_retuning_starts_a_new_capture(tmp_path):
    """A frequency change splits a channel but repeated metadata does not, and `--freq` overrides the metadata."""
    for second in range(3):
        channel = write(tmp_path, second)
    tune(tmp_path, {0: [7e6] * 3, 500: [7e6] * 3, 1500: [9e6] * 3, 2500: [1e6, 2e6, 3e6]})
    captures = open_sources(channel, ReadOptions())
    assert spans(captures) == [(0, 1500, 7e6), (1500, 1000, 9e6), (2500, 500, None)]
    assert np.array_equal(captures[1].samples.read(0, 1000), SAMPLES[:, 1500:2500].astype(np.complex64))
    assert "1000000, 2000000, 3000000 Hz for its subchannels" in captures[0].notes[0]
    loaded = load(next(tmp_path.glob(f"*/rf@{NOON_S}*")), ReadOptions(center_frequency=5e6))
    assert loaded.capture.center_frequency == 5e6
    assert "states 7000000 Hz; using ReadOptions.center_frequency instead" in loaded.notes[0]


def test_windows_of_a_growing_channel_keep_their_indices(tmp_path):
    """Window indices stay stable across files, after a gap, and when a ring buffer deletes the oldest file."""
    folder, found = WatchedFolder(tmp_path, ReadOptions(), settled_s=1000), {}
    for second in (0, 1, 2, 4):
        write(tmp_path, second)
        if second == 2:
            next(tmp_path.glob(f"*/rf@{NOON_S}*")).unlink()
        (captures,) = folder.look().values()
        assert not folder.look()
        for capture in captures:
            for stretch in Windows(0.4).on_the_clock(capture.start_ns, capture.duration_s):
                samples = capture.read(stretch, None).array()
                assert np.array_equal(found.setdefault(stretch.index - round(NOON_S / 0.4), samples), samples)
    assert list(found) == [*range(7), *range(10, 12)]
    assert all(np.array_equal(samples, SAMPLES[:, 400 * index :][:, :400]) for index, samples in found.items())


def test_unsupported_compression_filter_is_rejected(tmp_path):
    """LZF-compressed data raises an error instead of being read as uncompressed samples."""
    with pytest.raises(CaptureError, match="only gzip is"):
        load(write(tmp_path, 0, np.ones_like(CODES), compression="lzf"))


@pytest.mark.parametrize(
    ("window_s", "seconds", "confirmed", "written_s", "left"),
    [
        (1.0, [0, 1, 2, 3], {"": [0, 1, 3]}, 99, [2]),
        (1.0, [0, 1, 3, 4], {".0": [0, 1], ".1": [0]}, 99, [4]),
        (None, [0, 1, 2, 3], {"": [0]}, 2, [2, 3]),
        (1.0, [4, 5], {"": [0, 1]}, 2, [4, 5]),
    ],
    ids=["windows", "a gap", "whole", "older files deleted"],
)
def test_journal_with_legacy_window_numbering_is_migrated(tmp_path, window_s, seconds, confirmed, written_s, left):
    """A journal from release 0.3.0, which numbered windows from the start of each capture, is converted once."""
    for second in seconds:
        write(tmp_path / "channel", second)
    (captures,) = WatchedFolder(tmp_path / "channel", ReadOptions(), 0).look().values()
    how, path = RecordingOptions(windows=Windows(window_s), options={}), tmp_path / "journal"
    key_of = Publishing(None, None, how, Journal(None), None)._key
    lines = [f"{key_of(replace(captures[0], name=f'channel{end}'))} {n}\n" for end in confirmed for n in confirmed[end]]
    path.write_text('{"format": "heimdall publish journal 1", "run": "r"}\n' + "".join(lines))
    os.utime(path, (NOON_S + written_s,) * 2)
    for _ in range(2):
        with Journal(path) as journal:
            todo = Publishing(None, None, how, journal, None).todo
            assert [window.index - NOON_S for capture in captures for window in todo(capture)] == left

"""Tests that file headers are parsed for metadata and never read as samples."""

import gzip
import io
import json
import struct
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import sigmf

from heimdall import Capture, CaptureError, ReadOptions, load, receiver
from heimdall.inputs.files.folders import files_in
from heimdall.inputs.files.formats import open_sources
from heimdall.wire.transmitter import Transmitter
from tests.support.gnuradio import gr_header
from tests.unit.heimdall.inputs.files import test_formats as made
from tests.unit.heimdall.inputs.files.test_formats import FREQUENCY, LENGTH, RATE, SAMPLES, TIME, written
from tests.unit.heimdall.inputs.files.test_recordings_in_the_wild import write

NOON_NS = 1_704_110_400 * 10**9
FIRST = {"core:sample_start": 0, "core:frequency": FREQUENCY, "core:datetime": TIME}


def captures_in(path: Path) -> list[tuple[int, int | None, float | None]]:
    """Return the length, start (in microseconds since noon) and centre frequency of each capture in a file."""
    return [
        (source.length, source.start_ns and round((source.start_ns - NOON_NS) / 1000), source.center_frequency)
        for source in open_sources(path, ReadOptions())
    ]


@pytest.mark.parametrize("detached", [False, True])
@pytest.mark.parametrize(
    ("later", "captures"),
    [
        ({"after_s": 0.01}, [(LENGTH, 0, FREQUENCY)]),
        ({"after_s": 0.0}, [(LENGTH, 0, FREQUENCY)]),
        ({"after_s": 0.01, "size": 0}, [(LENGTH, 0, FREQUENCY)]),
        ({"after_s": 0.5}, [(480, 0, FREQUENCY), (LENGTH - 480, 500_000, FREQUENCY)]),
        ({"frequency": 1e6}, [(480, 0, FREQUENCY), (LENGTH - 480, 10_000, 1e6)]),
    ],
    ids=["full segment", "tag", "crash", "overflow", "retuned"],
)
def test_gnu_radio_segments_are_split_only_at_gaps_and_retunes(tmp_path, later, captures, detached):
    """Segments form one capture unless their headers indicate a gap or a frequency change."""
    parts = [SAMPLES[:480].tobytes(), SAMPLES[480:].tobytes()]
    headers = [gr_header(len(parts[0])), gr_header(**{"size": len(parts[1])} | later)]
    path = written(tmp_path / "x.cfile", b"".join(parts if detached else [headers[0], parts[0], headers[1], parts[1]]))
    if detached:
        written(tmp_path / "x.cfile.hdr", b"".join(headers))
    assert captures_in(path) == captures
    assert (
        b"".join(source.samples.read(0, source.length) for source in open_sources(path, ReadOptions()))
        == SAMPLES.tobytes()
    )
    assert files_in(tmp_path).note(tmp_path) is None


def gnu_radio(folder: Path, *segments: tuple[int, dict]) -> Path:
    """Write a GNU Radio file from segments given as (number of samples, header arguments)."""
    return written(
        folder / "x.cfile", b"".join(gr_header(8 * count, **tags) + bytes(8 * count) for count, tags in segments)
    )


def test_gnu_radio_tags_delayed_by_a_filter_apply_from_the_first_sample(tmp_path):
    """Time and frequency tags that arrive 24 samples late also apply to those first 24 samples."""
    path = gnu_radio(tmp_path, (24, {"dated": False, "frequency": None}), (960, {"after_s": 0.5}))
    assert captures_in(path) == [(984, 499_500, FREQUENCY)]
    assert load(path, ReadOptions(capture_time=TIME)).capture.capture_time == TIME


@pytest.mark.parametrize("floats", [3, 5000])
def test_vector_valued_gnu_radio_tag_is_skipped(tmp_path, floats):
    """The frequency tag is found even if the header also contains a vector."""
    assert captures_in(gnu_radio(tmp_path, (480, {"vector": floats}))) == [(480, 0, FREQUENCY)]


def test_sample_rate_of_a_gnu_radio_sink_with_relative_rate_is_inferred(tmp_path):
    """If a GNU Radio file was written with `relative_rate`, its sample rate is inferred from the segment times.

    The rate is not inferred if the segments have time tags, because they could then be separate bursts.
    """
    loaded = load(gnu_radio(tmp_path, *((1200, {"dated": False, "after_s": index / 10}) for index in range(4))))
    assert (loaded.capture.length, loaded.capture.sample_rate) == (4800, 12_000)
    assert "imply 12000 S/s, as happens when relative_rate is set" in loaded.notes[0]
    path = gnu_radio(tmp_path, *((1200, {"after_s": index / 10}) for index in range(4)))
    assert len(captures_in(path)) == 4
    assert load(path, ReadOptions(sample_rate=12_000)).capture.length == 4800


def test_datatype_is_taken_from_the_gnu_radio_header(tmp_path, monkeypatch):
    """The header overrides the file suffix. A corrupt header, or a header on standard input, is rejected."""
    content = gr_header(4 * LENGTH, kind=(1, 4)) + made.components("<i2")
    assert np.abs(load(written(tmp_path / "x.cfile", content)).capture.array() - SAMPLES).max() < 1e-4
    with pytest.raises(CaptureError, match=r"header at byte \d+ is damaged"):
        load(written(tmp_path / "x.cfile", content + bytes(200)))
    with pytest.raises(CaptureError, match=r"if these are channels, give ReadOptions\(channels=2\)"):
        load(written(tmp_path / "x.cfile", gr_header(160, kind=(5, 16)) + bytes(160)))
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(content)))
    with pytest.raises(CaptureError, match="it is GNU Radio's metadata format"):
        load("-", ReadOptions(sample_rate=RATE, datatype="ci16"))


def test_digital_rf_channel_is_read_across_files_and_gaps(tmp_path):
    """Reading a channel joins its files, scales integers, separates subchannels and skips fill values and gaps."""
    pairs = np.frombuffer(made.components("<i2"), [("r", "<i2"), ("i", "<i2")])
    data = np.stack([pairs] * 3, axis=1)
    data[:48] = (-32768, -32768)
    made.digital_rf(tmp_path / "roof/2024/rf@1.h5", data[:960])
    made.digital_rf(tmp_path / "roof/2024/rf@2.h5", data[960:], ((960, 0), (4800, 960)))
    first, second = open_sources(written(tmp_path / "roof/drf_properties.h5", b""), ReadOptions())
    assert [(source.name, source.channels, source.start_ns - NOON_NS) for source in (first, second)] == [
        ("roof.0", 3, 10**6),
        ("roof.1", 3, 10**8),
    ]
    assert np.abs(first.samples.read(0, first.length) - SAMPLES[48:1920]).max() < 1e-4


def vita49(order: str) -> bytes:
    """Build a VITA 49 context packet followed by data packets with a stream id and timestamps."""
    payload = made.components(f"{order}i2")
    packets = [struct.pack(f"{order}3I", 0x4000_0003, 1, 0)]
    for count in range(4):
        packets.append(struct.pack(f"{order}3IQ", 0x1060_0105 | count << 16, 1, 1_704_110_400, 0))
        packets.append(payload[1024 * count :][:1024])
    return b"".join(packets)


@pytest.mark.parametrize(
    ("content", "name"),
    [(struct.pack("<I", 0x2BF7B95A) + bytes(2044), "KrakenSDR"), (vita49(">"), "VITA 49"), (vita49("<"), "VITA 49")],
    ids=["kraken", "vita", "vita little-endian"],
)
def test_packet_streams_are_identified_and_rejected(tmp_path, content, name):
    """KrakenSDR and VITA 49 streams are rejected even if the suffix and options suggest raw IQ."""
    with pytest.raises(CaptureError, match=f"x.cs16: it is a stream of {name}"):
        load(written(tmp_path / "x.cs16", content), ReadOptions(sample_rate=RATE))


def test_noise_is_not_mistaken_for_vita_49_packets(tmp_path):
    """Weak noise is read as raw IQ, although its small values resemble VITA 49 packet lengths."""
    for seed in range(100):
        noise = np.random.default_rng(seed).normal(8 * (seed % 2), 2 + seed // 10, 8192).astype("<i2")
        assert load(written(tmp_path / "x.cs16", noise.tobytes()), ReadOptions(sample_rate=RATE)).capture.length == 4096


def test_duplicated_sdrangel_header_is_skipped_whatever_the_suffix(tmp_path):
    """Neither copy of a duplicated SDRangel header is read as samples."""
    content = made.sdriq(tmp_path).read_bytes()
    assert load(written(tmp_path / "x.cs16", content[:32] + content)).capture.body() == content[32:]


@pytest.mark.parametrize("time", ['UTCSeconds="1704110400"', 'CurrentTimeUTC="01-01-2024 12:00:00"'])
def test_sdr_console_xml_metadata_is_read(tmp_path, time):
    """Time and frequency are read from the XML that SDR Console stores in the `auxi` chunk."""
    xml = f'<?xml version="1.0"?><SDR-XML-Root><Definition {time} RadioCenterFreq="145500000"/></SDR-XML-Root>'
    chunks = made.chunk(b"auxi", xml.encode("utf-16-le")), made.chunk(b"data", made.components("<i2"))
    capture = load(written(tmp_path / "x.wav", made.riff(made.fmt(), *chunks))).capture
    assert (capture.capture_time, capture.center_frequency) == (TIME, FREQUENCY)


@pytest.mark.parametrize("suffix", ["cf32", "npy"])
@pytest.mark.parametrize("at", [0, 9000])
@pytest.mark.parametrize(
    ("value", "words"),
    [(np.nan, "not finite"), (1e25, "absurdly large. The file may hold integers"), (2000, "raw ADC values")],
)
def test_implausible_sample_values_give_exactly_one_note(tmp_path, suffix, at, value, words):
    """The note gives the likely cause of a NaN or huge value, wherever in the file it occurs."""
    samples = np.tile(SAMPLES, 3)
    samples[at] = value
    path = tmp_path / f"x.{suffix}"
    if suffix == "npy":
        np.save(path, samples)
    else:
        samples.tofile(path)
    assert sum(words in note for note in load(path, ReadOptions(sample_rate=RATE)).notes) == 1


def test_columns_of_a_tall_array_are_channels(tmp_path):
    """An array of shape (4096, 3) is read as three channels, not 4,096."""
    np.save(tmp_path / "x.npy", np.stack([SAMPLES] * 3, axis=1))
    assert np.array_equal(load(tmp_path / "x.npy", ReadOptions(sample_rate=RATE)).capture.array(), [SAMPLES] * 3)


def test_24_bit_sdrangel_samples_in_sigmf_are_scaled_correctly(tmp_path):
    """SDRangel's 24-bit samples, stored in the low bits of 32-bit integers, are read at the right level."""
    meta = write(tmp_path, core__datatype="ci32_le", sdrangel__rx_bits=24)
    (np.frombuffer(made.components("<i4"), "<i4") >> 8).tofile(meta.with_suffix(".sigmf-data"))
    assert np.abs(load(meta).capture.array() - SAMPLES).max() < 1e-4


@pytest.mark.parametrize(
    ("later", "second"),
    [
        ({}, None),
        ({"core:frequency": FREQUENCY, "core:datetime": "2024-01-01T12:00:00.01Z", "core:global_index": 480}, None),
        ({"core:global_index": 960}, (20_000, FREQUENCY)),
        ({"core:datetime": "2024-01-01T12:00:00.010005Z"}, (10_005, FREQUENCY)),
        ({"core:frequency": 1e6}, (None, 1e6)),
        ({"rx:gain": 20}, (10_000, FREQUENCY)),
    ],
)
def test_contiguous_sigmf_capture_segments_are_merged(tmp_path, later, second):
    """Only a gap or a changed setting splits a recording. After a gap, `core:global_index` gives the time."""
    meta = write(tmp_path, captures=[FIRST, {"core:sample_start": 480} | later])
    assert captures_in(meta) == ([(480, 0, FREQUENCY), (LENGTH - 480, *second)] if second else [(LENGTH, 0, FREQUENCY)])
    assert load(meta, ReadOptions(capture=1)).capture.body() == SAMPLES[480:].tobytes()


@pytest.mark.parametrize("suffix", ["gz", "xz", "zip"])
def test_compressed_archives_from_the_sigmf_library_are_read(tmp_path, suffix):
    """Compressed archives are read and verified, subject to the limit on their unpacked size."""
    path = tmp_path / f"x.sigmf.{suffix}"
    sigmf.fromfile(made.write_sigmf(tmp_path, "a")).archive(path)
    capture = load(path, ReadOptions(verify=True)).capture
    assert (capture.body(), capture.capture_time) == (SAMPLES.tobytes(), TIME)
    assert path in files_in(tmp_path).recordings
    with pytest.raises(CaptureError, match="bytes, but the limit is 30000"):
        load(path, ReadOptions(unpacked_bytes=30_000))


def test_unpacking_stops_at_the_limit(tmp_path):
    """Decompression stops at the size limit, before it reaches the truncated end of the file."""
    path = written(tmp_path / "x.sigmf.gz", gzip.compress(bytes(12 << 20), 1)[:-100])
    with pytest.raises(CaptureError, match="the limit is 1000"):
        load(path, ReadOptions(unpacked_bytes=1000))


@pytest.mark.parametrize("time", [TIME, "2024-01-01T14:00:00+02:00", "2024-01-01T12:00:00", "2024-01-01t12:00:00z"])
def test_generated_metadata_is_valid_sigmf(time):
    """The metadata passes the SigMF reference validator and gives its time in UTC."""
    capture = Capture(
        samples=SAMPLES,
        sample_rate=RATE,
        center_frequency=FREQUENCY,
        capture_time=time,
        receivers=[receiver("roof", latitude=45, longitude=7, time_sigma_ns=100)],
        transmitter=Transmitter(band_hz=(-5e3, 5e3)),
    )
    metadata = json.loads(json.dumps(capture.metadata()))
    sigmf.validate.validate(metadata)
    assert metadata["captures"][0]["core:datetime"] == TIME

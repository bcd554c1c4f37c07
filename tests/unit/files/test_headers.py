"""Headers are never read as samples, and what they state is used."""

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
from heimdall.files.folders import files_in
from heimdall.files.sources import open_sources
from heimdall.wire.transmitter import Transmitter
from tests.support.gnuradio import gr_header
from tests.unit.files import test_formats as made
from tests.unit.files.test_formats import FREQUENCY, LENGTH, RATE, SAMPLES, TIME, written
from tests.unit.files.test_recordings_in_the_wild import write

NOON_NS = 1_704_110_400 * 10**9
FIRST = {"core:sample_start": 0, "core:frequency": FREQUENCY, "core:datetime": TIME}


def captures_in(path: Path) -> list[tuple[int, int | None, float | None]]:
    """Length, microseconds since noon and frequency of each capture."""
    return [
        (one.length, one.start_ns and round((one.start_ns - NOON_NS) / 1000), one.center_frequency)
        for one in open_sources(path, ReadOptions())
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
def test_segments_of_gnu_radio(tmp_path, later, captures, detached):
    """Segments are one capture unless their headers state a gap or another frequency."""
    parts = [SAMPLES[:480].tobytes(), SAMPLES[480:].tobytes()]
    headers = [gr_header(len(parts[0])), gr_header(**{"size": len(parts[1])} | later)]
    path = written(tmp_path / "x.cfile", b"".join(parts if detached else [headers[0], parts[0], headers[1], parts[1]]))
    if detached:
        written(tmp_path / "x.cfile.hdr", b"".join(headers))
    assert captures_in(path) == captures
    assert b"".join(one.samples.read(0, one.length) for one in open_sources(path, ReadOptions())) == SAMPLES.tobytes()
    assert files_in(tmp_path).note(tmp_path) is None


def gnu_radio(folder: Path, *segments: tuple[int, dict]) -> Path:
    """A file of segments, each with its number of samples and the arguments of its header."""
    return written(
        folder / "x.cfile", b"".join(gr_header(8 * count, **tags) + bytes(8 * count) for count, tags in segments)
    )


def test_tags_of_gnu_radio_behind_a_filter(tmp_path):
    """They come 24 samples late, and hold for those too."""
    path = gnu_radio(tmp_path, (24, {"dated": False, "frequency": None}), (960, {"after_s": 0.5}))
    assert captures_in(path) == [(984, 499_500, FREQUENCY)]
    assert load(path, ReadOptions(capture_time=TIME)).capture.capture_time == TIME


@pytest.mark.parametrize("floats", [3, 5000])
def test_a_vector_among_the_tags_of_gnu_radio(tmp_path, floats):
    """The frequency is found beside it."""
    assert captures_in(gnu_radio(tmp_path, (480, {"vector": floats}))) == [(480, 0, FREQUENCY)]


def test_a_sink_with_a_relative_rate(tmp_path):
    """Its times tell the rate. With time tags they might be those of regular bursts, so the user decides."""
    loaded = load(gnu_radio(tmp_path, *((1200, {"dated": False, "after_s": index / 10}) for index in range(4))))
    assert (loaded.capture.length, loaded.capture.sample_rate) == (4800, 12_000)
    assert "give 12000 S/s, as with relative_rate" in loaded.notes[0]
    path = gnu_radio(tmp_path, *((1200, {"after_s": index / 10}) for index in range(4)))
    assert len(captures_in(path)) == 4
    assert load(path, ReadOptions(sample_rate=12_000)).capture.length == 4800


def test_gnu_radio_states_the_type(tmp_path, monkeypatch):
    """The header goes before the suffix; a damaged one, or one in a pipe, is refused."""
    content = gr_header(4 * LENGTH, kind=(1, 4)) + made.components("<i2")
    assert np.abs(load(written(tmp_path / "x.cfile", content)).capture.array() - SAMPLES).max() < 1e-4
    with pytest.raises(CaptureError, match=r"header at byte \d+ is damaged"):
        load(written(tmp_path / "x.cfile", content + bytes(200)))
    with pytest.raises(CaptureError, match="if these are channels, give --channels 2"):
        load(written(tmp_path / "x.cfile", gr_header(160, kind=(5, 16)) + bytes(160)))
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(content)))
    with pytest.raises(CaptureError, match="it is GNU Radio's metadata format"):
        load("-", ReadOptions(sample_rate=RATE, datatype="ci16"))


def test_a_channel_of_digital_rf(tmp_path):
    """Its files are joined, integers scaled, subchannels kept apart, and fill values and gaps left out."""
    pairs = np.frombuffer(made.components("<i2"), [("r", "<i2"), ("i", "<i2")])
    data = np.stack([pairs] * 3, axis=1)
    data[:48] = (-32768, -32768)
    made.digital_rf(tmp_path / "roof/2024/rf@1.h5", data[:960])
    made.digital_rf(tmp_path / "roof/2024/rf@2.h5", data[960:], ((960, 0), (4800, 960)))
    first, second = open_sources(written(tmp_path / "roof/drf_properties.h5", b""), ReadOptions())
    assert [(one.name, one.channels, one.start_ns - NOON_NS) for one in (first, second)] == [
        ("roof.0", 3, 10**6),
        ("roof.1", 3, 10**8),
    ]
    assert np.abs(first.samples.read(0, first.length) - SAMPLES[48:1920]).max() < 1e-4


def vita49(order: str) -> bytes:
    """A context packet, then data packets with a stream id and time stamps."""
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
def test_packets_are_refused_by_name(tmp_path, content, name):
    """Whatever the suffix and the options say."""
    with pytest.raises(CaptureError, match=f"x.cs16: it is a stream of {name}"):
        load(written(tmp_path / "x.cs16", content), ReadOptions(sample_rate=RATE))


def test_noise_is_not_taken_for_packets(tmp_path):
    """VITA 49 has no signature, and weak noise has many small words that could be lengths."""
    for seed in range(100):
        noise = np.random.default_rng(seed).normal(8 * (seed % 2), 2 + seed // 10, 8192).astype("<i2")
        assert load(written(tmp_path / "x.cs16", noise.tobytes()), ReadOptions(sample_rate=RATE)).capture.length == 4096


def test_the_header_of_sdrangel_twice_and_under_another_name(tmp_path):
    """Neither is read as samples."""
    content = made.sdriq(tmp_path).read_bytes()
    assert load(written(tmp_path / "x.cs16", content[:32] + content)).capture.body() == content[32:]


@pytest.mark.parametrize("time", ['UTCSeconds="1704110400"', 'CurrentTimeUTC="01-01-2024 12:00:00"'])
def test_xml_of_sdr_console(tmp_path, time):
    """Its chunk `auxi` is text."""
    xml = f'<?xml version="1.0"?><SDR-XML-Root><Definition {time} RadioCenterFreq="145500000"/></SDR-XML-Root>'
    chunks = made.chunk(b"auxi", xml.encode("utf-16-le")), made.chunk(b"data", made.components("<i2"))
    capture = load(written(tmp_path / "x.wav", made.riff(made.fmt(), *chunks))).capture
    assert (capture.capture_time, capture.center_frequency) == (TIME, FREQUENCY)


@pytest.mark.parametrize("suffix", ["cf32", "npy"])
@pytest.mark.parametrize("at", [0, 9000])
@pytest.mark.parametrize(
    ("value", "words"), [(np.nan, "not finite"), (1e25, "absurdly large: probably integers"), (2000, "counts")]
)
def test_implausible_samples_get_one_message(tmp_path, suffix, at, value, words):
    """It names the likely cause, wherever they are."""
    samples = np.tile(SAMPLES, 3)
    samples[at] = value
    path = tmp_path / f"x.{suffix}"
    np.save(path, samples) if suffix == "npy" else samples.tofile(path)
    assert sum(words in note for note in load(path, ReadOptions(sample_rate=RATE)).notes) == 1


def test_columns_of_a_tall_array_are_channels(tmp_path):
    """There are no 4,096 receivers."""
    np.save(tmp_path / "x.npy", np.stack([SAMPLES] * 3, axis=1))
    assert np.array_equal(load(tmp_path / "x.npy", ReadOptions(sample_rate=RATE)).capture.array(), [SAMPLES] * 3)


def test_24_bits_of_sdrangel_in_sigmf(tmp_path):
    """They are the lower bits of 32."""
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
def test_equivalent_captures_are_one(tmp_path, later, second):
    """A gap or a change parts them; after a gap, the time follows from the index."""
    meta = write(tmp_path, captures=[FIRST, {"core:sample_start": 480} | later])
    assert captures_in(meta) == ([(480, 0, FREQUENCY), (LENGTH - 480, *second)] if second else [(LENGTH, 0, FREQUENCY)])
    assert load(meta, ReadOptions(capture=1)).capture.body() == SAMPLES[480:].tobytes()


@pytest.mark.parametrize("suffix", ["gz", "xz", "zip"])
def test_compressed_archives_of_the_sigmf_library(tmp_path, suffix):
    """They are read, with their hash, within the limit on their unpacked size."""
    path = tmp_path / f"x.sigmf.{suffix}"
    sigmf.fromfile(made.write_sigmf(tmp_path, "a")).archive(path)
    capture = load(path, ReadOptions(verify=True)).capture
    assert (capture.body(), capture.capture_time) == (SAMPLES.tobytes(), TIME)
    assert path in files_in(tmp_path).recordings
    with pytest.raises(CaptureError, match="bytes when unpacked; the limit is 30000"):
        load(path, ReadOptions(unpacked_bytes=30_000))


def test_unpacking_stops_at_the_limit(tmp_path):
    """The damaged end of this file is never reached."""
    path = written(tmp_path / "x.sigmf.gz", gzip.compress(bytes(12 << 20), 1)[:-100])
    with pytest.raises(CaptureError, match="the limit is 1000"):
        load(path, ReadOptions(unpacked_bytes=1000))


@pytest.mark.parametrize("time", [TIME, "2024-01-01T14:00:00+02:00", "2024-01-01T12:00:00", "2024-01-01t12:00:00z"])
def test_what_we_write_is_valid_sigmf(time):
    """The reference library accepts it, and the time is in UTC."""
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

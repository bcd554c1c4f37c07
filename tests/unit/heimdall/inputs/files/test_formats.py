"""Tests that generate a file in each supported format and check the metadata and samples read from it."""

import io
import json
import struct
import tarfile
import zlib
from collections.abc import Callable
from itertools import product
from pathlib import Path

import numpy as np
import pytest
from scipy.io import savemat
from typer.testing import CliRunner

from heimdall import CaptureError, ReadOptions, Window, load, receiver
from heimdall.inputs.files.folders import files_in
from heimdall.inputs.files.formats import FORMATS
from heimdall.inputs.files.readers import arrays
from heimdall.inputs.files.readers.hints import hints_in_name
from heimdall.inputs.files.readers.raw_iq import BY_SUFFIX
from heimdall.inputs.files.readers.wav import open_wav
from heimdall_apps.cli.main import app
from tests.support.gnuradio import gr_header

RATE, LENGTH, TONE_HZ, FREQUENCY = 48_000.0, 4096, 9000.0, 145_500_000.0
SAMPLES = (0.5 * np.exp(2j * np.pi * TONE_HZ / RATE * np.arange(LENGTH))).astype(np.complex64)
TIME = "2024-01-01T12:00:00.000000000Z"
DAMAGED = Path(__file__).parent / "damaged"
CRASHING = sorted(path.name for path in DAMAGED.iterdir())


def components(kind: str) -> bytes:
    """Return `SAMPLES` as interleaved I and Q bytes of the NumPy dtype `kind`."""
    pairs = np.stack([SAMPLES.real, SAMPLES.imag], axis=1).astype(np.float64)
    number = np.dtype(kind)
    if number.kind == "f":
        return pairs.astype(number).tobytes()
    full = 2.0 ** (8 * number.itemsize - 1)
    if number.kind == "u":
        return np.rint(pairs * (full - 0.5) + full - 0.5).astype(number).tobytes()
    return np.rint(pairs * full).clip(-full, full - 1).astype(number).tobytes()


def chunk(name: bytes, content: bytes, size: int | None = None, order: str = "<") -> bytes:
    """Build a RIFF chunk."""
    return (
        name + struct.pack(f"{order}I", len(content) if size is None else size) + content + b"\0" * (len(content) % 2)
    )


def fmt(tag: int = 1, bits: int = 16, channels: int = 2, rate: int = 48_000, order: str = "<") -> bytes:
    """Build a WAV `fmt ` chunk."""
    frame = channels * bits // 8
    return chunk(b"fmt ", struct.pack(f"{order}HHIIHH", tag, channels, rate, rate * frame, frame, bits), order=order)


def auxi(hour: int = 12, frequency: int = int(FREQUENCY)) -> bytes:
    """Build an `auxi` chunk, by default for noon on 1 January 2024 and 145.5 MHz."""
    start = (2024, 1, 1, 1, hour, 0, 0, 0)
    return chunk(b"auxi", struct.pack("<8H8H9I", *start, *start, frequency, *([0] * 8)))


def riff(*chunks: bytes, form: bytes = b"RIFF") -> bytes:
    """Build the bytes of a WAV file from chunks."""
    body = b"WAVE" + b"".join(chunks)
    return form + struct.pack("<I", len(body) if form == b"RIFF" else 0xFFFFFFFF) + body


def write_sigmf(folder: Path, name: str) -> Path:
    """Write a single-receiver SigMF recording."""
    place = {"type": "Point", "coordinates": [7.6, 45.0]}
    info = {"core:datatype": "cf32_le", "core:sample_rate": RATE, "core:version": "1.2.0", "core:geolocation": place}
    captures = [{"core:sample_start": 0, "core:frequency": FREQUENCY, "core:datetime": TIME}]
    (folder / f"{name}.sigmf-meta").write_text(json.dumps({"global": info, "captures": captures, "annotations": []}))
    (folder / f"{name}.sigmf-data").write_bytes(SAMPLES.tobytes())
    return folder / f"{name}.sigmf-meta"


def collection(folder: Path) -> Path:
    """Write a SigMF collection with one stream."""
    write_sigmf(folder, "a")
    path = folder / "all.sigmf-collection"
    path.write_text(json.dumps({"collection": {"core:streams": [{"name": "a"}]}}))
    return path


def archive(folder: Path) -> Path:
    """Write a SigMF archive."""
    meta = write_sigmf(folder, "a")
    path = folder / "a.sigmf"
    with tarfile.open(path, "w") as file:
        for part in (meta, meta.with_suffix(".sigmf-data")):
            file.add(part, f"a/{part.name}")
    return path


def kiwi(folder: Path, fix_age_s: int = 1) -> Path:
    """Write a KiwiSDR WAV file with blocks of 512 samples, the first of which has a stale timestamp.

    The valid blocks start at noon, which is second 129,618 of that GPS week.
    """
    data, blocks = components("<i2"), []
    for block in range(LENGTH // 512):
        seconds, nanoseconds = (
            (0, 0) if block == 0 else divmod((129_618 * 10**9) + round((block - 1) * 512e9 / RATE), 10**9)
        )
        blocks += [
            chunk(b"kiwi", struct.pack("<BBII", fix_age_s, 0, seconds, nanoseconds)),
            chunk(b"data", data[2048 * block :][:2048]),
        ]
    return written(folder / "20240101T115950Z_145500000_NAME_iq.wav", riff(fmt(), *blocks))


def sdriq(folder: Path, bits: int = 16, time: int = 1_704_110_400_000) -> Path:
    """Write an SDRangel recording. 24-bit samples are stored in the low bits of 32-bit integers."""
    header = struct.pack("<IQQII", int(RATE), int(FREQUENCY), time, bits, 0)
    content = components("<i2") if bits == 16 else (np.frombuffer(components("<i4"), "<i4") >> 8).tobytes()
    return written(folder / "x.sdriq", header + struct.pack("<I", zlib.crc32(header)) + content)


def portapack(folder: Path) -> Path:
    """Write a PortaPack recording and its metadata file."""
    (folder / "BBD_0001.TXT").write_text("sample_rate=48000\ncenter_frequency=145500000\n")
    return written(folder / "BBD_0001.C16", components("<i2"))


def npz(folder: Path) -> Path:
    """Write a NumPy `.npz` archive."""
    np.savez(folder / "iq.npz", iq=SAMPLES, sample_rate=RATE, center_frequency=FREQUENCY)
    return folder / "iq.npz"


def mat(folder: Path) -> Path:
    """Write a MATLAB version 5 file."""
    savemat(folder / "iq.mat", {"iq": SAMPLES[np.newaxis], "fs": RATE, "fc": FREQUENCY})
    return folder / "iq.mat"


def mat73(folder: Path) -> Path:
    """Write a MATLAB 7.3 file, which is HDF5 with a 512-byte prefix, compound complex values and reversed axes."""
    h5py = pytest.importorskip("h5py")
    record = np.zeros((LENGTH, 1), [("real", "<f8"), ("imag", "<f8")])
    record["real"][:, 0], record["imag"][:, 0] = SAMPLES.real, SAMPLES.imag
    with h5py.File(folder / "iq.mat", "w", userblock_size=512) as file:
        file["iq"], file["fs"], file["fc"] = record, [[RATE]], [[FREQUENCY]]
    return folder / "iq.mat"


def hdf5(folder: Path) -> Path:
    """Write an HDF5 file with the sample rate and frequency as attributes."""
    h5py = pytest.importorskip("h5py")
    with h5py.File(folder / "iq.h5", "w") as file:
        file["iq"] = SAMPLES
        file.attrs["sample_rate"], file["iq"].attrs["center_freq"] = RATE, FREQUENCY
    return folder / "iq.h5"


def digital_rf(path: Path, data: np.ndarray, blocks: tuple[tuple[int, int], ...] = ((0, 0),)) -> Path:
    """Write a Digital RF data file. Each block is given as (sample index since noon, first row in `data`)."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with pytest.importorskip("h5py").File(path, "w") as file:
        file["rf_data"] = data
        file["rf_data"].attrs.update(sample_rate_numerator=np.uint64(RATE), sample_rate_denominator=np.uint64(1))
        file["rf_data_index"] = np.array([(1_704_110_400 * int(RATE) + at, row) for at, row in blocks], np.uint64)
    return path


def written(path: Path, content: bytes) -> Path:
    """Write `content` to `path` and return the path."""
    path.write_bytes(content)
    return path


def npy(folder: Path) -> Path:
    """Write a NumPy `.npy` file."""
    np.save(folder / "iq.npy", SAMPLES)
    return folder / "iq.npy"


MADE: dict[str, tuple[Callable[[Path], Path], str]] = {
    "SigMF recording": (lambda folder: write_sigmf(folder, "a"), "rft"),
    "SigMF collection": (collection, "rft"),
    "SigMF archive": (archive, "rft"),
    "WAV, RF64, BW64 of SDR#, HDSDR, SDRuno, SDR++, SDR Console": (
        lambda folder: written(folder / "x.wav", riff(fmt(), auxi(), chunk(b"data", components("<i2")))),
        "rft",
    ),
    "KiwiSDR": (kiwi, "rft"),
    "SDRangel": (sdriq, "rft"),
    "GNU Radio File Meta Sink": (
        lambda folder: written(folder / "x.cfile", gr_header(SAMPLES.nbytes) + SAMPLES.tobytes()),
        "rft",
    ),
    "gqrx": (lambda folder: written(folder / "gqrx_20240101_120000_145500000_48000_fc.raw", SAMPLES.tobytes()), "rft"),
    "rtl_433": (lambda folder: written(folder / "g001_145.5M_48k.cu8", components("u1")), "rf"),
    "PortaPack": (portapack, "rf"),
    "raw IQ": (lambda folder: written(folder / "x.cf32", SAMPLES.tobytes()), ""),
    "numpy array": (npy, ""),
    "numpy archive": (npz, "rf"),
    "MATLAB": (mat, "rf"),
    "MATLAB 7.3": (mat73, "rf"),
    "HDF5": (hdf5, "rf"),
    "Digital RF": (lambda folder: digital_rf(folder / "rf@1704110400.000.h5", SAMPLES[:, np.newaxis]), "rt"),
}
"""The writer function of each format, and the metadata the format stores: r(ate), f(requency) and t(ime)."""


@pytest.mark.parametrize("name", [file_format.name for file_format in FORMATS])
def test_every_format_is_read(tmp_path: Path, name: str) -> None:
    """Each format gives back the original tone, and metadata stored in the file needs no option."""
    make, contained = MADE[name]
    path = make(tmp_path)
    options = ReadOptions(
        sample_rate=None if "r" in contained else RATE,
        center_frequency=None if "f" in contained else FREQUENCY,
        capture_time=None if "t" in contained else TIME,
    )
    capture = load(path, options).capture
    assert capture.sample_rate == pytest.approx(RATE, rel=1e-8)  # Timestamps are whole nanoseconds.
    assert (capture.center_frequency, capture.capture_time) == (FREQUENCY, TIME)
    samples = capture.array()
    assert samples.shape[0] == 1
    assert np.abs(samples[0] - SAMPLES[: capture.length]).max() < 0.01
    capture.metadata()
    assert path in files_in(tmp_path).recordings or (name == "SigMF archive" and path.is_file())


@pytest.mark.parametrize(("bits", "time"), [(24, 1_704_110_400_000), (16, 1_704_110_400)])
def test_24_bit_and_legacy_sdrangel_files_are_read(tmp_path: Path, bits: int, time: int) -> None:
    """24-bit samples are scaled to the same level as 16-bit ones, and legacy timestamps in seconds are accepted."""
    capture = load(sdriq(tmp_path, bits, time)).capture
    assert (capture.length, capture.capture_time) == (LENGTH, TIME)
    assert np.abs(capture.array()[0] - SAMPLES).max() < 0.01


def test_refused_rate_comes_with_a_way_to_correct_a_wav_header(tmp_path: Path) -> None:
    """The header may be what is wrong. The advised edit gives the right rate, and keeps the file's time."""
    content = bytearray(riff(auxi(), fmt(), chunk(b"data", components("<i2"))))
    (path := tmp_path / "wrong.wav").write_bytes(content)
    with pytest.raises(CaptureError, match=r"only if the file is right.*header is wrong.*sox -r") as refusal:
        load(path, ReadOptions(sample_rate=38e3))
    offset = int(str(refusal.value).partition("at offset ")[2].split()[0])
    struct.pack_into("<I", content, content.index(b"fmt ") + offset, 38_000)
    path.write_bytes(content)
    capture = load(path, ReadOptions(sample_rate=38e3)).capture
    assert (capture.sample_rate, capture.capture_time) == (38e3, TIME)


@pytest.mark.parametrize(
    "options",
    [
        ReadOptions(sample_rate=38e3),
        ReadOptions(datatype="ci16_le"),
        ReadOptions(center_frequency=1e6),
        ReadOptions(capture_time="2025-01-01T00:00:00Z"),
    ],
)
def test_refused_option_comes_with_a_way_to_correct_sigmf_metadata(tmp_path: Path, options: ReadOptions) -> None:
    """Omitting the option is not the only advice, whichever field it contradicts."""
    with pytest.raises(CaptureError, match=r"core:\w+ is .*header is wrong, correct that field of the \.sigmf-meta"):
        load(write_sigmf(tmp_path, "one"), options)


def test_corrupt_sdrangel_header_is_rejected(tmp_path: Path) -> None:
    """A corrupt header, missing samples or a `--rate` that contradicts the header all raise an error."""
    path = sdriq(tmp_path)
    with pytest.raises(CaptureError, match=r"omit ReadOptions\.sample_rate .*header is wrong.*rescuesdriq"):
        load(path, ReadOptions(sample_rate=2 * RATE))
    content = path.read_bytes()
    for damaged in (content[:31], b"\1" + content[1:], b""):
        with pytest.raises(CaptureError, match="its header is damaged"):
            load(written(path, damaged))
    with pytest.raises(CaptureError, match="no samples"):
        load(written(path, content[:35]))


@pytest.mark.parametrize(("suffix", "datatype"), BY_SUFFIX.items())
def test_each_raw_suffix_selects_the_right_datatype(tmp_path: Path, suffix: str, datatype: str) -> None:
    """A tone written in the datatype implied by the file suffix is read back correctly."""
    kind = {"f": "f", "i": "i", "u": "u"}[datatype[1]]
    bits = int("".join(filter(str.isdigit, datatype)))
    path = written(tmp_path / f"x{suffix}", components(f"<{kind}{bits // 8}"))
    samples = load(path, ReadOptions(sample_rate=RATE)).capture.array()[0]
    assert np.abs(samples - SAMPLES).max() < 0.01


@pytest.mark.parametrize(
    ("tag", "bits", "kind", "datatype"),
    [
        (1, 8, "u1", "cu8"),
        (1, 16, "<i2", "ci16_le"),
        (1, 24, "24", "ci32_le"),
        (1, 32, "<i4", "ci32_le"),
        (3, 32, "<f4", "cf32_le"),
        (3, 64, "<f8", "cf64_le"),
    ],
)
def test_all_wav_sample_types_are_read(tmp_path: Path, tag: int, bits: int, kind: str, datatype: str) -> None:
    """PCM from 8 to 32 bits and floating point are read, with both plain and extensible `fmt ` chunks."""
    content = components("<i4" if kind == "24" else kind)
    if kind == "24":
        content = np.frombuffer(content, np.uint8).reshape(-1, 4)[:, 1:].tobytes()
    extensible = fmt(0xFFFE, bits)[8:] + struct.pack("<HHIH", 22, bits, 3, tag) + bytes(14)
    for form in (fmt(tag, bits), chunk(b"fmt ", extensible)):
        capture = load(written(tmp_path / "x.wav", riff(form, chunk(b"data", content)))).capture
        assert (capture.datatype, capture.length) == (datatype, LENGTH)
        assert np.abs(capture.array()[0] - SAMPLES).max() < 0.01


@pytest.mark.parametrize("form", [b"RF64", b"BW64"])
def test_rf64_data_size_is_taken_from_the_ds64_chunk(tmp_path: Path, form: bytes) -> None:
    """The data size of an RF64 file comes from its `ds64` chunk, so later chunks are not read as samples."""
    data = components("<i2")
    ds64 = chunk(b"ds64", struct.pack("<QQQI", 0, len(data), LENGTH, 0))
    content = riff(ds64, fmt(), chunk(b"data", data, 0xFFFFFFFF), chunk(b"LIST", bytes(40)), form=form)
    assert load(written(tmp_path / "x.dat", content)).capture.length == LENGTH


def test_wav_size_field_that_overflowed_32_bits_is_handled(tmp_path: Path) -> None:
    """A file over 4 GiB without a `ds64` chunk is read in full, excluding any chunk that follows the samples."""
    data = components("<i2")
    path = written(tmp_path / "x.wav", riff(fmt(), chunk(b"data", data)))
    with path.open("r+b") as file:
        file.seek((2 << 32) + path.stat().st_size)
        file.write(chunk(b"LIST", bytes(40)))
    (recording,) = open_wav(path, ReadOptions())
    assert recording.length == LENGTH + (2 << 32) // 4


@pytest.mark.parametrize("stated", [0, 0xFFFFFFFF, 1 << 30])
def test_unfinished_wav_file_is_read_to_its_end(tmp_path: Path, stated: int) -> None:
    """All complete samples are read, even if the header gives a wrong data size."""
    path = written(tmp_path / "x.wav", riff(fmt(), chunk(b"data", components("<i2")[:-2], stated)))
    loaded = load(path)
    assert loaded.capture.length == LENGTH - 1
    assert any("an incomplete sample" in note for note in loaded.notes)
    assert any("its header says" in note for note in loaded.notes) == (stated == 1 << 30)


def test_unfinished_rf64_file_is_read_to_its_end(tmp_path: Path) -> None:
    """Sizes of 0 in `ds64` are ignored, because recorders fill them in only when they close the file."""
    ds64 = chunk(b"ds64", struct.pack("<QQQI", 0, 0, 0, 0))
    content = riff(ds64, fmt(), chunk(b"data", components("<i2"), 0xFFFFFFFF), form=b"RF64")
    assert load(written(tmp_path / "x.wav", content)).capture.length == LENGTH


def test_samples_in_an_unfinished_wav_are_not_mistaken_for_a_chunk(tmp_path: Path) -> None:
    """Samples are read even if their first four bytes are printable ASCII, like a chunk id."""
    content = riff(fmt(bits=8), chunk(b"data", b"zzzz" + components("u1")[4:], 0))
    assert load(written(tmp_path / "x.wav", content)).capture.length == LENGTH


@pytest.mark.parametrize(
    ("name", "hour", "frequency", "where"),
    [
        ("x.wav", 12, FREQUENCY, "its `auxi` chunk"),
        ("SDRSharp_20240101_120001Z_145500000Hz_IQ.wav", 12, FREQUENCY, "its `auxi` chunk"),
        ("rec0_2024-01-01T12_00_00_003.wav", 17, FREQUENCY, "its name and its `auxi` chunk"),
        ("SDRSharp_20240101_120000Z_5800000000Hz_IQ.wav", 12, 5.8e9, "its name and its `auxi` chunk"),
    ],
)
def test_auxi_chunk_and_file_name_metadata_are_combined(
    tmp_path: Path, name: str, hour: int, frequency: float, where: str
) -> None:
    """The file name corrects a local time or an overflowed 32-bit frequency in the `auxi` chunk."""
    content = riff(fmt(), auxi(hour, int(frequency) % (1 << 32)), chunk(b"data", components("<i2")))
    loaded = load(written(tmp_path / name, content))
    assert (loaded.capture.capture_time, loaded.capture.center_frequency) == (TIME, frequency)
    assert f"{name}: using {frequency:.0f} Hz and the time from {where}" in loaded.notes


def test_each_pair_of_wav_channels_is_one_receiver(tmp_path: Path) -> None:
    """A four-channel WAV file is read as I and Q from two receivers."""
    pairs = np.frombuffer(components("<i2"), "<i2").reshape(-1, 2)
    path = written(tmp_path / "x.wav", riff(fmt(channels=4), chunk(b"data", np.hstack([pairs, pairs]).tobytes())))
    assert load(path).capture.array().shape == (2, LENGTH)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (riff(fmt(channels=1), chunk(b"data", bytes(64))), "1 channel.*audio"),
        (riff(fmt(tag=2, bits=4), chunk(b"data", bytes(64))), "convert the file to PCM or floating point"),
        (riff(chunk(b"data", bytes(64))), "`fmt ` chunk is missing or incomplete"),
        (riff(fmt(rate=0), chunk(b"data", bytes(64))), "sample rate is 0"),
        (riff(fmt()), "no sample"),
        (
            riff(fmt(), chunk(b"data", np.arange(64, dtype="<i2").repeat(2).tobytes())),
            "left and right channels are identical",
        ),
        (b"RIFF\0\0\0\0AVI LIST", "begins like a WAV file, but is not one"),
        (b"RIFF", "begins like a WAV file, but is not one"),
    ],
)
def test_wav_files_without_valid_iq_are_rejected(tmp_path: Path, content: bytes, message: str) -> None:
    """The error gives the file name and the reason. The file is never read as raw IQ instead."""
    for name in ("x.wav", "x.cs16"):
        if name == "x.cs16" and "RIFF" not in content[:4].decode():
            continue
        with pytest.raises(CaptureError, match=rf"{name}: .*{message}"):
            load(
                written(tmp_path / name, content), ReadOptions(sample_rate=48_000.0) if "no sample" in message else None
            )


def test_options_that_contradict_the_wav_header_are_rejected(tmp_path: Path) -> None:
    """A sample rate, datatype or channel count that differs from the WAV header raises an error."""
    path = written(tmp_path / "x.wav", riff(fmt(), chunk(b"data", components("<i2"))))
    for options in (ReadOptions(sample_rate=1e6), ReadOptions(datatype="cu8"), ReadOptions(channels=2)):
        with pytest.raises(CaptureError, match=r"x\.wav: .* in its header"):
            load(path, options)


def test_kiwisdr_timestamps_keep_nanosecond_precision(tmp_path: Path) -> None:
    """KiwiSDR timestamps are read with nanosecond precision.

    A block with a stale timestamp is skipped. A lost block splits the file into two captures.
    """
    loaded = load(kiwi(tmp_path))
    assert loaded.capture.length == LENGTH - 512
    assert any("skipping 1 block(s) with inconsistent timestamps" in note for note in loaded.notes)
    body = (tmp_path / "20240101T115950Z_145500000_NAME_iq.wav").read_bytes()
    lost = 4 * (8 + 10 + 8 + 2048)
    holed = written(tmp_path / "20240101T115950Z_145500000_B_iq.wav", body[: 36 + lost] + body[36 + lost + 2074 :])
    assert [load(holed, ReadOptions(capture=index)).capture.length for index in (0, 1)] == [3 * 512, 3 * 512]
    second = load(holed, ReadOptions(capture=1)).capture
    assert second.capture_time == "2024-01-01T12:00:00.042666667Z"


@pytest.mark.parametrize("age_s", [252, 254, 255])
def test_kiwisdr_timestamps_without_a_gnss_fix_are_ignored(tmp_path: Path, age_s: int) -> None:
    """Without a recent GNSS fix, the start time comes from the file name and no clock sigma is set."""
    place = receiver("NAME", latitude=45, longitude=7)
    loaded = load(kiwi(tmp_path, age_s), ReadOptions(receivers=(place,)))
    assert (loaded.capture.capture_time, loaded.capture.length) == ("2024-01-01T11:59:50.000000000Z", LENGTH)
    assert loaded.capture.receivers[0].time_sigma_ns is None
    assert any("ignoring 8 timestamp(s) without a recent GNSS fix" in note for note in loaded.notes)


@pytest.mark.parametrize(("age_s", "least_ns", "limit_ns"), [(0, 50, 100), (200, 1000, 5000)])
def test_kiwisdr_time_sigma_grows_with_the_age_of_the_gnss_fix(
    tmp_path: Path, age_s: int, least_ns: float, limit_ns: float
) -> None:
    """A KiwiSDR's timing sigma grows with the time since its last GNSS fix.

    The scatter of the timestamps cannot reveal this error, because they are extrapolated from that fix.
    """
    place = receiver("NAME", latitude=45, longitude=7)
    capture = load(kiwi(tmp_path, age_s), ReadOptions(receivers=(place,))).capture
    assert least_ns < (capture.receivers[0].time_sigma_ns or 0) < limit_ns


def test_gps_week_is_taken_from_the_time_option_if_the_name_has_no_date(tmp_path: Path) -> None:
    """If a KiwiSDR file name has no date, the GPS week is taken from `--time`.

    KiwiSDR timestamps count from the start of the GPS week, so an approximate date is needed.
    """
    path = kiwi(tmp_path).rename(tmp_path / "iq.wav")
    with pytest.raises(CaptureError, match="its name has no date: give the date with"):
        load(path)
    assert load(path, ReadOptions(capture_time="2024-01-02T00:00:00Z")).capture.capture_time == TIME


@pytest.mark.parametrize(
    ("name", "rate", "frequency", "time"),
    [
        ("SDRSharp_20240101_120000Z_145500000Hz_IQ.wav", None, 145.5e6, True),
        ("HDSDR_20240101_120000Z_7050kHz_RF.wav", None, 7.05e6, True),
        ("SDRuno_20240101_120000Z_88110kHz.wav", None, 88.11e6, True),
        ("SDRconnect_IQ_20240101_120000_100000000HZ.wav", None, 1e8, False),
        ("baseband_145500000Hz_12-00-00_01-01-2024.wav", None, 145.5e6, False),
        ("HackRF-20240101_120000-433_92MHz-2MSps-2MHz.complex", 2e6, 433.92e6, False),
        ("garage_433_92MHz.cf32", None, None, False),
        ("ch1_145MHz.cf32", None, 145e6, False),
        ("20240101T120000Z_77500_iq.wav", None, 77_500, True),
        ("20240101T120000Z_77500_HB9ODP_iq.wav", None, 77_500, True),
        ("gqrx_20240101_120000_145500000_48000_fc.raw", 48e3, 145.5e6, True),
        ("g001_433.92M_250k.cu8", 250e3, 433.92e6, False),
        ("20240101T120000Z_77500_NAME_iq.wav", None, 77_500.0, True),
        ("gqrx_20241301_120000_145500000_48000_fc.raw", 48e3, 145.5e6, False),
        ("rec0_2024-01-01T12_00_00_000.wav", None, None, True),
        ("holiday.wav", None, None, False),
    ],
)
def test_rate_frequency_and_time_are_parsed_from_file_names(
    name: str, rate: float | None, frequency: float | None, *, time: bool
) -> None:
    """File names written by common SDR programs are parsed. A time is used only if it is known to be UTC."""
    hints = hints_in_name(name)
    assert (hints.sample_rate, hints.center_frequency) == (rate, frequency)
    assert hints.start_ns == (1_704_110_400_000_000_000 if time else None)


def test_options_override_values_from_the_file_name(tmp_path: Path) -> None:
    """Values taken from a file name are reported in a note, and explicit options take precedence."""
    path = written(tmp_path / "g001_433.92M_250k.cu8", components("u1"))
    loaded = load(path)
    assert any("using 250000 S/s and 433920000 Hz from its name" in note for note in loaded.notes)
    other = load(path, ReadOptions(sample_rate=1e6, center_frequency=1e8))
    assert (other.capture.sample_rate, other.capture.center_frequency) == (1e6, 1e8)
    assert not any("from its name" in note and "Hz" in note for note in other.notes)


def test_each_recording_in_a_sigmf_archive_is_a_capture(tmp_path: Path) -> None:
    """Each recording in a SigMF archive is read as a separate capture.

    Other archive members are skipped with a note. A gzipped `.sigmf` file is rejected.
    """
    path = tmp_path / "two.sigmf"
    with tarfile.open(path, "w") as file:
        for name in ("a", "b"):
            meta = write_sigmf(tmp_path, name)
            for part in (meta, meta.with_suffix(".sigmf-data")):
                file.add(part, part.name)
        extra = tarfile.TarInfo("all.sigmf-collection")
        file.addfile(extra, io.BytesIO(b""))
    loaded = load(path, ReadOptions(capture=1))
    assert loaded.capture.length == LENGTH
    assert any("all.sigmf-collection is ignored" in note for note in load(path).notes)
    with tarfile.open(path, "w:gz") as file:
        file.add(meta, meta.name)
    with pytest.raises(CaptureError, match=r"two\.sigmf: not a SigMF archive"):
        load(path)


@pytest.mark.parametrize(
    ("suffix", "content"),
    [
        *product(
            ["npy", "npz", "sigmf", "sigmf.gz", "sigmf.xz", "sigmf.zip", "sigmf-meta", "sigmf-collection", "wav"],
            [b"", b"half a file", bytes(600), b"\x93NUMPY", b"PK\x03\x04"],
        ),
        ("mat", b"\x89HDF\r\n\x1a\n"),
        ("h5", b"half a file"),
    ],
    ids=lambda value: str(value)[:16],
)
def test_corrupt_files_are_reported_by_name(tmp_path: Path, suffix: str, content: bytes) -> None:
    """A corrupt file raises `CaptureError` rather than an exception from the underlying library."""
    path = written(tmp_path / f"iq.{suffix}", content)
    with pytest.raises(CaptureError, match=rf"iq\.{suffix}"):
        load(path)


@pytest.mark.parametrize("make", [npz, hdf5])
def test_arrays_above_the_unpacked_size_limit_are_rejected(tmp_path: Path, make: Callable[[Path], Path]) -> None:
    """The unpacked size has its own limit, because it can be a thousand times the size of a compressed file."""
    path, size = make(tmp_path), SAMPLES.nbytes
    with pytest.raises(CaptureError, match=r"bytes, but the limit is"):
        load(path, ReadOptions(unpacked_bytes=size - 1))
    assert load(path, ReadOptions(unpacked_bytes=size + 1000)).capture.samples.size


@pytest.mark.parametrize("name", [CRASHING[0], *(pytest.param(name, marks=pytest.mark.slow) for name in CRASHING[1:])])
def test_file_that_crashes_the_matlab_reader_raises_capture_error(name: str) -> None:
    """Files that crash SciPy's MATLAB reader do no harm, because the reader runs in a subprocess."""
    with pytest.raises(CaptureError, match=rf"{name}: not a readable MATLAB file"):
        load(DAMAGED / name)


def test_missing_h5py_gives_an_installation_hint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading HDF5 without h5py raises an error that shows the `pip install` command."""
    monkeypatch.setattr(arrays, "find_spec", lambda _: None)
    with pytest.raises(CaptureError, match=r"iq\.h5: HDF5 needs h5py: .* pip install .\.\[hdf5\]"):
        load(written(tmp_path / "iq.h5", b"\x89HDF\r\n\x1a\n"))


def test_npz_with_ambiguous_arrays_or_sample_rate_is_rejected(tmp_path: Path) -> None:
    """An archive is rejected if it has several complex arrays, or a missing or conflicting sample rate."""
    np.savez(tmp_path / "two.npz", a=SAMPLES, b=SAMPLES)
    with pytest.raises(CaptureError, match=r"two\.npz: it must contain exactly one complex array.* has 2.*a, b"):
        load(tmp_path / "two.npz", ReadOptions(sample_rate=RATE))
    np.savez(tmp_path / "one.npz", a=SAMPLES)
    with pytest.raises(CaptureError, match=r"one\.npz: its sample rate is unknown"):
        load(tmp_path / "one.npz")
    np.savez(tmp_path / "rate.npz", a=SAMPLES, fs=RATE)
    with pytest.raises(CaptureError, match=r"omit ReadOptions\.sample_rate .*header is wrong, write the file again"):
        load(tmp_path / "rate.npz", ReadOptions(sample_rate=1e6))


def test_the_command_lists_every_format() -> None:
    """`heimdall formats` prints a row per format."""
    ran = CliRunner().invoke(app, ["formats"])
    assert ran.exit_code == 0
    assert all(f"{file_format.name}  " in ran.stdout for file_format in FORMATS)
    assert set(MADE) == {file_format.name for file_format in FORMATS}


def test_real_kiwisdr_wav_matches_its_sigmf_conversion(recordings: Path) -> None:
    """The WAV and SigMF versions of a recording give the same start time, sample rate and samples."""
    name = "20200813T065220Z_77500_HB9ODP_iq.wav"
    capture = load(recordings / "kiwi-dcf77-2020-wav" / name, ReadOptions(window=Window(samples=1000))).capture
    other = load(
        recordings / "kiwi-dcf77-2020/dcf77_HB9ODP.sigmf-meta", ReadOptions(window=Window(samples=1000))
    ).capture
    assert (capture.capture_time, capture.center_frequency) == (other.capture_time, other.center_frequency)
    assert capture.sample_rate == pytest.approx(other.sample_rate, abs=1e-6)
    assert capture.body() == other.body()

"""A file of every format that `heimdall formats` lists, made here: rate, frequency, time, type and samples."""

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
from heimdall.cli import app
from heimdall.files.folders import files_in
from heimdall.files.readers import arrays
from heimdall.files.readers.hints import hints_in_name
from heimdall.files.readers.raw_iq import BY_SUFFIX
from heimdall.files.readers.wav import open_wav
from heimdall.files.sources import FORMATS
from tests.support.gnuradio import gr_header

RATE, LENGTH, TONE_HZ, FREQUENCY = 48_000.0, 4096, 9000.0, 145_500_000.0
SAMPLES = (0.5 * np.exp(2j * np.pi * TONE_HZ / RATE * np.arange(LENGTH))).astype(np.complex64)
TIME = "2024-01-01T12:00:00.000000000Z"
DAMAGED = Path(__file__).parent / "damaged"
CRASHING = sorted(path.name for path in DAMAGED.iterdir())


def components(kind: str) -> bytes:
    """The samples, interleaved, of a numpy type."""
    pairs = np.stack([SAMPLES.real, SAMPLES.imag], axis=1).astype(np.float64)
    number = np.dtype(kind)
    if number.kind == "f":
        return pairs.astype(number).tobytes()
    full = 2.0 ** (8 * number.itemsize - 1)
    if number.kind == "u":
        return np.rint(pairs * (full - 0.5) + full - 0.5).astype(number).tobytes()
    return np.rint(pairs * full).clip(-full, full - 1).astype(number).tobytes()


def chunk(name: bytes, content: bytes, size: int | None = None, order: str = "<") -> bytes:
    """A chunk of a RIFF file."""
    return (
        name + struct.pack(f"{order}I", len(content) if size is None else size) + content + b"\0" * (len(content) % 2)
    )


def fmt(tag: int = 1, bits: int = 16, channels: int = 2, rate: int = 48_000, order: str = "<") -> bytes:
    """A chunk `fmt `."""
    frame = channels * bits // 8
    return chunk(b"fmt ", struct.pack(f"{order}HHIIHH", tag, channels, rate, rate * frame, frame, bits), order=order)


def auxi(hour: int = 12, frequency: int = int(FREQUENCY)) -> bytes:
    """A chunk `auxi`: noon of New Year's Day 2024, 145.5 MHz."""
    start = (2024, 1, 1, 1, hour, 0, 0, 0)
    return chunk(b"auxi", struct.pack("<8H8H9I", *start, *start, frequency, *([0] * 8)))


def riff(*chunks: bytes, form: bytes = b"RIFF") -> bytes:
    """A WAV file."""
    body = b"WAVE" + b"".join(chunks)
    return form + struct.pack("<I", len(body) if form == b"RIFF" else 0xFFFFFFFF) + body


def write_sigmf(folder: Path, name: str) -> Path:
    """A SigMF recording of one receiver."""
    place = {"type": "Point", "coordinates": [7.6, 45.0]}
    info = {"core:datatype": "cf32_le", "core:sample_rate": RATE, "core:version": "1.2.0", "core:geolocation": place}
    captures = [{"core:sample_start": 0, "core:frequency": FREQUENCY, "core:datetime": TIME}]
    (folder / f"{name}.sigmf-meta").write_text(json.dumps({"global": info, "captures": captures, "annotations": []}))
    (folder / f"{name}.sigmf-data").write_bytes(SAMPLES.tobytes())
    return folder / f"{name}.sigmf-meta"


def collection(folder: Path) -> Path:
    """A SigMF collection of one stream."""
    write_sigmf(folder, "a")
    path = folder / "all.sigmf-collection"
    path.write_text(json.dumps({"collection": {"core:streams": [{"name": "a"}]}}))
    return path


def archive(folder: Path) -> Path:
    """A SigMF archive."""
    meta = write_sigmf(folder, "a")
    path = folder / "a.sigmf"
    with tarfile.open(path, "w") as file:
        for part in (meta, meta.with_suffix(".sigmf-data")):
            file.add(part, f"a/{part.name}")
    return path


def kiwi(folder: Path, fix_age_s: int = 1) -> Path:
    """A WAV file of a KiwiSDR: blocks of 512 samples, a stale stamp first; noon is 129,618 s of that GPS week."""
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
    """A recording of SDRangel; 24 bits are in the lower bits of 32."""
    header = struct.pack("<IQQII", int(RATE), int(FREQUENCY), time, bits, 0)
    content = components("<i2") if bits == 16 else (np.frombuffer(components("<i4"), "<i4") >> 8).tobytes()
    return written(folder / "x.sdriq", header + struct.pack("<I", zlib.crc32(header)) + content)


def portapack(folder: Path) -> Path:
    """A recording of a PortaPack."""
    (folder / "BBD_0001.TXT").write_text("sample_rate=48000\ncenter_frequency=145500000\n")
    return written(folder / "BBD_0001.C16", components("<i2"))


def npz(folder: Path) -> Path:
    """An archive of numpy arrays."""
    np.savez(folder / "iq.npz", iq=SAMPLES, sample_rate=RATE, center_frequency=FREQUENCY)
    return folder / "iq.npz"


def mat(folder: Path) -> Path:
    """A file of MATLAB's, version 5."""
    savemat(folder / "iq.mat", {"iq": SAMPLES[np.newaxis], "fs": RATE, "fc": FREQUENCY})
    return folder / "iq.mat"


def mat73(folder: Path) -> Path:
    """A file of MATLAB's, version 7.3: HDF5 behind 512 bytes, a complex number a record, the axes reversed."""
    h5py = pytest.importorskip("h5py")
    record = np.zeros((LENGTH, 1), [("real", "<f8"), ("imag", "<f8")])
    record["real"][:, 0], record["imag"][:, 0] = SAMPLES.real, SAMPLES.imag
    with h5py.File(folder / "iq.mat", "w", userblock_size=512) as file:
        file["iq"], file["fs"], file["fc"] = record, [[RATE]], [[FREQUENCY]]
    return folder / "iq.mat"


def hdf5(folder: Path) -> Path:
    """An HDF5 file with attributes."""
    h5py = pytest.importorskip("h5py")
    with h5py.File(folder / "iq.h5", "w") as file:
        file["iq"] = SAMPLES
        file.attrs["sample_rate"], file["iq"].attrs["center_freq"] = RATE, FREQUENCY
    return folder / "iq.h5"


def digital_rf(path: Path, data: np.ndarray, blocks: tuple[tuple[int, int], ...] = ((0, 0),)) -> Path:
    """A file of Digital RF; a block is its samples since noon, and its first row."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with pytest.importorskip("h5py").File(path, "w") as file:
        file["rf_data"] = data
        file["rf_data"].attrs.update(sample_rate_numerator=np.uint64(RATE), sample_rate_denominator=np.uint64(1))
        file["rf_data_index"] = np.array([(1_704_110_400 * int(RATE) + at, row) for at, row in blocks], np.uint64)
    return path


def written(path: Path, content: bytes) -> Path:
    """A file."""
    path.write_bytes(content)
    return path


def npy(folder: Path) -> Path:
    """A numpy array."""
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
"""A file of each format, and which of rate, frequency and time it says itself."""


@pytest.mark.parametrize("name", [one.name for one in FORMATS])
def test_every_format_is_read(tmp_path: Path, name: str) -> None:
    """The tone is at its frequency and level, on the right side; what the file says needs no option."""
    make, contained = MADE[name]
    path = make(tmp_path)
    options = ReadOptions(
        sample_rate=None if "r" in contained else RATE,
        center_frequency=None if "f" in contained else FREQUENCY,
        capture_time=None if "t" in contained else TIME,
    )
    capture = load(path, options).capture
    assert capture.sample_rate == pytest.approx(RATE, rel=1e-8)  # Stamps are whole nanoseconds.
    assert (capture.center_frequency, capture.capture_time) == (FREQUENCY, TIME)
    samples = capture.array()
    assert samples.shape[0] == 1
    assert np.abs(samples[0] - SAMPLES[: capture.length]).max() < 0.01
    capture.metadata()
    assert path in files_in(tmp_path).recordings or (name == "SigMF archive" and path.is_file())


@pytest.mark.parametrize(("bits", "time"), [(24, 1_704_110_400_000), (16, 1_704_110_400)])
def test_other_headers_of_sdrangel(tmp_path: Path, bits: int, time: int) -> None:
    """Samples of 24 bits have the same level; old files give the time in seconds."""
    capture = load(sdriq(tmp_path, bits, time)).capture
    assert (capture.length, capture.capture_time) == (LENGTH, TIME)
    assert np.abs(capture.array()[0] - SAMPLES).max() < 0.01


def test_a_damaged_header_of_sdrangel(tmp_path: Path) -> None:
    """Neither the header nor the samples are guessed, and options do not contradict the header."""
    path = sdriq(tmp_path)
    with pytest.raises(CaptureError, match="--rate"):
        load(path, ReadOptions(sample_rate=2 * RATE))
    content = path.read_bytes()
    for damaged in (content[:31], b"\1" + content[1:], b""):
        with pytest.raises(CaptureError, match="its header is damaged"):
            load(written(path, damaged))
    with pytest.raises(CaptureError, match="no samples"):
        load(written(path, content[:35]))


@pytest.mark.parametrize(("suffix", "datatype"), BY_SUFFIX.items())
def test_every_raw_suffix(tmp_path: Path, suffix: str, datatype: str) -> None:
    """A tone of the type that the suffix stands for is that tone."""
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
def test_types_of_wav(tmp_path: Path, tag: int, bits: int, kind: str, datatype: str) -> None:
    """PCM of 8 to 32 bits and floating point, in the plain and in the extensible form."""
    content = components("<i4" if kind == "24" else kind)
    if kind == "24":
        content = np.frombuffer(content, np.uint8).reshape(-1, 4)[:, 1:].tobytes()
    extensible = fmt(0xFFFE, bits)[8:] + struct.pack("<HHIH", 22, bits, 3, tag) + bytes(14)
    for form in (fmt(tag, bits), chunk(b"fmt ", extensible)):
        capture = load(written(tmp_path / "x.wav", riff(form, chunk(b"data", content)))).capture
        assert (capture.datatype, capture.length) == (datatype, LENGTH)
        assert np.abs(capture.array()[0] - SAMPLES).max() < 0.01


@pytest.mark.parametrize("form", [b"RF64", b"BW64"])
def test_files_of_more_than_four_gigabytes_say_so_in_ds64(tmp_path: Path, form: bytes) -> None:
    """What follows the samples is none."""
    data = components("<i2")
    ds64 = chunk(b"ds64", struct.pack("<QQQI", 0, len(data), LENGTH, 0))
    content = riff(ds64, fmt(), chunk(b"data", data, 0xFFFFFFFF), chunk(b"LIST", bytes(40)), form=form)
    assert load(written(tmp_path / "x.dat", content)).capture.length == LENGTH


def test_a_size_may_have_wrapped(tmp_path: Path) -> None:
    """Some recorders write more than 4 GiB without `ds64`. All samples are read, and no chunk after them."""
    data = components("<i2")
    path = written(tmp_path / "x.wav", riff(fmt(), chunk(b"data", data)))
    with path.open("r+b") as file:
        file.seek((2 << 32) + path.stat().st_size)
        file.write(chunk(b"LIST", bytes(40)))
    (recording,) = open_wav(path, ReadOptions())
    assert recording.length == LENGTH + (2 << 32) // 4


@pytest.mark.parametrize("stated", [0, 0xFFFFFFFF, 1 << 30])
def test_a_wav_file_that_was_never_finished(tmp_path: Path, stated: int) -> None:
    """The samples that are there are read."""
    path = written(tmp_path / "x.wav", riff(fmt(), chunk(b"data", components("<i2")[:-2], stated)))
    loaded = load(path)
    assert loaded.capture.length == LENGTH - 1
    assert any("an incomplete sample" in note for note in loaded.notes)
    assert any("its header says" in note for note in loaded.notes) == (stated == 1 << 30)


def test_an_unfinished_file_of_more_than_four_gigabytes(tmp_path: Path) -> None:
    """Recorders write the sizes in `ds64` at the end, and 0 before."""
    ds64 = chunk(b"ds64", struct.pack("<QQQI", 0, 0, 0, 0))
    content = riff(ds64, fmt(), chunk(b"data", components("<i2"), 0xFFFFFFFF), form=b"RF64")
    assert load(written(tmp_path / "x.wav", content)).capture.length == LENGTH


def test_samples_of_an_unfinished_file_may_look_like_a_chunk(tmp_path: Path) -> None:
    """The first four may be printable ASCII, as the name of a chunk."""
    content = riff(fmt(bits=8), chunk(b"data", b"zzzz" + components("u1")[4:], 0))
    assert load(written(tmp_path / "x.wav", content)).capture.length == LENGTH


@pytest.mark.parametrize(
    ("name", "hour", "frequency", "where"),
    [
        ("x.wav", 12, FREQUENCY, "its chunk auxi"),
        ("SDRSharp_20240101_120001Z_145500000Hz_IQ.wav", 12, FREQUENCY, "its chunk auxi"),
        ("rec0_2024-01-01T12_00_00_003.wav", 17, FREQUENCY, "its name and its chunk auxi"),
        ("SDRSharp_20240101_120000Z_5800000000Hz_IQ.wav", 12, 5.8e9, "its name and its chunk auxi"),
    ],
)
def test_auxi_is_read_with_the_name(tmp_path: Path, name: str, hour: int, frequency: float, where: str) -> None:
    """SDRangel writes local time, and frequencies have 32 bits; the sources are reported."""
    content = riff(fmt(), auxi(hour, int(frequency) % (1 << 32)), chunk(b"data", components("<i2")))
    loaded = load(written(tmp_path / name, content))
    assert (loaded.capture.capture_time, loaded.capture.center_frequency) == (TIME, frequency)
    assert f"{name}: {frequency:.0f} Hz, the time from {where}" in loaded.notes


def test_a_pair_of_channels_is_a_receiver(tmp_path: Path) -> None:
    """Four channels are I and Q of two receivers."""
    pairs = np.frombuffer(components("<i2"), "<i2").reshape(-1, 2)
    path = written(tmp_path / "x.wav", riff(fmt(channels=4), chunk(b"data", np.hstack([pairs, pairs]).tobytes())))
    assert load(path).capture.array().shape == (2, LENGTH)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (riff(fmt(channels=1), chunk(b"data", bytes(64))), "1 channel.*audio"),
        (riff(fmt(tag=2, bits=4), chunk(b"data", bytes(64))), "must be PCM or floating point"),
        (riff(chunk(b"data", bytes(64))), "without a complete `fmt ` chunk"),
        (riff(fmt(rate=0), chunk(b"data", bytes(64))), "sample rate is 0"),
        (riff(fmt()), "no sample"),
        (riff(fmt(), chunk(b"data", np.arange(64, dtype="<i2").repeat(2).tobytes())), "left and right are identical"),
        (b"RIFF\0\0\0\0AVI LIST", "begins like a WAV file, but is not one"),
        (b"RIFF", "begins like a WAV file, but is not one"),
    ],
)
def test_wav_files_that_are_no_iq(tmp_path: Path, content: bytes, message: str) -> None:
    """The message names the file and says why; options do not make raw IQ of it."""
    for name in ("x.wav", "x.cs16"):
        if name == "x.cs16" and "RIFF" not in content[:4].decode():
            continue
        with pytest.raises(CaptureError, match=rf"{name}: .*{message}"):
            load(
                written(tmp_path / name, content), ReadOptions(sample_rate=48_000.0) if "no sample" in message else None
            )


def test_options_that_contradict_a_wav_file(tmp_path: Path) -> None:
    """Its header is right, or the file is another one."""
    path = written(tmp_path / "x.wav", riff(fmt(), chunk(b"data", components("<i2"))))
    for options in (ReadOptions(sample_rate=1e6), ReadOptions(datatype="cu8"), ReadOptions(channels=2)):
        with pytest.raises(CaptureError, match=r"x\.wav: its header's"):
            load(path, options)


def test_stamps_of_a_kiwi_are_kept_to_the_nanosecond(tmp_path: Path) -> None:
    """A stale first stamp is none; what was lost between two blocks parts two captures."""
    loaded = load(kiwi(tmp_path))
    assert loaded.capture.length == LENGTH - 512
    assert any("1 block(s) with inconsistent time stamps: skipped" in note for note in loaded.notes)
    body = (tmp_path / "20240101T115950Z_145500000_NAME_iq.wav").read_bytes()
    lost = 4 * (8 + 10 + 8 + 2048)
    holed = written(tmp_path / "20240101T115950Z_145500000_B_iq.wav", body[: 36 + lost] + body[36 + lost + 2074 :])
    assert [load(holed, ReadOptions(capture=one)).capture.length for one in (0, 1)] == [3 * 512, 3 * 512]
    second = load(holed, ReadOptions(capture=1)).capture
    assert second.capture_time == "2024-01-01T12:00:00.042666667Z"


@pytest.mark.parametrize("age_s", [252, 254, 255])
def test_stamps_of_a_kiwi_without_a_fix_are_ignored(tmp_path: Path, age_s: int) -> None:
    """The server stamps on, from its start or the last fix; the time is that of the name, and no accuracy is stated."""
    place = receiver("NAME", latitude=45, longitude=7)
    loaded = load(kiwi(tmp_path, age_s), ReadOptions(receivers=(place,)))
    assert (loaded.capture.capture_time, loaded.capture.length) == ("2024-01-01T11:59:50.000000000Z", LENGTH)
    assert loaded.capture.receivers[0].time_sigma_ns is None
    assert any("8 time stamp(s) without a recent GNSS fix: ignored" in note for note in loaded.notes)


@pytest.mark.parametrize(("age_s", "least_ns", "limit_ns"), [(0, 50, 100), (200, 1000, 5000)])
def test_stamps_of_a_kiwi_are_no_better_than_its_fix(
    tmp_path: Path, age_s: int, least_ns: float, limit_ns: float
) -> None:
    """They are extrapolated from the last fix, and therefore lie exactly on a line."""
    place = receiver("NAME", latitude=45, longitude=7)
    capture = load(kiwi(tmp_path, age_s), ReadOptions(receivers=(place,))).capture
    assert least_ns < (capture.receivers[0].time_sigma_ns or 0) < limit_ns


def test_stamps_without_a_week_take_it_from_the_user(tmp_path: Path) -> None:
    """They count from the beginning of a week; a rough time tells which."""
    path = kiwi(tmp_path).rename(tmp_path / "iq.wav")
    with pytest.raises(CaptureError, match="which its name does not give: give --time"):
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
def test_what_names_tell(name: str, rate: float | None, frequency: float | None, time: bool) -> None:  # noqa: FBT001
    """Rate and frequency of the programs that write them; a time only where it is UTC."""
    hints = hints_in_name(name)
    assert (hints.sample_rate, hints.center_frequency) == (rate, frequency)
    assert hints.start_ns == (1_704_110_400_000_000_000 if time else None)


def test_an_option_goes_before_a_name(tmp_path: Path) -> None:
    """A name is easily wrong; what is taken from it is said."""
    path = written(tmp_path / "g001_433.92M_250k.cu8", components("u1"))
    loaded = load(path)
    assert any("250000 S/s, 433920000 Hz from its name" in note for note in loaded.notes)
    other = load(path, ReadOptions(sample_rate=1e6, center_frequency=1e8))
    assert (other.capture.sample_rate, other.capture.center_frequency) == (1e6, 1e8)
    assert not any("from its name" in note and "Hz" in note for note in other.notes)


def test_several_recordings_in_an_archive(tmp_path: Path) -> None:
    """Each is a capture; what is no recording is left out by name, and a compressed one is refused."""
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
    assert any("all.sigmf-collection: ignored" in note for note in load(path).notes)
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
def test_damaged_files_are_named(tmp_path: Path, suffix: str, content: bytes) -> None:
    """No reader's own error reaches the user."""
    path = written(tmp_path / f"iq.{suffix}", content)
    with pytest.raises(CaptureError, match=rf"iq\.{suffix}"):
        load(path)


@pytest.mark.parametrize("make", [npz, hdf5])
def test_arrays_that_are_too_large_when_unpacked(tmp_path: Path, make: Callable[[Path], Path]) -> None:
    """A compressed file can be a thousandth of its array, so the array has a limit of its own."""
    path, size = make(tmp_path), SAMPLES.nbytes
    with pytest.raises(CaptureError, match=r"bytes when unpacked; the limit is"):
        load(path, ReadOptions(unpacked_bytes=size - 1))
    assert load(path, ReadOptions(unpacked_bytes=size + 1000)).capture.samples.size


@pytest.mark.parametrize("name", [CRASHING[0], *(pytest.param(one, marks=pytest.mark.slow) for one in CRASHING[1:])])
def test_what_crashes_its_reader_crashes_nobody_else(name: str) -> None:
    """SciPy's reader of MATLAB files dies of these, in a process of its own."""
    with pytest.raises(CaptureError, match=rf"{name}: not a readable MATLAB file"):
        load(DAMAGED / name)


def test_hdf5_without_its_library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The message says what to install."""
    monkeypatch.setattr(arrays, "find_spec", lambda _: None)
    with pytest.raises(CaptureError, match=r"iq\.h5: HDF5 needs h5py: .* pip install .\.\[hdf5\]"):
        load(written(tmp_path / "iq.h5", b"\x89HDF\r\n\x1a\n"))


def test_arrays_that_say_too_little_or_too_much(tmp_path: Path) -> None:
    """One complex array; which are there is said."""
    np.savez(tmp_path / "two.npz", a=SAMPLES, b=SAMPLES)
    with pytest.raises(CaptureError, match=r"two\.npz: 2 complex arrays.*a, b"):
        load(tmp_path / "two.npz", ReadOptions(sample_rate=RATE))
    np.savez(tmp_path / "one.npz", a=SAMPLES)
    with pytest.raises(CaptureError, match=r"one\.npz: its sample rate is unknown"):
        load(tmp_path / "one.npz")
    np.savez(tmp_path / "rate.npz", a=SAMPLES, fs=RATE)
    with pytest.raises(CaptureError, match="omit --rate"):
        load(tmp_path / "rate.npz", ReadOptions(sample_rate=1e6))


def test_the_command_lists_every_format() -> None:
    """`heimdall formats` prints a row per format."""
    ran = CliRunner().invoke(app, ["formats"])
    assert ran.exit_code == 0
    assert all(f"{one.name}  " in ran.stdout for one in FORMATS)
    assert set(MADE) == {one.name for one in FORMATS}


def test_real_kiwis_say_when_to_the_nanosecond(recordings: Path) -> None:
    """The same session as SigMF and as the receiver wrote it: one start, one rate."""
    name = "20200813T065220Z_77500_HB9ODP_iq.wav"
    capture = load(recordings / "kiwi-dcf77-2020-wav" / name, ReadOptions(window=Window(samples=1000))).capture
    other = load(
        recordings / "kiwi-dcf77-2020/dcf77_HB9ODP.sigmf-meta", ReadOptions(window=Window(samples=1000))
    ).capture
    assert (capture.capture_time, capture.center_frequency) == (other.capture_time, other.center_frequency)
    assert capture.sample_rate == pytest.approx(other.sample_rate, abs=1e-6)
    assert capture.body() == other.body()

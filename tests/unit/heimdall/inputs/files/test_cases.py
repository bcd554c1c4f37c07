"""Tests on small recordings that reproduce the quirks of real recording software."""

from pathlib import Path

import numpy as np
import pytest

from heimdall import CaptureError, ReadOptions, Window, load
from heimdall.inputs.files.folders import files_in
from heimdall.inputs.files.formats import check, open_sources
from heimdall.inputs.files.windows import Windows
from heimdall.inputs.receivers.table import read_receivers
from tests.support.odd_recordings import write_odd_recordings

NOON = "2024-01-01T00:00:00.000000000Z"


@pytest.fixture(scope="module")
def cases(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Write the quirky recordings and return their folder."""
    return write_odd_recordings(tmp_path_factory.mktemp("odd"))


@pytest.mark.parametrize(
    ("name", "jobs"), [("twocaps", 10), ("ok", 9), ("tuples", 9), ("hashwrong", 9), ("subdir", 10)]
)
def test_sigmf_collections_yield_the_expected_number_of_windows(cases: Path, name: str, jobs: int) -> None:
    """Every capture segment is split into 100 ms windows, and a wrong hash produces a note."""
    sources = open_sources(cases / f"coll/{name}.sigmf-collection", ReadOptions())
    assert sum(Windows(0.1).count(source.duration_s) for source in sources) == jobs
    for source in sources:
        check(source)
    noted = any("hash does not match" in note for source in sources for note in source.notes)
    assert noted == (name in {"hashwrong", "subdir"})


@pytest.mark.parametrize(("folder", "recordings"), [("ncdheader", 1), ("midrun", 3)])
def test_folder_scan_finds_each_recording_once(cases: Path, folder: str, recordings: int) -> None:
    """A data file with a header is not listed as a separate recording, and old-style extensions are accepted."""
    found = files_in(cases / folder)
    sources = [source for file in found.recordings for source in open_sources(file, ReadOptions())]
    for source in sources:
        check(source)
    assert (len(sources), found.others) == (recordings, [])


def test_invalid_recording_does_not_block_the_rest_of_its_folder(cases: Path) -> None:
    """The valid recordings in a folder can be opened, and the invalid one is reported by name."""
    opened, refused = [], []
    for file in files_in(cases / "watch").recordings:
        try:
            opened += open_sources(file, ReadOptions())
        except CaptureError as error:
            refused.append(str(error))
    assert [source.name for source in opened] == ["later", "ok"]
    assert len(refused) == 1
    assert "z_bad.sigmf-meta" in refused[0]


@pytest.mark.parametrize(
    ("name", "time", "note"),
    [
        ("geo_foreign", NOON, "ignored: ntia-location:fix_quality"),
        ("geo_bbox", NOON, "ignored: bbox"),
        ("geo_4", NOON, "further coordinates are ignored"),
        ("cap_at_end", None, "capture 1, which contains no samples"),
        ("cap_dup", None, "capture 0, which contains no samples"),
        ("bom", NOON, None),
        ("nan_json", NOON, None),
        ("ext_dict", NOON, None),
        ("ext_strings", NOON, None),
        ("dt_01", NOON, None),
        ("dt_04", NOON, None),
        ("dt_05", "2024-01-01T00:01:00.000000000Z", None),
        ("type_cf32", NOON, "little-endian"),
        ("type_CF32_LE", NOON, None),
        ("type_complex64", NOON, "little-endian"),
        ("UPPER", NOON, None),
        ("ncd_sub", NOON, None),
        ("ok", NOON, None),
        ("sha_bad", NOON, "hash does not match"),
    ],
)
def test_non_standard_sigmf_recordings_are_read(cases: Path, name: str, time: str | None, note: str | None) -> None:
    """Each recording is read in full with the right datatype and time, and any note includes the file name."""
    suffix = ".SIGMF-META" if name.isupper() else ".sigmf-meta"
    loaded = load(cases / f"sigmf/{name}{suffix}")
    loaded.capture.metadata()
    assert (loaded.capture.length, loaded.capture.datatype, loaded.capture.capture_time) == (4096, "cf32_le", time)
    assert len(loaded.notes) == (note is not None)
    assert all(note in text and name in text for text in loaded.notes if note)


@pytest.mark.parametrize("path", ["sigmf/sha_bad.sigmf-meta", "coll/hashwrong.sigmf-collection"])
def test_wrong_hash_is_an_error_with_the_verify_option(cases: Path, path: str) -> None:
    """`--verify` turns a hash mismatch from a note into an error."""
    with pytest.raises(CaptureError, match="hash does not match"):
        load(cases / path, ReadOptions(verify=True))


@pytest.mark.parametrize(
    ("name", "frequency", "time"),
    [
        ("SDRSharp_20240101_120000Z_145500000Hz_IQ.wav", 145.5e6, "2024-01-01T12:00:00.000000000Z"),
        ("g001_433.92M_48k.cu8", 433.92e6, None),
    ],
)
def test_self_describing_files_need_no_options(cases: Path, name: str, frequency: float, time: str | None) -> None:
    """Sample rate, frequency and time are taken from the file or its name, and the spectrum is not inverted."""
    capture = load(cases / "raw" / name, ReadOptions(window=Window(samples=48_000))).capture
    assert (capture.sample_rate, capture.length) == (48_000, 48_000)
    assert (capture.center_frequency, capture.capture_time) == (frequency, time)
    assert int(np.argmax(np.abs(np.fft.fft(capture.array()[0])))) == 9000


def test_16_bit_raw_files_are_recognised_and_12_bit_data_is_scaled(cases: Path) -> None:
    """UHD and PortaPack suffixes are recognised, and `--bits 12` scales 12-bit samples stored in 16 bits."""
    for name in ("x.sc16", "x.c16"):
        assert load(cases / "raw" / name, ReadOptions(sample_rate=48e3)).capture.datatype == "ci16_le"
    low = load(cases / "raw/q11.cs16", ReadOptions(sample_rate=48e3))
    full = load(cases / "raw/q11.cs16", ReadOptions(sample_rate=48e3, bits=12))
    assert any("give ReadOptions(bits=12)" in note for note in low.notes)
    assert 10 * np.log10(np.mean(np.abs(full.capture.array()) ** 2)) == pytest.approx(-6.0, abs=0.1)


def test_geojson_receiver_files_from_gis_tools_are_read(cases: Path) -> None:
    """Files written by QGIS and similar tools are accepted, but `properties` given as a list is rejected."""
    for name in ("bbox", "multi", "qgis"):
        (rx,) = read_receivers(cases / f"rx_{name}.geojson")
        assert rx.geolocation.coordinates[:2] == (7.6, 45.0)
    with pytest.raises(CaptureError, match="its properties an object"):
        read_receivers(cases / "rx_propslist.geojson")

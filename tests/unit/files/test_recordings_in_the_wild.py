"""Recordings that deviate from the specifications are read, or refused with the file name."""

import hashlib
import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall import CaptureError, ReadOptions, load
from heimdall.files.folders import files_in
from heimdall.files.sources import check, open_sources
from heimdall.files.windows import Windows

RATE = 48_000
LENGTH = 4096
SAMPLES = (0.5 * np.exp(2j * np.pi * 9000 / RATE * np.arange(LENGTH))).astype(np.complex64)
PLACE = {"type": "Point", "coordinates": [7.6, 45.0, 250.0]}
OK = {"core:sample_start": 0, "core:datetime": "2024-01-01T00:00:00Z"}


def write(folder: Path, name: str = "x", *, text: str | None = None, **changes: Any) -> Path:
    """Write a recording of one channel with these captures and global fields, where `__` stands for a colon."""
    captures = changes.pop("captures", [OK])
    info = {"core:datatype": "cf32_le", "core:sample_rate": RATE, "core:version": "1.2.0"}
    info |= {key.replace("__", ":"): value for key, value in changes.items()}
    meta = folder / f"{name}.sigmf-meta"
    document = json.dumps({"global": info, "captures": captures, "annotations": []})
    meta.write_text(document if text is None else text.replace("DOCUMENT", document[1:-1]), encoding="utf-8")
    meta.with_suffix(".sigmf-data").write_bytes(SAMPLES.tobytes())
    return meta


def collection(folder: Path, streams: list[Any], name: str = "all") -> Path:
    """Write a collection of streams."""
    path = folder / f"{name}.sigmf-collection"
    path.write_text(json.dumps({"collection": {"core:streams": streams}}))
    return path


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("2024-01-01 00:00:00Z", "2024-01-01T00:00:00.000000000Z"),
        ("2024-01-01T00:00:00+0000", "2024-01-01T00:00:00.000000000Z"),
        ("2024-01-01T02:00:00.5+02", "2024-01-01T00:00:00.500000000Z"),
        ("2024-01-01T00:00:00,25 UTC", "2024-01-01T00:00:00.250000000Z"),
        ("2016-12-31T23:59:60.1Z", "2017-01-01T00:00:00.100000000Z"),
    ],
)
def test_instants_as_recorders_write_them(tmp_path: Path, written: str, read: str) -> None:
    """A space instead of T, a zone without a colon; a leap second is read as the next second."""
    meta = write(tmp_path, captures=[OK | {"core:datetime": written}])
    assert load(meta).capture.capture_time == read


@pytest.mark.parametrize("written", ["2024-01-01T00:00:61Z", "noon", "2024-13-01T00:00:00Z", "9999-12-31T23:59:60Z"])
def test_no_instants(tmp_path: Path, written: str) -> None:
    """The message names the file and the field."""
    meta = write(tmp_path, captures=[OK | {"core:datetime": written}])
    with pytest.raises(
        CaptureError, match=r"x\.sigmf-meta: captures/0/core:datetime|x: a time .* outside the calendar"
    ):
        check(open_sources(meta, ReadOptions())[0])


@pytest.mark.parametrize("datatype", ["cf32", "CF32_LE", "complex64", "fc32", "cf32le"])
def test_datatypes_by_other_names(tmp_path: Path, datatype: str) -> None:
    """The samples are sent with SigMF's datatype, and an assumed byte order is reported."""
    loaded = load(write(tmp_path, core__datatype=datatype))
    assert loaded.capture.datatype == "cf32_le"
    loaded.capture.metadata()
    assert any("little-endian" in note for note in loaded.notes) == (not datatype.lower().endswith("le"))


@pytest.mark.parametrize("text", ["\ufeff{DOCUMENT}", '{DOCUMENT, "x": NaN}', '{DOCUMENT, "x": [-Infinity, 1e999]}'])
def test_json_as_programs_write_it(tmp_path: Path, text: str) -> None:
    """A byte order mark and literals outside the JSON standard are accepted."""
    assert load(write(tmp_path, text=text)).capture.length == LENGTH


@pytest.mark.parametrize("extensions", [{"antenna": "0.9.0"}, ["antenna"], [{"name": "antenna", "version": "1"}], None])
def test_extensions_of_old_dialects(tmp_path: Path, extensions: Any) -> None:
    """They are converted to the form of the wire."""
    capture = load(write(tmp_path, core__extensions=extensions)).capture
    declared = capture.metadata()["global"].get("core:extensions", [])
    assert [one["name"] for one in declared] == (["antenna"] if extensions else [])


@pytest.mark.parametrize(
    ("members", "note"),
    [
        ({"ntia-location:fix_quality": 3}, "ignored: ntia-location:fix_quality"),
        ({"bbox": [7.6, 45, 7.6, 45]}, "ignored: bbox"),
        ({"coordinates": [7.6, 45.0, 250.0, 1.0]}, "coordinates after longitude, latitude and altitude"),
    ],
)
def test_places_with_more_than_a_position(tmp_path: Path, members: dict[str, Any], note: str) -> None:
    """The position is read, and ignored members are reported with the file name."""
    loaded = load(write(tmp_path, core__geolocation=PLACE | members))
    assert loaded.capture.receivers[0].geolocation.coordinates == (7.6, 45.0, 250.0)
    assert any(note in one and "x.sigmf-meta" in one for one in loaded.notes)


@pytest.mark.parametrize(
    ("starts", "lengths"),
    [((0, LENGTH), [LENGTH]), ((0, 0), [LENGTH]), ((0, 99 * LENGTH), [LENGTH]), ((7, 9), [4089])],
)
def test_captures_that_hold_nothing(tmp_path: Path, starts: tuple[int, ...], lengths: list[int]) -> None:
    """The existing samples are used, and an empty capture is reported."""
    meta = write(tmp_path, captures=[{"core:sample_start": one} for one in starts])
    sources = open_sources(meta, ReadOptions())
    assert [round(one.duration_s * RATE) for one in sources] == lengths
    assert any("contains no samples" in note for note in sources[0].notes) == (starts != (7, 9))


def test_a_tail_that_is_no_sample_is_noted(tmp_path: Path) -> None:
    """An interrupted recorder may leave a partial sample."""
    meta = write(tmp_path)
    data = meta.with_suffix(".sigmf-data")
    data.write_bytes(data.read_bytes()[:-3])
    loaded = load(meta)
    assert loaded.capture.length == LENGTH - 1
    assert any("the last 5 bytes are an incomplete sample" in note for note in loaded.notes)


def test_upper_case_suffixes(tmp_path: Path) -> None:
    """Memory cards often have them."""
    meta = write(tmp_path)
    for file in (meta, meta.with_suffix(".sigmf-data")):
        file.rename(tmp_path / file.name.upper())
    assert load(tmp_path / "X.SIGMF-META").capture.length == LENGTH


@pytest.mark.parametrize("dataset", ["../x.bin", "/etc/passwd", "", "a/../../b", "sub\0x", "x" * 300, ".", "sub"])
def test_datasets_that_are_elsewhere_are_refused(tmp_path: Path, dataset: str) -> None:
    """The message names the file; a folder is not a dataset."""
    (tmp_path / "sub").mkdir()
    meta = write(tmp_path, core__dataset=dataset)
    if dataset:
        with pytest.raises(CaptureError, match=r"x\.sigmf-meta"):
            load(meta)
    else:
        assert load(meta).capture.length == LENGTH


def test_a_dataset_below_its_folder_is_read(tmp_path: Path) -> None:
    """It is not in the specification, but such recordings exist."""
    meta = write(tmp_path, core__dataset="sub/x.bin")
    (tmp_path / "sub").mkdir()
    meta.with_suffix(".sigmf-data").rename(tmp_path / "sub/x.bin")
    assert load(meta).capture.length == LENGTH


def test_what_contradicts_the_file_is_refused(tmp_path: Path) -> None:
    """Options are never ignored; one that agrees with the file is accepted."""
    meta = write(tmp_path)
    with pytest.raises(CaptureError, match="core:datatype is cf32_le: omit --datatype ci16_le"):
        load(meta, ReadOptions(datatype="ci16_le"))
    with pytest.raises(CaptureError, match=r"core:datetime is 2024.*omit --time"):
        load(meta, ReadOptions(capture_time="2025-01-01T00:00:00Z"))
    assert load(meta, ReadOptions(datatype="CF32", capture_time="2024-01-01 00:00:00")).capture.length == LENGTH


def test_hashes_are_checked(tmp_path: Path) -> None:
    """A wrong hash is reported; with `--verify`, wrong and missing hashes are errors."""
    right = hashlib.sha512(SAMPLES.tobytes()).hexdigest()
    assert load(write(tmp_path, core__sha512=right), ReadOptions(verify=True)).notes == ()
    wrong = write(tmp_path, core__sha512="0" * 128)
    assert "does not match it" in load(wrong).notes[0]
    with pytest.raises(CaptureError, match=r"core:sha512: .*x\.sigmf-data does not match it"):
        load(wrong, ReadOptions(verify=True))
    assert "nothing to verify" in load(write(tmp_path), ReadOptions(verify=True)).notes[0]


@pytest.fixture
def streams(tmp_path: Path) -> Path:
    """Write recordings of two receivers, the second with a gap."""
    write(tmp_path, "a", core__geolocation=PLACE)
    halves = [OK, {"core:sample_start": LENGTH // 2, "core:datetime": "2024-01-01T00:00:00.04275Z"}]
    write(tmp_path, "c", core__geolocation=PLACE, captures=halves)
    return tmp_path


def test_every_capture_of_every_stream_is_published(streams: Path) -> None:
    """Each span shared by all streams is a source, so that nothing is lost."""
    sources = open_sources(collection(streams, ["a", "c"]), ReadOptions())
    assert [one.name for one in sources] == ["all.0", "all.1"]
    assert sum(Windows(0.01).count(one.duration_s) for one in sources) == 8
    second = sources[1].read(next(iter(Windows(0.01).stretches(0.04))), None)
    assert second.capture_time == "2024-01-01T00:00:00.042750000Z"
    assert np.array_equal(second.array(), [SAMPLES[LENGTH // 2 + late :][:480] for late in (4, 0)])


def test_streams_keep_their_gaps_whatever_they_list(streams: Path) -> None:
    """Each stream is aligned by the times of its captures, so samples to locate do not join these."""
    halves = [OK, {"core:sample_start": LENGTH // 2, "core:datetime": "2024-01-01T00:00:01Z"}]
    listed = [{"sample_start": 0, "sample_count": LENGTH}]
    for name in ("a", "c"):
        write(streams, name, core__geolocation=PLACE, captures=halves, heimdall__samples=listed)
    assert len(open_sources(collection(streams, ["a", "c"]), ReadOptions())) == 2


def test_spans_that_are_left_out_are_named(streams: Path) -> None:
    """These are spans where only one receiver retuned, and captures without a time."""
    halves = [OK, {"core:sample_start": 2048, "core:datetime": "2024-01-01T00:00:00.0427Z", "core:frequency": 1e6}]
    write(streams, "c", core__geolocation=PLACE, captures=[*halves, {"core:sample_start": 4000, "core:frequency": 2e6}])
    (source,) = open_sources(collection(streams, ["a", "c"]), ReadOptions())
    assert any("different core:frequency, ignored: a None, c 1000000.0" in note for note in source.notes)
    assert any("c: capture 2 has no core:datetime: ignored" in note for note in source.notes)


@pytest.mark.parametrize("form", [lambda name, sha: [name, sha], lambda name, sha: {"name": name, "hash": sha}])
def test_streams_of_both_dialects_and_their_hashes(streams: Path, form: Any) -> None:
    """Pairs of SigMF 1.0 and objects of 1.2; a wrong hash is reported, or an error."""
    sha = {name: hashlib.sha512((streams / f"{name}.sigmf-meta").read_bytes()).hexdigest() for name in "ac"}
    good = collection(streams, [form(name, sha[name]) for name in "ac"])
    assert not [note for note in load(good).notes if "hash" in note]
    bad = collection(streams, [form("a", "0" * 128), form("c", sha["c"])])
    assert any("hash of a" in note for note in load(bad).notes)
    with pytest.raises(CaptureError, match="hash of a"):
        load(bad, ReadOptions(verify=True))


@pytest.mark.parametrize("name", ["../a", "/a", "sub/none", "", "a\0"])
def test_streams_that_are_elsewhere_are_refused(streams: Path, name: str) -> None:
    """The message names the collection or the stream."""
    with pytest.raises(CaptureError, match=r"all\.sigmf-collection|none\.sigmf-meta"):
        open_sources(collection(streams, [name, "c"]), ReadOptions())


@pytest.mark.parametrize("mark", [b"RIFF", b"RF64", b"BW64", b"RIFX"])
def test_a_wav_file_is_never_raw(tmp_path: Path, mark: bytes) -> None:
    """Its header would be read as samples, and an odd length would swap I and Q."""
    (tmp_path / "iq.cs16").write_bytes(mark + bytes(60))
    with pytest.raises(CaptureError, match=r"iq\.cs16: it begins like a WAV file, but is not one"):
        load(tmp_path / "iq.cs16", ReadOptions(sample_rate=RATE))
    meta = write(tmp_path, core__dataset="iq.cs16")
    with pytest.raises(CaptureError, match="core:header_bytes is missing"):
        load(meta)


def test_twelve_bits_are_brought_to_full_scale(tmp_path: Path) -> None:
    """With 12 of 16 bits used, -30 dBFS become -6 dBFS; without the option there is a message."""
    values = np.stack([SAMPLES.real, SAMPLES.imag], axis=1)
    (tmp_path / "q11.cs16").write_bytes(np.rint(values * 2048).astype("<i2").tobytes())
    low = load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE))
    assert any("give --bits 12" in note for note in low.notes)
    full = load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE, bits=12))
    for loaded, dbfs in ((low, -30.1), (full, -6.0)):
        assert 10 * np.log10(np.mean(np.abs(loaded.capture.array()) ** 2)) == pytest.approx(dbfs, abs=0.1)
    assert not any("--bits" in note for note in full.notes)
    with pytest.raises(CaptureError, match="more than its header or --bits says"):
        load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE, bits=8))
    with pytest.raises(CaptureError, match="--bits 12 applies to ci16"):
        load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE, bits=12, datatype="cf32_le"))


def test_a_dataset_of_any_name_is_no_recording_of_its_own(tmp_path: Path) -> None:
    """Its header would be published as samples; the same holds while its metadata are still being written."""
    write(tmp_path, "roof", core__dataset="other.cs16")
    (tmp_path / "roof.sigmf-data").rename(tmp_path / "other.cs16")
    write(tmp_path, "half", text="{")
    (tmp_path / "half.sigmf-data").rename(tmp_path / "half.cf32")
    (tmp_path / "alone.cf32").write_bytes(bytes(8))
    assert [one.name for one in files_in(tmp_path).recordings] == ["alone.cf32", "half.sigmf-meta", "roof.sigmf-meta"]


def test_files_that_are_left_out_of_a_folder_are_named(tmp_path: Path) -> None:
    """The message has their number and the first names."""
    write(tmp_path)
    for number in range(7):
        (tmp_path / f"notes{number}.txt").touch()
    (tmp_path / "lonely.sigmf-data").touch()
    note = files_in(tmp_path).note(tmp_path)
    assert note is not None
    assert "8 file(s) ignored, as their names are not those of recordings: lonely.sigmf-data, notes0.txt" in note
    assert note.endswith("and 3 more")


def test_what_could_not_be_sent_is_reported_by_name(tmp_path: Path) -> None:
    """The check comes before anything of a folder is published."""
    required = [{"name": "other", "version": "1.0.0", "optional": False}]
    (source,) = open_sources(write(tmp_path, "b", core__extensions=required), ReadOptions())
    with pytest.raises(CaptureError, match=r"^b: .*extension 'other' is not optional"):
        check(source)

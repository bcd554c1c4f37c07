"""Tests that recordings which deviate from their specification are either read or clearly rejected."""

import hashlib
import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall import CaptureError, ReadOptions, load
from heimdall.inputs.files.folders import files_in
from heimdall.inputs.files.formats import check, open_sources
from heimdall.inputs.files.windows import Windows

RATE = 48_000
LENGTH = 4096
SAMPLES = (0.5 * np.exp(2j * np.pi * 9000 / RATE * np.arange(LENGTH))).astype(np.complex64)
PLACE = {"type": "Point", "coordinates": [7.6, 45.0, 250.0]}
OK = {"core:sample_start": 0, "core:datetime": "2024-01-01T00:00:00Z"}


def write(folder: Path, name: str = "x", *, text: str | None = None, **changes: Any) -> Path:
    """Write a single-channel SigMF recording.

    `changes` overrides `captures` or global fields, with `__` standing for the colon in a field name.
    """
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
def test_non_standard_datetime_formats_are_accepted(tmp_path: Path, written: str, read: str) -> None:
    """Common variants of ISO 8601 are accepted, and a leap second is read as the following second."""
    meta = write(tmp_path, captures=[OK | {"core:datetime": written}])
    assert load(meta).capture.capture_time == read


@pytest.mark.parametrize("written", ["2024-01-01T00:00:61Z", "noon", "2024-13-01T00:00:00Z", "9999-12-31T23:59:60Z"])
def test_invalid_datetimes_are_rejected(tmp_path: Path, written: str) -> None:
    """The error for an invalid `core:datetime` identifies the recording."""
    meta = write(tmp_path, captures=[OK | {"core:datetime": written}])
    with pytest.raises(
        CaptureError, match=r"x\.sigmf-meta: captures/0/core:datetime|x: the time is .* outside the years"
    ):
        check(open_sources(meta, ReadOptions())[0])


@pytest.mark.parametrize("datatype", ["cf32", "CF32_LE", "complex64", "fc32", "cf32le"])
def test_datatype_aliases_are_accepted(tmp_path: Path, datatype: str) -> None:
    """An alias is converted to the SigMF datatype, with a note if the byte order had to be assumed."""
    loaded = load(write(tmp_path, core__datatype=datatype))
    assert loaded.capture.datatype == "cf32_le"
    loaded.capture.metadata()
    assert any("little-endian" in note for note in loaded.notes) == (not datatype.lower().endswith("le"))


@pytest.mark.parametrize("text", ["\ufeff{DOCUMENT}", '{DOCUMENT, "x": NaN}', '{DOCUMENT, "x": [-Infinity, 1e999]}'])
def test_non_standard_json_is_accepted(tmp_path: Path, text: str) -> None:
    """A byte order mark and literals outside the JSON standard are accepted."""
    assert load(write(tmp_path, text=text)).capture.length == LENGTH


@pytest.mark.parametrize("extensions", [{"antenna": "0.9.0"}, ["antenna"], [{"name": "antenna", "version": "1"}], None])
def test_legacy_forms_of_core_extensions_are_accepted(tmp_path: Path, extensions: Any) -> None:
    """Extensions declared as a mapping or as a list of names are converted to the current SigMF form."""
    capture = load(write(tmp_path, core__extensions=extensions)).capture
    declared = capture.metadata()["global"].get("core:extensions", [])
    assert [extension["name"] for extension in declared] == (["antenna"] if extensions else [])


@pytest.mark.parametrize(
    ("members", "note"),
    [
        ({"ntia-location:fix_quality": 3}, "ignored: ntia-location:fix_quality"),
        ({"bbox": [7.6, 45, 7.6, 45]}, "ignored: bbox"),
        ({"coordinates": [7.6, 45.0, 250.0, 1.0]}, "further coordinates are ignored"),
    ],
)
def test_extra_geolocation_fields_are_ignored_with_a_note(tmp_path: Path, members: dict[str, Any], note: str) -> None:
    """The position is read, and a note gives the file name and the ignored fields."""
    loaded = load(write(tmp_path, core__geolocation=PLACE | members))
    assert loaded.capture.receivers[0].geolocation.coordinates == (7.6, 45.0, 250.0)
    assert any(note in text and "x.sigmf-meta" in text for text in loaded.notes)


@pytest.mark.parametrize(
    ("starts", "lengths"),
    [((0, LENGTH), [LENGTH]), ((0, 0), [LENGTH]), ((0, 99 * LENGTH), [LENGTH]), ((7, 9), [4089])],
)
def test_empty_capture_segments_are_skipped_with_a_note(
    tmp_path: Path, starts: tuple[int, ...], lengths: list[int]
) -> None:
    """The existing samples are used, and an empty capture is reported."""
    meta = write(tmp_path, captures=[{"core:sample_start": start} for start in starts])
    sources = open_sources(meta, ReadOptions())
    assert [round(source.duration_s * RATE) for source in sources] == lengths
    assert any("contains no samples" in note for note in sources[0].notes) == (starts != (7, 9))


def test_incomplete_last_sample_is_dropped_with_a_note(tmp_path: Path) -> None:
    """A partial last sample, as left by an interrupted recorder, is dropped with a note."""
    meta = write(tmp_path)
    data = meta.with_suffix(".sigmf-data")
    data.write_bytes(data.read_bytes()[:-3])
    loaded = load(meta)
    assert loaded.capture.length == LENGTH - 1
    assert any("the last 5 bytes, which are an incomplete sample" in note for note in loaded.notes)


def test_upper_case_suffixes_are_accepted(tmp_path: Path) -> None:
    """Upper-case file names, which are common on memory cards, are recognised."""
    meta = write(tmp_path)
    for file in (meta, meta.with_suffix(".sigmf-data")):
        file.rename(tmp_path / file.name.upper())
    assert load(tmp_path / "X.SIGMF-META").capture.length == LENGTH


@pytest.mark.parametrize("dataset", ["../x.bin", "/etc/passwd", "", "a/../../b", "sub\0x", "x" * 300, ".", "sub"])
def test_dataset_path_that_is_invalid_or_outside_the_folder_is_rejected(tmp_path: Path, dataset: str) -> None:
    """`core:dataset` must refer to a file within the recording's folder. An empty value is ignored."""
    (tmp_path / "sub").mkdir()
    meta = write(tmp_path, core__dataset=dataset)
    if dataset:
        with pytest.raises(CaptureError, match=r"x\.sigmf-meta"):
            load(meta)
    else:
        assert load(meta).capture.length == LENGTH


def test_dataset_in_a_subfolder_is_read(tmp_path: Path) -> None:
    """`core:dataset` may point into a subfolder. SigMF does not allow this, but such recordings exist."""
    meta = write(tmp_path, core__dataset="sub/x.bin")
    (tmp_path / "sub").mkdir()
    meta.with_suffix(".sigmf-data").rename(tmp_path / "sub/x.bin")
    assert load(meta).capture.length == LENGTH


def test_options_that_contradict_the_metadata_are_rejected(tmp_path: Path) -> None:
    """An option is rejected if it contradicts the file's metadata, and accepted if it agrees."""
    meta = write(tmp_path)
    with pytest.raises(CaptureError, match=r"core:datatype is cf32_le, but ReadOptions\.datatype says ci16_le: omit"):
        load(meta, ReadOptions(datatype="ci16_le"))
    with pytest.raises(CaptureError, match=r"core:datetime is 2024.*omit ReadOptions.capture_time"):
        load(meta, ReadOptions(capture_time="2025-01-01T00:00:00Z"))
    assert load(meta, ReadOptions(datatype="CF32", capture_time="2024-01-01 00:00:00")).capture.length == LENGTH


def test_hashes_are_checked(tmp_path: Path) -> None:
    """A wrong hash normally causes a note. With `--verify` it is an error, and a missing hash causes a note."""
    right = hashlib.sha512(SAMPLES.tobytes()).hexdigest()
    assert load(write(tmp_path, core__sha512=right), ReadOptions(verify=True)).notes == ()
    wrong = write(tmp_path, core__sha512="0" * 128)
    assert "hash does not match" in load(wrong).notes[0]
    with pytest.raises(CaptureError, match=r"core:sha512: the stored hash does not match .*x\.sigmf-data"):
        load(wrong, ReadOptions(verify=True))
    assert "cannot be verified" in load(write(tmp_path), ReadOptions(verify=True)).notes[0]


@pytest.fixture
def streams(tmp_path: Path) -> Path:
    """Write recordings of two receivers, the second with a gap."""
    write(tmp_path, "a", core__geolocation=PLACE)
    halves = [OK, {"core:sample_start": LENGTH // 2, "core:datetime": "2024-01-01T00:00:00.04275Z"}]
    write(tmp_path, "c", core__geolocation=PLACE, captures=halves)
    return tmp_path


def test_every_time_span_common_to_all_streams_is_published(streams: Path) -> None:
    """Each time span that all streams of a SigMF collection cover is published separately."""
    sources = open_sources(collection(streams, ["a", "c"]), ReadOptions())
    assert [source.name for source in sources] == ["all.0", "all.1"]
    assert sum(Windows(0.01).count(source.duration_s) for source in sources) == 8
    second = sources[1].read(next(iter(Windows(0.01).stretches(0.04))), None)
    assert second.capture_time == "2024-01-01T00:00:00.042750000Z"
    assert np.array_equal(second.array(), [SAMPLES[LENGTH // 2 + late :][:480] for late in (4, 0)])


def test_gaps_split_a_collection_even_if_streams_list_sample_ranges(streams: Path) -> None:
    """In a collection, a `heimdall:samples` range does not join capture segments across a gap."""
    halves = [OK, {"core:sample_start": LENGTH // 2, "core:datetime": "2024-01-01T00:00:01Z"}]
    listed = [{"sample_start": 0, "sample_count": LENGTH}]
    for name in ("a", "c"):
        write(streams, name, core__geolocation=PLACE, captures=halves, heimdall__samples=listed)
    assert len(open_sources(collection(streams, ["a", "c"]), ReadOptions())) == 2


def test_skipped_spans_of_a_collection_are_reported(streams: Path) -> None:
    """Notes report the spans skipped because only one receiver retuned or because a segment has no time."""
    halves = [OK, {"core:sample_start": 2048, "core:datetime": "2024-01-01T00:00:00.0427Z", "core:frequency": 1e6}]
    write(streams, "c", core__geolocation=PLACE, captures=[*halves, {"core:sample_start": 4000, "core:frequency": 2e6}])
    (source,) = open_sources(collection(streams, ["a", "c"]), ReadOptions())
    assert any("different frequencies, and are ignored: a None, c 1000000.0" in note for note in source.notes)
    assert any("c: capture 2 is left out, because it has no start time" in note for note in source.notes)


@pytest.mark.parametrize("form", [lambda name, sha: [name, sha], lambda name, sha: {"name": name, "hash": sha}])
def test_stream_hashes_are_checked_in_both_collection_formats(streams: Path, form: Any) -> None:
    """A wrong hash is detected whether streams are listed as pairs (SigMF 1.0) or as objects (SigMF 1.2)."""
    sha = {name: hashlib.sha512((streams / f"{name}.sigmf-meta").read_bytes()).hexdigest() for name in "ac"}
    good = collection(streams, [form(name, sha[name]) for name in "ac"])
    assert not [note for note in load(good).notes if "hash" in note]
    bad = collection(streams, [form("a", "0" * 128), form("c", sha["c"])])
    assert any("hash of a" in note for note in load(bad).notes)
    with pytest.raises(CaptureError, match="hash of a"):
        load(bad, ReadOptions(verify=True))


@pytest.mark.parametrize("name", ["../a", "/a", "sub/none", "", "a\0"])
def test_stream_path_that_is_invalid_or_outside_the_folder_is_rejected(streams: Path, name: str) -> None:
    """The error for an invalid stream path mentions the collection or the missing stream."""
    with pytest.raises(CaptureError, match=r"all\.sigmf-collection|none\.sigmf-meta"):
        open_sources(collection(streams, [name, "c"]), ReadOptions())


@pytest.mark.parametrize("mark", [b"RIFF", b"RF64", b"BW64", b"RIFX"])
def test_file_with_a_wav_signature_is_never_read_as_raw_iq(tmp_path: Path, mark: bytes) -> None:
    """A file with a WAV signature is never read as raw IQ.

    Doing so would turn its header into samples and could swap I and Q.
    """
    (tmp_path / "iq.cs16").write_bytes(mark + bytes(60))
    with pytest.raises(CaptureError, match=r"iq\.cs16: it begins like a WAV file, but is not one"):
        load(tmp_path / "iq.cs16", ReadOptions(sample_rate=RATE))
    meta = write(tmp_path, core__dataset="iq.cs16")
    with pytest.raises(CaptureError, match="size in core:header_bytes"):
        load(meta)


def test_bits_option_scales_12_bit_samples_to_full_scale(tmp_path: Path) -> None:
    """`--bits 12` raises the level from -30 dBFS to -6 dBFS. Without the option, a note suggests it."""
    values = np.stack([SAMPLES.real, SAMPLES.imag], axis=1)
    (tmp_path / "q11.cs16").write_bytes(np.rint(values * 2048).astype("<i2").tobytes())
    low = load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE))
    assert any("give ReadOptions(bits=12)" in note for note in low.notes)
    full = load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE, bits=12))
    for loaded, dbfs in ((low, -30.1), (full, -6.0)):
        assert 10 * np.log10(np.mean(np.abs(loaded.capture.array()) ** 2)) == pytest.approx(dbfs, abs=0.1)
    assert not any("--bits" in note for note in full.notes)
    with pytest.raises(CaptureError, match=r"more than the header or ReadOptions\.bits states"):
        load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE, bits=8))
    with pytest.raises(CaptureError, match=r"ReadOptions\.bits applies only to ci16"):
        load(tmp_path / "q11.cs16", ReadOptions(sample_rate=RATE, bits=12, datatype="cf32_le"))


def test_sigmf_data_file_with_a_raw_suffix_is_not_listed_separately(tmp_path: Path) -> None:
    """A data file is not treated as a separate raw recording, even while its metadata is still being written."""
    write(tmp_path, "roof", core__dataset="other.cs16")
    (tmp_path / "roof.sigmf-data").rename(tmp_path / "other.cs16")
    write(tmp_path, "half", text="{")
    (tmp_path / "half.sigmf-data").rename(tmp_path / "half.cf32")
    (tmp_path / "alone.cf32").write_bytes(bytes(8))
    assert [file.name for file in files_in(tmp_path).recordings] == ["alone.cf32", "half.sigmf-meta", "roof.sigmf-meta"]


def test_ignored_files_in_a_folder_are_reported(tmp_path: Path) -> None:
    """The note gives the number of ignored files and the first few names."""
    write(tmp_path)
    for number in range(7):
        (tmp_path / f"notes{number}.txt").touch()
    (tmp_path / "lonely.sigmf-data").touch()
    note = files_in(tmp_path).note(tmp_path)
    assert note is not None
    assert (
        "8 file(s) ignored, because their names match no known recording format: lonely.sigmf-data, notes0.txt" in note
    )
    assert note.endswith("and 3 more")


def test_recording_that_cannot_be_published_is_reported_by_name(tmp_path: Path) -> None:
    """`check` rejects a recording with an unsupported required extension before anything is published."""
    required = [{"name": "other", "version": "1.0.0", "optional": False}]
    (source,) = open_sources(write(tmp_path, "b", core__extensions=required), ReadOptions())
    with pytest.raises(CaptureError, match=r"^b: .*requires the extension 'other'"):
        check(source)

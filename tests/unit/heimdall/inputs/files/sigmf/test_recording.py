"""Tests for reading SigMF recordings."""

from pathlib import Path

import numpy as np
import orjson
import pytest

from heimdall import CaptureError, ReadOptions, Window, load

PLACE = {"type": "Point", "coordinates": [7.672, 45.044]}
SAMPLES = np.arange(1, 41, dtype="<i2").tobytes()  # Ten samples of two channels, I and Q counting up.


def write(folder: Path, captures: list[object], data: bytes = SAMPLES, name: str = "x", **fields: object) -> Path:
    """Write two channels of ci16_le at 1 kS/s, where `__` in a field's name stands for a colon."""
    info = {
        "core:datatype": "ci16_le",
        "core:sample_rate": 1000.0,
        "core:num_channels": 2,
        "core:version": "1.2.0",
        **{key.replace("__", ":"): value for key, value in fields.items()},
    }
    info = {key: value for key, value in info.items() if value is not None}
    (folder / f"{name}.sigmf-meta").write_bytes(orjson.dumps({"global": info, "captures": captures, "annotations": []}))
    (folder / f"{name}.sigmf-data").write_bytes(data)
    return folder / f"{name}.sigmf-meta"


def test_recording_can_be_opened_by_its_meta_or_data_path(tmp_path: Path) -> None:
    """Both paths give the same capture, with the sample bytes unchanged."""
    meta = write(tmp_path, [{"core:sample_start": 0, "core:frequency": 1e6}])
    for path in (meta, meta.with_suffix(".sigmf-data")):
        capture = load(path).capture
        assert (capture.body(), capture.num_channels, capture.center_frequency) == (SAMPLES, 2, 1e6)


def test_header_trailer_and_file_specific_fields_are_removed(tmp_path: Path) -> None:
    """Header bytes, trailing bytes and fields that describe the file are removed, while other fields are kept."""
    meta = write(
        tmp_path,
        [{"core:sample_start": 0, "core:header_bytes": 3}],
        data=b"HDR" + SAMPLES + b"TRAILER",
        core__trailing_bytes=7,
        core__sha512="00",
        core__offset=0,
        core__collection="y",
        core__hw="RTL-SDR",
    )
    capture = load(meta).capture
    assert capture.body() == SAMPLES
    assert set(capture.metadata()["global"]) == {
        f"core:{field}" for field in ("version", "datatype", "sample_rate", "num_channels", "hw")
    }


def test_core_dataset_selects_the_data_file(tmp_path: Path) -> None:
    """Samples are read from the file given in `core:dataset`."""
    meta = write(tmp_path, [], core__dataset="samples.raw")
    meta.with_suffix(".sigmf-data").rename(tmp_path / "samples.raw")
    assert load(meta).capture.body() == SAMPLES


def test_capture_option_selects_one_capture_segment(tmp_path: Path) -> None:
    """The selected segment is read, taking `core:offset` into account, and a note mentions `--capture`."""
    captures = [
        {"core:sample_start": 100, "core:frequency": 1e6},
        {"core:sample_start": 104, "core:frequency": 2e6, "core:datetime": "2026-01-01T00:00:00.000000001Z"},
    ]
    loaded = load(write(tmp_path, captures, core__offset=100), ReadOptions(capture=1))
    assert loaded.capture.body() == SAMPLES[4 * 8 :]
    assert loaded.capture.center_frequency == 2e6
    assert "ReadOptions.capture" in loaded.notes[0]


SAMPLES_TO_LOCATE = [{"sample_start": 0, "sample_count": 4}, {"sample_start": 4, "sample_count": 6}]


def test_batch_sample_ranges_may_span_several_capture_segments(tmp_path: Path) -> None:
    """A recording with `heimdall:samples` is one batch job, with the frequency and time of its first segment."""
    captures = [
        {"core:sample_start": 0, "core:frequency": 1e6, "core:datetime": "2026-01-01T00:00:00Z"},
        {"core:sample_start": 4, "core:frequency": 1e6, "core:datetime": "2026-01-01T00:01:00Z"},
    ]
    loaded = load(write(tmp_path, captures, heimdall__samples=SAMPLES_TO_LOCATE))
    assert loaded.capture.body() == SAMPLES
    assert loaded.capture.metadata()["global"]["heimdall:samples"] == SAMPLES_TO_LOCATE
    assert loaded.capture.capture_time == "2026-01-01T00:00:00.000000000Z"
    assert not any("ReadOptions.capture" in note for note in loaded.notes)


@pytest.mark.parametrize("difference", [{"core:frequency": 2e6}, {"core:header_bytes": 8}, {"core:geolocation": PLACE}])
def test_batch_sample_ranges_across_incompatible_segments_are_rejected(
    tmp_path: Path, difference: dict[str, object]
) -> None:
    """The segments of a batch job must share one frequency and position, with no header bytes between them."""
    captures = [{"core:frequency": 1e6}, {"core:sample_start": 4, "core:frequency": 1e6} | difference]
    with pytest.raises(
        CaptureError, match=r"x\.sigmf-meta: heimdall:samples cannot be used if the captures differ in core:frequency"
    ):
        load(write(tmp_path, captures, heimdall__samples=SAMPLES_TO_LOCATE))


def test_window_shifts_the_start_time(tmp_path: Path) -> None:
    """The start time advances by a whole number of samples and keeps its nanosecond precision."""
    meta = write(tmp_path, [{"core:sample_start": 0, "core:datetime": "2026-01-01T00:00:00.123456789Z"}])
    capture = load(meta, ReadOptions(window=Window(start_s=0.003, samples=2))).capture
    assert capture.capture_time == "2026-01-01T00:00:00.126456789Z"
    assert capture.body() == SAMPLES[24:40]


def test_receivers_are_read_from_the_metadata(tmp_path: Path) -> None:
    """Receivers come from `heimdall:receivers` or, for a single channel, from `core:geolocation`."""
    single = write(tmp_path, [{"core:geolocation": PLACE}], name="one", core__num_channels=1)
    assert load(single).capture.receivers[0].id == "one"
    stated = [{"id": name, "geolocation": PLACE} for name in "ab"]
    several = write(
        tmp_path, [], heimdall__receivers=stated, core__extensions=[{"name": "heimdall", "version": "1.0.0"}]
    )
    capture = load(several).capture
    assert [rx.id for rx in capture.receivers] == ["a", "b"]
    assert len(capture.metadata()["global"]["core:extensions"]) == 1


def test_real_valued_recording_is_loaded_without_decoding(tmp_path: Path) -> None:
    """The client only computes the length of real-valued data, and leaves it to the worker to reject it."""
    meta = write(tmp_path, [], core__datatype="ri16_le")
    assert load(meta).capture.length == 20


@pytest.mark.parametrize(
    ("captures", "fields", "message"),
    [
        ([], {"core__sample_rate": None}, "give ReadOptions.sample_rate"),
        ([], {"core__datatype": None}, "global/core:datatype: Field required"),
        ([], {"core__datatype": "float"}, "unknown datatype"),
        ([], {"core__metadata_only": True}, "has no samples"),
        ([], {"core__dataset": "gone.raw"}, "gone.raw: no such file"),
        ([{"core:datetime": "noon"}], {}, "captures/0/core:datetime"),
        ([{"core:sample_start": 99}], {}, "the file has 10 samples"),
        ([{"core:geolocation": {"type": "Point", "coordinates": [0, 99]}}], {}, "geolocation"),
    ],
)
def test_invalid_metadata_is_rejected_with_a_specific_error(
    tmp_path: Path, captures: list[object], fields: dict[str, object], message: str
) -> None:
    """The error identifies the missing or invalid field."""
    with pytest.raises(CaptureError, match=message):
        load(write(tmp_path, captures, **fields))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (ReadOptions(sample_rate=5.0), "says 5: omit ReadOptions.sample_rate"),
        (ReadOptions(capture=3), "there is no capture 3"),
        (ReadOptions(window=Window(start_s=1.0)), r"Window\(start_s=1\) is outside"),
        (ReadOptions(window=Window(samples=11)), "11 samples were requested, .* has only 10"),
        (ReadOptions(window=Window(duration_s=0.0)), "must cover at least one sample"),
    ],
)
def test_options_inconsistent_with_the_file_are_rejected(tmp_path: Path, options: ReadOptions, message: str) -> None:
    """Options are checked against the file."""
    with pytest.raises(CaptureError, match=message):
        load(write(tmp_path, []), options)


def test_missing_meta_or_data_file_is_reported_by_name(tmp_path: Path) -> None:
    """If one file of a SigMF pair is missing, the error gives its name."""
    meta = write(tmp_path, [])
    data = meta.with_suffix(".sigmf-data").rename(tmp_path / "lonely.sigmf-data")
    with pytest.raises(CaptureError, match=r"x.sigmf-data: no such file"):
        load(meta)
    with pytest.raises(CaptureError, match=r"lonely.sigmf-meta: no such file"):
        load(data)

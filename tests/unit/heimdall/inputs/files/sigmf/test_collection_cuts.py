"""Tests that equal-rate streams are aligned to whole samples, with the remainder stored as `time_error_ns`."""

from pathlib import Path

import numpy as np
import orjson
import pytest

from heimdall import ReadOptions, Window, load
from heimdall.inputs.files.formats import open_sources
from heimdall.inputs.files.windows import Windows
from heimdall.wire.time import parse_datetime_ns
from tests.unit.heimdall.inputs.files.sigmf.test_collection import EPOCH_NS, on_air, write_stream

RATE = 12_000.0
STARTS_NS = {"north": 269_435_159, "south": 312_462_671, "west": 300_000_001}


@pytest.fixture
def collection(tmp_path: Path) -> Path:
    """Write three streams with the same rate and different start times. The last has a known clock error."""
    for name, start_ns in STARTS_NS.items():
        write_stream(tmp_path, name, RATE, start_ns)
    meta = tmp_path / "west.sigmf-meta"
    document = orjson.loads(meta.read_bytes())
    place = document["captures"][0].pop("core:geolocation")
    document["global"]["heimdall:receivers"] = [{"id": "west", "geolocation": place, "time_error_ns": 250.0}]
    meta.write_bytes(orjson.dumps(document))
    streams = {"core:version": "1.2.0", "core:streams": [{"name": name, "hash": "0"} for name in STARTS_NS]}
    path = tmp_path / "all.sigmf-collection"
    path.write_bytes(orjson.dumps({"collection": streams}))
    return path


@pytest.mark.parametrize("start_s", [0.0, 0.0333])
def test_timestamp_minus_time_error_is_the_true_sampling_time(collection: Path, start_s: float) -> None:
    """Sampling times are accurate to nanoseconds without interpolation, whether read at once or by window."""
    loaded = load(collection, ReadOptions(window=Window(start_s=start_s, samples=3000))).capture
    [source] = open_sources(collection, ReadOptions())
    stretch = list(Windows(0.1, 0.0333).stretches(source.duration_s))[round(start_s / 0.0333)]
    for capture in (loaded, source.read(stretch, None)):
        assert capture.capture_time is not None
        stamp_ns = parse_datetime_ns(capture.capture_time) - EPOCH_NS
        errors_ns = np.array([rx.time_error_ns or 0.0 for rx in capture.receivers]) - [0.0, 0.0, 250.0]
        assert np.abs(errors_ns).max() <= 0.5e9 / RATE + 1
        for channel, error_ns in zip(capture.array(), errors_ns, strict=True):
            expected = on_air(stamp_ns - error_ns + np.arange(capture.length) * 1e9 / RATE)
            assert np.abs(channel - expected).max() < 1e-4  # A clock off by 5 ns would show.


def test_resampling_removes_the_sub_sample_time_error(collection: Path) -> None:
    """Resampling aligns the streams exactly, so `time_error_ns` contains only the receivers' own clock errors."""
    capture = load(collection, ReadOptions(resample=11_000.0, window=Window(samples=1000))).capture
    assert [rx.time_error_ns for rx in capture.receivers] == [None, None, 250.0]

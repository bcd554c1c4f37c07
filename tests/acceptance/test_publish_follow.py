"""End-to-end test of `heimdall publish` and `heimdall follow` with real recordings."""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heimdall_apps.stack.process import OwnedProcess
from tests.support.models import write_model
from tests.support.rfc7946 import assert_finite
from tests.support.station import PATIENCE_S, Station

WINDOW_S = 0.2
COMMON_START = "2020-08-13T06:52:20.812462671Z"
"""The earliest time at which all three receivers were recording."""


@pytest.fixture
def any_place_station(own_station: Station, tmp_path: Path) -> Station:
    """Start a worker whose model accepts any receiver position and sample rate."""
    own_station.registry.register(write_model(tmp_path / "any.onnx", sample_rate=None, area=None), alias="production")
    own_station.worker()
    return own_station


@contextmanager
def heimdall(folder: Path, url: str, *arguments: object) -> Iterator[OwnedProcess]:
    """Start a command with its output in a log file."""
    line = [sys.executable, "-m", "heimdall_apps.cli", *map(str, arguments), "--url", url]
    process = OwnedProcess(
        str(arguments[0]), line, {"PATH": "/usr/bin", "COLUMNS": "200"}, folder / f"{arguments[0]}.log"
    )
    process.start()
    try:
        yield process
    finally:
        process.stop()


def features(text: str) -> list[dict[str, object]]:
    """Parse a GeoJSON text sequence (RFC 8142) into features."""
    return [json.loads(record) for record in text.split("\x1e")[1:]]


@pytest.mark.slow
def test_every_window_of_a_kiwisdr_recording_gives_one_fix(
    recordings: Path, any_place_station: Station, tmp_path: Path
) -> None:
    """Three recordings are aligned, resampled and cut into 200 ms windows, and each window gives one fix."""
    url = any_place_station.amqp_url
    collection = recordings / "kiwi-dcf77-2020" / "dcf77.sigmf-collection"
    windows = 147
    following = ("follow", "--session", "dcf77", "--geojson-seq", "--count", windows, "--timeout", 2 * PATIENCE_S)
    with heimdall(tmp_path, url, *following) as follow:
        follow.wait_ready(lambda: "press Ctrl-C to stop" in follow.log.read_text(), PATIENCE_S, "following")
        with heimdall(
            tmp_path, url, "publish", collection, "--window-ms", WINDOW_S * 1000, "--ask", PATIENCE_S
        ) as publish:
            assert publish.wait(2 * PATIENCE_S) == 0, publish.log_tail()
        assert follow.wait(2 * PATIENCE_S) == 0, follow.log_tail()
    assert f"published: jobs={windows} in" in publish.log.read_text()
    fixes = [feature for feature in features(_sequence(follow.log)) if feature["properties"]["kind"] == "fix"]  # type: ignore[index]
    times = {fix["properties"]["capture_time"] for fix in fixes}  # type: ignore[index]
    assert len(fixes) == len(times) == windows
    assert min(times) == COMMON_START
    assert_finite(fixes)


def _sequence(log: Path) -> str:
    """Extract the GeoJSON sequence from a log by keeping the lines that start with a record separator."""
    return "".join(line for line in log.read_text().split("\n") if line.startswith("\x1e"))

"""Run every command of docs/quickstart.md, and the program in README.md, with a real worker."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from deploy.local import Broker, RedisServer
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import Station, station
from tests.support.worlds import copied_registry

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(
    r"<!-- run: (?P<name>[^,>]+?)(?P<endless>, until Ctrl-C)? -->\n```(?P<kind>sh|python)\n(?P<text>.*?)```", re.DOTALL
)
PAGES = (ROOT / "README.md", ROOT / "docs/quickstart.md")
BLOCKS = [match.groupdict() for page in PAGES for match in BLOCK.finditer(page.read_text(encoding="utf-8"))]
EXPECTED = {
    "readme": r"latitude=.*semi_major_m=",
    "publish": r"published: jobs=\d+ in",
    "collection": r"published: jobs=5 in .* session drive",
    "raw": r"jobs=3 in .* session door\n(.*\n)*published: jobs=2 in .* session pair",
    "journal": r"jobs=5 in(.*\n)*published: jobs=0, 5 confirmed before",
    "watch": r"published: jobs=5 in .* session late",
    "claims": r"published: jobs=1 in",
    "program": r"\w+ 5\n",
    "follow": r"captured +session(.*\n)*.*followed: fixes=\d+",
    "pipes": r"(followed: fixes=\d+ failures=0\n?){1}",
    "follow in python": r"latitude=",
    "locate": r"job +scene-1(.*\n)*.*job +scene-1",
    "plain": r"68% within \d+ m x \d+ m",
    "roll out": r"can serve: (.*\n)*canary 2 at 10 %: 1 of 1 workers agree\n(.*\n)*promote 2: 1 of 1 workers agree",
    "roll back": r"production is version 1, was 2\n(.*\n)*rollback: 1 of 1 workers agree",
    "look": r"heimdall\.dead +\d+(.*\n)*.*production 1 +serving",
    "mend": r"too_few_samples\)(.*\n)*1 of \d+ dead letters\n(.*\n)*reproduced: .*\n(.*\n)*1 dropped",
}
"""What each must print."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the reader's working directory, with the files that the page names."""
    folder = tmp_path_factory.mktemp("reader")
    (folder / "examples").symlink_to(ROOT / "examples")
    (folder / "large").mkdir()
    (folder / "incoming").mkdir()
    rng = np.random.default_rng(1)
    (folder / "door.cu8").write_bytes(rng.integers(0, 256, 2 * 48 * 170, dtype=np.uint8).tobytes())
    noise = rng.normal(0, 0.1, (2, 48 * 100)) + 1j * rng.normal(0, 0.1, (2, 48 * 100))
    np.save(folder / "pair.npy", noise.astype(np.complex64))
    for number, name in enumerate(("roof", "hill")):
        write_stream(folder, name, rng, number)
    collection = {"collection": {"core:streams": [{"name": "roof"}, {"name": "hill"}]}}
    (folder / "drive.sigmf-collection").write_text(json.dumps(collection))
    (folder / "receivers.geojson").write_text(
        json.dumps({"type": "FeatureCollection", "features": [place(0), place(1)]})
    )
    return folder


def place(number: int) -> dict[str, object]:
    """Position of a receiver."""
    point = {"type": "Point", "coordinates": [7.6 + 0.1 * number, 45.05]}
    return {"type": "Feature", "id": f"rx{number}", "geometry": point, "properties": {}}


def write_stream(folder: Path, name: str, rng: np.random.Generator, number: int) -> None:
    """Write 1.05 s of noise; start times differ by a fraction of a sample, and each has its own rate."""
    rate = 48_000 + 0.5 * number
    info = {"core:datatype": "ci16_le", "core:sample_rate": rate, "core:version": "1.2.5"}
    capture = {
        "core:sample_start": 0,
        "core:frequency": 433.92e6,
        "core:datetime": f"2026-01-01T12:00:00.00000{number}789Z",
        "core:geolocation": place(number)["geometry"],
    }
    meta = {"global": info, "captures": [capture], "annotations": []}
    (folder / f"{name}.sigmf-meta").write_text(json.dumps(meta))
    (folder / f"{name}.sigmf-data").write_bytes(rng.integers(-3000, 3000, 2 * 50_400, dtype=np.int16).tobytes())


@pytest.fixture(scope="module")
def reader(
    broker: Broker,
    redis_server: RedisServer,
    folder: Path,
    registry_file: Path,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Station]:
    """A world with one worker that may fetch claims from the reader's folder."""
    with (
        fresh_vhost(broker) as amqp_url,
        fresh_database(redis_server) as redis_url,
        station(amqp_url, redis_url, copied_registry(registry_file, tmp_path_factory.mktemp("registry"))) as it,
    ):
        it.worker(HEIMDALL_CLAIM_SOURCES=f"file://{folder}/large", HEIMDALL_MEMORY_BUDGET_BYTES=str(2**31))
        yield it


def test_every_block_is_told_what_it_must_print() -> None:
    """Every block has an expected output, and no expectation is left over."""
    assert {block["name"] for block in BLOCKS} == set(EXPECTED)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_it_runs_as_it_is_written(reader: Station, folder: Path) -> None:
    """From top to bottom, each block prints what is expected, and exits with 0, by itself or after Ctrl-C."""
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "COLUMNS": "200",
        "HEIMDALL_AMQP_URL": reader.amqp_url,
        "HEIMDALL_REDIS_URL": reader.redis_url,
        "HEIMDALL_MLFLOW_TRACKING_URI": reader.tracking_uri,
        "MLFLOW_DISABLE_TELEMETRY": "true",
    }
    for block in BLOCKS:
        code, output = run(block, folder, environment)
        reported = f"{block['name']}: exit code {code}\n{output}"
        assert re.search(EXPECTED[block["name"]], output), reported
        assert code == 0 or (block["kind"] == "python" and "KeyboardInterrupt" in output), reported


def run(block: dict[str, str], folder: Path, environment: dict[str, str]) -> tuple[int, str]:
    """Run a block, and return its exit code and output."""
    line = ["bash", "-euc", block["text"]] if block["kind"] == "sh" else [sys.executable, "-uc", block["text"]]
    if block["endless"] and block["kind"] == "sh":
        line[2] = f"exec {block['text']}"  # So that Ctrl-C reaches the command.
    log = folder / f"{block['name']}.log"
    with log.open("wb") as out:
        process = subprocess.Popen(line, cwd=folder, env=environment, stdout=out, stderr=subprocess.STDOUT)
    try:
        if block["endless"]:
            keep_busy(block["name"], folder, environment, log)
            process.send_signal(signal.SIGINT)
        return process.wait(120), log.read_text()
    finally:
        process.kill()
        process.wait()


def keep_busy(name: str, folder: Path, environment: dict[str, str], log: Path) -> None:
    """Publish jobs for a command that runs until it is interrupted."""
    if name == "watch":
        write_stream(folder / "incoming", "late", np.random.default_rng(2), 0)
    journal = folder / "incoming.journal"
    heard = {"watch": lambda: journal.exists() and journal.read_text().count("\n") == 6}
    scene = [sys.executable, "-m", "client.cli", "locate", "examples/scene.sigmf-meta"]
    ends = time.monotonic() + 90
    while not heard.get(name, lambda: "lat" in log.read_text())():
        assert time.monotonic() < ends, log.read_text()
        if name == "watch":
            time.sleep(0.2)
        else:
            subprocess.run(scene, cwd=folder, env=environment, check=True, capture_output=True)

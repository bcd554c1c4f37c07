"""Run every command in docs/publishing.md and docs/operations.md against a real worker."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from examples.demo import register_demo_model
from tests.support.pages import Block, Terminal, blocks
from tests.support.station import Station, station

BLOCKS = blocks("docs/publishing.md", "docs/operations.md")
EXPECTED = {
    "collection": r"published: jobs=5 in .* session drive",
    "raw": r"published: jobs=2 in .* session pair",
    "watch": r"published: jobs=5 in .* session late",
    "claims": r"published: jobs=1 in",
    "program": r"latitude=.* 1\n",
    "follow": r"captured +session(.*\n)*.*followed: fixes=\d+",
    "locate": r"job +scene-1(.*\n)*.*job +scene-1",
    "recent": r"job +scene-1",
    "listing": r"scene-1 \d{4}-",
    "plain": r"68% within \d+ m x \d+ m",
    "roll out": r"can serve: (.*\n)*canary 2 at 10 %: 1 of 1 workers agree\n(.*\n)*promote 2: 1 of 1 workers agree",
    "roll back": r"production is version 1, was 2\n(.*\n)*rollback: 1 of 1 workers agree",
    "look": r"heimdall\.dead +\d+(.*\n)*.*production 1 +serving",
    "mend": r"too_few_samples\)(.*\n)*1 of \d+ dead letters\n(.*\n)*reproduced: .*\n(.*\n)*1 dropped",
}
"""The regular expression that each code block's output must match."""
OWN_FILES = {"collection", "raw", "watch", "claims"}
"""Names of the code blocks that use the reader's own recordings, and so need a more permissive model."""


@pytest.fixture
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a working directory containing the files that the documentation refers to."""
    folder = tmp_path_factory.mktemp("reader")
    (folder / "large").mkdir()
    (folder / "incoming").mkdir()
    rng = np.random.default_rng(1)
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
    """Return a receiver's position as a GeoJSON feature."""
    point = {"type": "Point", "coordinates": [7.6 + 0.1 * number, 45.05]}
    return {"type": "Feature", "id": f"rx{number}", "geometry": point, "properties": {}}


def write_stream(folder: Path, name: str, rng: np.random.Generator, number: int) -> None:
    """Write 1.05 s of noise as a SigMF recording whose start time and sample rate vary slightly with `number`."""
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


def test_every_code_block_has_an_expected_output() -> None:
    """The documentation's code blocks and the entries of `EXPECTED` correspond one to one."""
    assert {block.name for block in BLOCKS} == set(EXPECTED)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.long
def test_the_examples_run_with_the_demo_model(amqp_url: str, redis_url: str, folder: Path, tmp_path: Path) -> None:
    """The documented commands work with the model that `make run` serves."""
    with station(amqp_url, redis_url, f"sqlite:///{tmp_path}/mlflow.db") as deployment:
        register_demo_model(deployment.tracking_uri)
        deployment.patient_worker()
        follow_the_page(Terminal(deployment, folder), [block for block in BLOCKS if block.name not in OWN_FILES])


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_documented_commands_publish_the_users_own_files(own_station: Station, folder: Path) -> None:
    """The documented commands publish a user's recordings, including by reference (claim check)."""
    own_station.worker(HEIMDALL_CLAIM_SOURCES=f"file://{folder}/large", HEIMDALL_MEMORY_BUDGET_BYTES=str(2**31))
    follow_the_page(Terminal(own_station, folder), [block for block in BLOCKS if block.name in OWN_FILES])


def follow_the_page(terminal: Terminal, chosen: list[Block]) -> None:
    """Run code blocks in order, checking that each prints the expected output and exits cleanly."""
    for block in chosen:
        code, output = watch(terminal, block) if block.name == "watch" else terminal.run(block, terminal.shows_a_fix)
        reported = f"{block.name}: exit code {code}\n{output}"
        assert re.search(EXPECTED[block.name], output), reported
        assert code == 0 or (block.language == "python" and "KeyboardInterrupt" in output), reported


def watch(terminal: Terminal, block: Block) -> tuple[int, str]:
    """Run the `publish --watch` example until it has published a recording that is added to its folder."""
    incoming, journal = terminal.folder / "incoming", terminal.folder / "incoming.journal"

    def published(_output: str) -> bool:
        if not any(incoming.iterdir()):
            write_stream(incoming, "late", np.random.default_rng(2), 0)
        return journal.exists() and journal.read_text().count("\n") == 6

    return terminal.run(block, published)

"""Run the tutorial in docs/gateway.md as written, with a real gateway and the demo model."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from examples.demo import register_demo_model
from tests.support.gateways import running_gateway
from tests.support.pages import Terminal, blocks
from tests.support.station import Station, station

BLOCKS = blocks("docs/gateway.md")
EXPECTED = {
    "predict": r'"job_id":"my-first-job".*"position":\{"latitude":4[45]\.',
    "look up": r'"job_id":"my-first-job".*"position":\{"latitude":4[45]\.',
    "fetch": r"latitude: 4[45]\..* within \d+ m\nmalformed_iq: .*need a non-zero multiple of",
    "events": r"event: localization\.complete\n(.*\n)?data: .*latitude",
}
"""The regular expression that each code block's output must match."""
REFERENCE = ["upload", "recent"]
"""The page's blocks after the tutorial, which test_gateway_pages.py runs."""


@pytest.fixture
def demo(amqp_url: str, redis_url: str, tmp_path: Path) -> Iterator[Station]:
    """Start a worker with the demo model that `make run` serves."""
    uri = f"sqlite:///{tmp_path}/mlflow.db"
    register_demo_model(uri, "heimdall")
    with station(amqp_url, redis_url, uri) as deployment:
        deployment.worker()
        yield deployment


def test_every_code_block_has_an_expected_output() -> None:
    """`EXPECTED` lists the tutorial's code blocks in order."""
    assert [block.name for block in BLOCKS] == [*EXPECTED, *REFERENCE]


@pytest.mark.slow
@pytest.mark.skipif(not (shutil.which("node") and shutil.which("curl")), reason="node or curl is not installed")
def test_web_tutorial_runs_as_written(demo: Station, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Each code block prints what the tutorial describes. Only the gateway's port is changed."""
    terminal = Terminal(demo, tmp_path_factory.mktemp("reader"))
    token = terminal.environment["HEIMDALL_GATEWAY_TOKEN"] = "token-of-the-tutorial"
    with running_gateway(demo, HEIMDALL_GATEWAY_TOKEN=token) as gateway:
        for block in BLOCKS[: len(EXPECTED)]:
            text = block.text.replace("http://127.0.0.1:8090", gateway.process.http_url)
            code, output = terminal.run(block._replace(text=text), terminal.shows_a_fix)
            assert re.search(EXPECTED[block.name], output), (block.name, output)
            assert code == 0 or block.endless, (block.name, output)

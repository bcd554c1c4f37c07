"""Run the worked example of docs/model-contract.md as written, from PyTorch to a served version."""

import os
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.acceptance.test_quickstart import BLOCK
from tests.support.station import Station

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/model-contract.md"
BLOCKS = {match["name"]: match.groupdict() for match in BLOCK.finditer(PAGE.read_text(encoding="utf-8"))}
EXPECTED = {
    "export": [],
    "draft": ["inputs/features/columns: the columns in order"],
    "answer": [],
    "prove": [r"the model is at 0\.\d+ times the tolerance", r"can serve: \d+ ok"],
    "promote": ["version 2 is registered", "promote 2: 2 of 2 workers agree", r"model +heimdall 2|version 2"],
}


def test_every_block_is_told_what_it_must_print() -> None:
    """Every block has an expected output, in the order of the page."""
    assert list(BLOCKS) == list(EXPECTED)


@pytest.mark.skipif(not (find_spec("torch") and find_spec("onnxscript")), reason="PyTorch: `make torch` installs it")
def test_from_pytorch_to_production(own_station: Station, tmp_path: Path) -> None:
    """Each block exits with 0 and prints what is expected; then a worker locates a job with the new version."""
    folder = tmp_path / "reader"
    folder.mkdir()
    (folder / "examples").symlink_to(ROOT / "examples")
    own_station.worker()
    own_station.worker()
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "COLUMNS": "200",
        "HEIMDALL_AMQP_URL": own_station.amqp_url,
        "HEIMDALL_REDIS_URL": own_station.redis_url,
        "HEIMDALL_MLFLOW_TRACKING_URI": own_station.tracking_uri,
        "MLFLOW_DISABLE_TELEMETRY": "true",
    }
    for name, block in BLOCKS.items():
        line = ["bash", "-euc", block["text"]] if block["kind"] == "sh" else [sys.executable, "-c", block["text"]]
        done = subprocess.run(line, cwd=folder, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, (name, done.stdout, done.stderr)
        missing = [words for words in EXPECTED[name] if not re.search(words, done.stderr + done.stdout)]
        assert missing == [], (name, done.stdout, done.stderr)

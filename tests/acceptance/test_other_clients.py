"""Tests of a real worker with clients that use other languages or libraries and follow only docs/wire.md."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import pytest

from tests.support.checkout import ROOT
from tests.support.models import metadata, tone
from tests.support.station import Station

NODE_CLIENT = ROOT / "tests/support/node"
LIMIT_S = 300
pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the Node.js client with its locked dependencies."""
    if shutil.which("node") is None or shutil.which("npm") is None:
        pytest.skip("needs node and npm")
    folder = tmp_path_factory.mktemp("node") / "client"
    shutil.copytree(NODE_CLIENT, folder, ignore=shutil.ignore_patterns("node_modules"))
    run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], folder)
    return folder


@pytest.fixture
def recording(tmp_path: Path) -> Path:
    """Write a SigMF recording that can be published without conversion."""
    meta = tmp_path / "recording.sigmf-meta"
    meta.write_text(json.dumps(metadata()))
    meta.with_suffix(".sigmf-data").write_bytes(tone(1))
    return meta


def run(command: list[str], folder: Path) -> str:
    """Run a program that must succeed, and return its output."""
    done = subprocess.run(command, check=False, capture_output=True, text=True, cwd=folder, timeout=LIMIT_S)
    assert done.returncode == 0, f"{command[0]}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def test_node_client_using_amqplib_gets_a_result(own_station: Station, node_client: Path, recording: Path) -> None:
    """The Node.js client gets a result through direct reply-to, and a retry returns the same result."""
    own_station.worker()
    job_id = f"node-{uuid4().hex}"
    files = [str(recording), str(recording.with_suffix(".sigmf-data"))]
    answers = [json.loads(run(["node", "locate.js", own_station.amqp_url, job_id, *files], node_client)) for _ in "ab"]
    assert answers[0] == answers[1]
    assert answers[0]["correlation_id"] == answers[0]["document"]["job_id"] == job_id
    assert answers[0]["document"]["session_id"] == "node"
    assert [ellipse["confidence"] for ellipse in answers[0]["document"]["ellipses"]] == [0.9]


def test_plain_pika_client_gets_a_result(own_station: Station, recording: Path) -> None:
    """The example client that uses only pika prints a position."""
    own_station.worker()
    client = [sys.executable, str(ROOT / "examples/plain_pika_client.py"), "--url", own_station.amqp_url]
    assert re.match(r"-?\d+\.\d{6} -?\d+\.\d{6}\n68% within ", run([*client, str(recording)], ROOT))

"""Tests that a malicious registry entry cannot make a worker fetch or load arbitrary files."""

import asyncio
import shutil
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import onnx
import pytest
from onnx import TensorProto

from heimdall.inference.model.files import file_digest
from tests.support.models import tone, write_model
from tests.support.station import Publisher, Station, command, publisher
from worker.rollout.registry.client import DIGEST_TAG


@pytest.fixture
def visited() -> Iterator[list[str]]:
    """Run a web server and yield a list that holds its URL, followed by every path requested from it."""
    requested: list[str] = []

    class Note(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            requested.append(self.path)
            self.send_error(404)

        def log_message(self, *_: Any) -> None:
            """Suppress request logging."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Note)
    requested.append(f"http://127.0.0.1:{server.server_port}")
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield requested
    server.shutdown()
    thread.join()
    server.server_close()


def with_symlink(directory: Path) -> Path:
    """Store a model that is a link to another file."""
    (directory / "model.onnx").symlink_to("/etc/passwd")
    return directory


def with_two_models(directory: Path) -> Path:
    """Write two ONNX files, only one of which is covered by the model's registered digest."""
    write_model(directory / "model.onnx")
    shutil.copy(directory / "model.onnx", directory / "other.onnx")
    return directory


def with_linked_contract(directory: Path) -> Path:
    """Store a contract that is a link to another file."""
    write_model(directory / "model.onnx")
    (directory / "contract.json").symlink_to("/etc/passwd")
    return directory


def with_external_data(directory: Path) -> Path:
    """Write a model whose weights are in a separate file, which the model's registered digest does not cover."""
    path = write_model(directory / "model.onnx")
    model = onnx.load(path)
    weights = next(i for i in model.graph.initializer if i.name == "factor")
    (directory / "secrets.bin").write_bytes(weights.raw_data)
    weights.ClearField("raw_data")
    weights.data_location = TensorProto.EXTERNAL
    location = weights.external_data.add()
    location.key, location.value = "location", "secrets.bin"
    path.write_bytes(model.SerializeToString())
    return directory


def with_pickles(directory: Path) -> Path:
    """Write pickle files in place of an ONNX model. A careless loader would execute the code in them."""
    (directory / "model.pkl").write_bytes(f"cos\nsystem\n(S'touch {directory}/was-here'\ntR.".encode())
    (directory / "MLmodel").write_text("flavors:\n  python_function:\n    loader_module: os\n")
    return directory


FILES: dict[str, tuple[Callable[[Path], Path], str]] = {
    "a link to another file": (with_symlink, "outside the artifact directory"),
    "two graphs": (with_two_models, "2 .onnx files"),
    "a contract that is a link": (with_linked_contract, "outside the artifact directory"),
    "external data": (with_external_data, "but the registry records"),
    "pickles": (with_pickles, "0 .onnx files"),
}


def files_in(directory: Path) -> list[Path]:
    """List all files below a directory."""
    return list(directory.rglob("*"))


async def refused(jobs: Publisher, station: Station, source: str, digest: str) -> str:
    """Make `source` the production model and return the worker's reason for rejecting it.

    Also check that the worker still serves the previous version.
    """
    client = station.registry._client()

    def register() -> str:
        created = client.create_model_version("heimdall", source, tags={DIGEST_TAG: digest})
        client.set_registered_model_alias("heimdall", "production", created.version)
        return str(created.version)

    version = await asyncio.to_thread(register)
    reply = await command(jobs, command="reload", expect=version)
    assert reply["ok"] is False
    assert [served["version"] for served in reply["serving"]] == ["1"]  # type: ignore[attr-defined]
    answer = await jobs.locate(tone(1))
    assert answer.json["model_version"] == "1"
    return str(reply["detail"])


@pytest.mark.slow
async def test_untrusted_model_source_urls_are_rejected(
    own_station: Station, visited: list[str], tmp_path: Path
) -> None:
    """A worker rejects model sources on other servers, directories without a model, and path traversal."""
    own_station.worker()
    server = visited[0]
    (tmp_path / "passwd").write_text("root:x:0:0")
    sources = {
        f"{server}/model": "only the registry itself and object stores are allowed",
        f"{server.replace('http', 'HTTP')}/model": "only the registry itself and object stores are allowed",
        "ftp://op:c4nary@127.0.0.1/model": "scheme 'ftp'",
        f"file://{tmp_path}": "0 .onnx files",
        f"file://{tmp_path}/../../etc": "path contains",
        f"{tmp_path}/%2e%2e/x": "path contains",
    }
    async with publisher(own_station.amqp_url) as jobs:
        for source, output in sources.items():
            detail = await refused(jobs, own_station, source, "sha256:0")
            assert output in detail, (source, detail)
            assert "c4nary" not in detail
    assert visited[1:] == []


@pytest.mark.slow
async def test_unsafe_model_files_are_rejected(own_station: Station, tmp_path: Path) -> None:
    """Symlinks, extra graphs, external data and pickles are rejected even if the digest matches."""
    worker = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        for number, (make, output) in enumerate(FILES.values()):
            directory = tmp_path / str(number)
            directory.mkdir()
            make(directory)
            graph = directory / "model.onnx"
            digest = file_digest(graph) if graph.exists() else "sha256:0"
            detail = await refused(jobs, own_station, directory.as_uri(), digest)
            assert output in detail, (make.__name__, detail)
    assert "root:" not in worker.log_text()
    assert not any(name.name == "was-here" for name in files_in(tmp_path))


async def test_job_cannot_choose_which_model_is_loaded(shared_station: Station, visited: list[str]) -> None:
    """A job cannot select the model to load by putting a path or URL in its fields, headers or id."""
    address = f"{visited[0]}/model.onnx"
    async with publisher(shared_station.amqp_url) as jobs:
        body = f'{{"iq_data": [[0, 1]], "model": "{address}"}}'.encode()
        assert (await jobs.locate(body, content_type="application/json")).code == "malformed_metadata"
        assert (await jobs.locate(b"x", job_id=address)).code == "malformed_envelope"
        for name in ("model", "model_version", "heimdall.model", "source"):
            headers = {name: address, "session_id": "../../models/2"}
            answer = await jobs.locate(tone(1), headers=headers)
            assert answer.json["model_version"] == "1"
        for expect in ("../../2", address, "2; rm -rf /"):
            reply = await command(jobs, command="reload", expect=expect)
            assert reply["ok"] is False
    assert visited[1:] == []

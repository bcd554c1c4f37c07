"""Tests for the peers (the frameworks benchmarked against Heimdall) and how they encode jobs and replies."""

import pickle
import re
from collections.abc import Mapping
from pathlib import Path

import orjson
import pytest

from bench.peers import PEERS, Peer, PeerUnavailable, RunSettings
from bench.peers.dialects import (
    BINARY_HEADER,
    DIALECTS,
    pack_answer,
    pack_job,
    unpack_answer,
    unpack_job,
)
from bench.peers.environment import LOCK, constrained, install, without_addresses
from bench.recipe import Answer, RawJob

BY_NAME = {peer.name: peer for peer in PEERS}
SERVING = [peer for peer in PEERS if peer.kind == "serving"]
JOB = RawJob("job-1", '{"global": {"core:description": "è\\n"}}', bytes(range(256)) * 3)
ANSWER = Answer(b'{"position":1,"text":"a\\nb"}', b'{"event":"e","data":{"position":1}}')
PROMISED = {
    "queue": {"aio_pika_rpc", "faststream", "celery_batches", "taskiq", "dramatiq"},
    "serving": {"mosec", "litserve", "bentoml", "mlserver", "pytriton"},
}


@pytest.fixture
def settings(tmp_path: Path) -> RunSettings:
    """Return the settings of a benchmark run."""
    return RunSettings(
        amqp_url="amqp://broker/",
        redis_url="redis://store/0",
        queue="jobs",
        events_exchange="events",
        model=tmp_path / "model.onnx",
        max_batch=16,
        window_ms=2.5,
        threads=2,
    )


@pytest.fixture(params=PEERS, ids=lambda peer: peer.name)
def peer(request: pytest.FixtureRequest) -> Peer:
    """Run the test once for each peer framework."""
    return request.param


def test_every_benchmarked_framework_is_registered_exactly_once() -> None:
    """The registry lists each benchmarked framework once, as either a queue or a serving framework."""
    assert {kind: {peer.name for peer in PEERS if peer.kind == kind} for kind in PROMISED} == PROMISED
    assert len(BY_NAME) == len(PEERS)


def test_requirements_are_pinned_and_contain_no_urls(peer: Peer) -> None:
    """A peer's requirements include the common ones, and pin every version without a URL."""
    first, *own = (peer.directory / "requirements.txt").read_text().splitlines()
    assert first == "-r ../recipe.txt"
    assert all(re.fullmatch(r"[a-z-]+(\[[a-z]+\])?(==[\d.]+)", line) for line in own)


def test_every_peer_directory_contains_a_python_program(peer: Peer) -> None:
    """Each peer's directory contains at least one Python file."""
    assert list(peer.directory.glob("*.py"))


def test_every_setting_of_a_benchmarked_framework_has_a_justification(peer: Peer) -> None:
    """Each peer lists its settings, with a reason for each, for the benchmark report."""
    assert peer.settings
    assert all(name and len(reason) > 1 for name, reason in peer.settings.items())


def test_framework_processes_receive_the_benchmark_settings_as_environment_variables(
    peer: Peer, settings: RunSettings, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every process of a benchmarked framework gets the benchmark settings as environment variables."""
    for variables in _environments(peer, settings):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            reported = RunSettings.from_environment()
        assert (reported.amqp_url, reported.redis_url, reported.queue) == ("amqp://broker/", "redis://store/0", "jobs")
        assert (reported.max_batch, reported.window_ms, reported.threads, reported.prefetch) == (16, 2.5, 2, 64)
        assert reported.model == settings.model


@pytest.mark.parametrize("peer", SERVING, ids=lambda peer: peer.name)
def test_model_serving_framework_starts_a_server_and_a_bridge_process(peer: Peer, settings: RunSettings) -> None:
    """A serving framework runs as a server on a loopback port, plus a bridge process that speaks its protocol."""
    server, bridge = peer.commands(settings)
    assert bridge.argv[1:] == ("-m", "bench.peers.bridge")
    assert DIALECTS[bridge.env["DIALECT"]] is DIALECTS[peer.name]
    assert bridge.env["SERVER_URL"] == f"http://127.0.0.1:{server.env['PORT']}"
    assert server.argv[3] == bridge.env["SERVER_URL"] + bridge.env["HEALTH_PATH"]


def test_each_server_has_a_stable_and_unique_port(settings: RunSettings) -> None:
    """A restarted server keeps its port, which no other server uses."""
    ports = [[peer.commands(settings)[0].env["PORT"] for peer in SERVING] for _ in range(2)]
    assert ports[0] == ports[1]
    assert len(set(ports[0])) == len(SERVING)


def test_job_encoding_preserves_id_metadata_and_body(peer: Peer) -> None:
    """Every peer gets a job with the same id, metadata and bytes, whatever the protocol."""
    wire = peer.encode(JOB)
    assert wire.properties["message_id"] == JOB.job_id
    assert _carried(peer, wire.body, wire.headers) == (JOB.sigmf, JOB.body)


def test_packed_job_round_trips() -> None:
    """Decoding a frame gives the same job, with its metadata as bytes."""
    assert unpack_job(pack_job(JOB)) == JOB._replace(sigmf=JOB.sigmf.encode())
    assert unpack_job(pack_job(JOB._replace(body=b""))).body == b""


def test_packed_reply_round_trips() -> None:
    """Packing a reply and unpacking it again gives the same reply."""
    assert unpack_answer(pack_answer(ANSWER)) == ANSWER


def test_triton_request_uses_the_binary_tensor_format() -> None:
    """A Triton request declares the lengths of its JSON and tensors, and ends with the unchanged samples."""
    request = DIALECTS["pytriton"].ask(JOB)
    split = int(request.headers[BINARY_HEADER])
    head, body = orjson.loads(request.body[:split])["inputs"]
    head_bytes = head["parameters"]["binary_data_size"]
    assert request.body[split + head_bytes :] == JOB.body
    assert body["shape"] == [1, len(JOB.body)]
    assert len(request.body) == split + head_bytes + body["parameters"]["binary_data_size"]


@pytest.mark.parametrize(
    ("name", "body", "headers"),
    [
        ("mosec", pack_answer(ANSWER), {}),
        ("bentoml", orjson.dumps([pack_answer(ANSWER).decode()]), {}),
        ("mlserver", orjson.dumps({"outputs": [{"data": [pack_answer(ANSWER).decode()]}]}), {}),
        ("pytriton", b"{}" + b"\0\0\0\0" + pack_answer(ANSWER), {BINARY_HEADER: "2"}),
    ],
)
def test_replies_are_decoded_from_every_server_format(name: str, body: bytes, headers: Mapping[str, str]) -> None:
    """The responses of all servers are decoded to the same reply."""
    assert DIALECTS[name].read(body, headers) == ANSWER


def test_constraints_come_from_the_lock_file() -> None:
    """Shared libraries are pinned to the versions in the project's lock file, and other packages are not."""
    lock = (
        "numpy==2.4.6 ; python_full_version < '3.12' \\\n    --hash=sha256:00\n"
        "numpy==2.5.1 ; python_full_version >= '3.12' \\\n    --hash=sha256:01\n"
        "redis[hiredis]==8.1.0 \\\nhiredis==3.5.0\nother==1\n"
    )
    assert constrained("# why\nnumpy>=2\nredis[hiredis]>=6\nabsent\n", lock) == [
        "numpy==2.4.6 ; python_full_version < '3.12'",
        "numpy==2.5.1 ; python_full_version >= '3.12'",
        "redis==8.1.0",
        "hiredis==3.5.0",
    ]


def test_lock_file_pins_the_numerical_libraries() -> None:
    """The lock file pins the numerical libraries.

    The worker and the benchmarked frameworks therefore compute with the same library versions.
    """
    pinned = {line.partition("==")[0] for line in constrained("numpy\nscipy\nonnxruntime\norjson\n", LOCK.read_text())}
    assert {"numpy", "scipy", "onnxruntime", "orjson"} <= pinned


def test_urls_are_removed_from_installer_errors() -> None:
    """URLs are removed from the installer's message."""
    assert without_addresses("one\n\nCould not fetch https://mirror.invalid/simple/x: no\n") == (
        "one Could not fetch (address) no"
    )


@pytest.mark.slow
def test_failed_installation_raises_peer_unavailable(tmp_path: Path) -> None:
    """A framework whose requirements cannot be installed is reported as unavailable, with the reason."""
    requirements = tmp_path / "requirements.txt"
    requirements.write_text(f"-r {tmp_path / 'absent.txt'}\n")
    with pytest.raises(PeerUnavailable, match=r"absent\.txt"):
        install(tmp_path / "venv", requirements)


def _environments(peer: Peer, settings: RunSettings) -> list[Mapping[str, str]]:
    return [command.env for command in peer.commands(settings)]


def _carried(peer: Peer, body: bytes, headers: Mapping[str, object]) -> tuple[object, bytes]:
    if peer.name == "celery_batches":
        _, arguments, _ = pickle.loads(body)
        return arguments["sigmf"], arguments["body"]
    if peer.name in {"taskiq", "dramatiq"}:
        arguments = pickle.loads(body)["kwargs"]
        return arguments["sigmf"], arguments["body"]
    return headers["sigmf"], body

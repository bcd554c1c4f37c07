"""Tests of the HTTP gateway with generated requests, hostile clients, process crashes and a real browser."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import httpx
import psutil
import pytest

from heimdall_apps.stack.broker import BrokerServer, rabbitmq
from tests.support.checkout import ROOT
from tests.support.gateways import ALICE, BOB, OPERATOR, RunningGateway, running_gateway, write_tokens
from tests.support.models import metadata, tone
from tests.support.station import PATIENCE_S, Station, station
from tests.support.waiting import until
from tests.support.worlds import copied_registry

pytestmark = pytest.mark.slow
PREDICT, RESULTS = "/api/v1/inference/predict", "/api/v1/results"
MIB = 1024 * 1024


@pytest.fixture(scope="module")
def secured(
    shared_station: Station, broker: BrokerServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RunningGateway]:
    """Start a gateway with token authentication, a 1 s receive timeout and a limit of 50 connections."""
    tokens = write_tokens(broker, shared_station, tmp_path_factory.mktemp("tokens"))
    limits = ("--receive-timeout", "1", "--max-connections", "50", "--max-body-bytes", str(MIB))
    with running_gateway(shared_station, "--tokens", str(tokens), *limits) as gateway:
        yield gateway


def parts(seed: int) -> dict[str, Any]:
    """Return a recording as the parts of a multipart upload."""
    return {"metadata": ("m", json.dumps(metadata())), "dataset": ("d", tone(seed))}


@pytest.mark.timeout(900)
@pytest.mark.long
def test_responses_to_generated_requests_match_the_openapi_document(
    shared_station: Station, broker: BrokerServer, tmp_path: Path
) -> None:
    """Schemathesis, with all checks enabled, finds no response that violates the OpenAPI document."""
    tokens = write_tokens(broker, shared_station, tmp_path)
    with running_gateway(shared_station, "--tokens", str(tokens)) as gateway:
        run = subprocess.run(
            [
                Path(sys.executable).with_name("st"),
                "--config-file",
                ROOT / "tests/support/schemathesis.toml",
                "run",
                f"{gateway.process.http_url}/openapi.json",
                "--header",
                f"Authorization: Bearer {OPERATOR}",
                "--checks=all",
                "--max-examples=25",
                "--exclude-path=/api/v1/events",  # This stream never ends by itself.
                "--request-timeout=60",
                "--no-color",
            ],
            cwd=tmp_path,
            env={**os.environ, "COVERAGE_PROCESS_CONFIG": ""},
            capture_output=True,
            text=True,
            check=False,
        )
    assert run.returncode == 0, run.stdout + run.stderr


async def exchange(host: str, port: int, request: bytes, *, half_close: bool = False) -> bytes:
    """Send raw bytes and return everything received until the server closes the connection."""
    try:
        reader, writer = await asyncio.open_connection(host, port)
        writer.write(request)
        if half_close:
            writer.write_eof()
        answer = await reader.read()
        writer.close()
    except OSError:  # The server closed the connection first.
        return b""
    return answer


def head(path: str, token: str = ALICE, **headers: str) -> bytes:
    """Return the request line and headers of a POST request."""
    fields = {"Host": "gateway", "Authorization": f"Bearer {token}", "Content-Type": "application/json"} | headers
    lines = [f"POST {path} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
    return "\r\n".join(lines).encode() + b"\r\n\r\n"


CLOSE = {"Connection": "close"}
ATTACKS: dict[str, tuple[bytes, bool, bytes]] = {
    "half a head": (b"POST / HTTP/1.1\r\nHo", False, b""),
    "half a body": (head(PREDICT, **{"Content-Length": "100"}) + b"{", False, b"HTTP/1.1 408"),
    "half-open": (head(PREDICT, **{"Content-Length": "100"}) + b"{", True, b""),
    "a huge head": (b"GET / HTTP/1.1\r\nX: " + b"x" * 100_000, False, b"HTTP/1.1 431"),
    "no HTTP": (b"\x16\x03\x01\x02\x00\x01\x00", False, b"HTTP/1.1 400"),
    "a huge body": (head(PREDICT, **{"Content-Length": str(10**12)}), False, b"HTTP/1.1 413"),
    "an endless body": (
        head(PREDICT, **{"Transfer-Encoding": "chunked"}) + (b"10000\r\n" + b" " * 65536 + b"\r\n") * 20,
        False,
        b"HTTP/1.1 413",
    ),
    "a wrong token": (head(PREDICT, "wrong", **CLOSE, **{"Content-Length": "0"}), False, b"HTTP/1.1 401"),
    "no job": (head(PREDICT, **CLOSE, **{"Content-Length": "1"}) + b"{", False, b"HTTP/1.1 400"),
}
"""Hostile requests, each as (bytes to send, whether to half-close, expected start of the response).

An empty response means that the gateway closes the connection without answering.
"""


@pytest.mark.parametrize("name", ATTACKS)
async def test_hostile_client_gets_an_error_or_is_disconnected(secured: RunningGateway, name: str) -> None:
    """The gateway ends each hostile request, either with the right error status or by disconnecting."""
    request, half_close, expected = ATTACKS[name]
    where = urlsplit(secured.process.http_url)
    async with asyncio.timeout(PATIENCE_S):
        answer = await exchange(str(where.hostname), int(where.port or 0), request, half_close=half_close)
    assert answer.startswith(expected), answer[:200]
    assert expected or not answer, answer[:200]


async def call_with_retry(client: httpx.AsyncClient, number: int) -> httpx.Response:
    """Post a job, retrying with the same idempotency key if an idle connection was closed (RFC 9112, 9.3.1)."""
    key = uuid4().hex
    while True:
        with suppress(httpx.NetworkError, httpx.RemoteProtocolError):
            return await client.post(PREDICT, files=parts(number), headers={"Idempotency-Key": key})


@pytest.mark.timeout(900)
async def test_hostile_clients_do_not_starve_valid_requests_or_leak_resources(
    secured: RunningGateway, shared_station: Station
) -> None:
    """Valid jobs are answered while hostile clients exceed the connection limit, and no resources leak."""
    where = urlsplit(secured.process.http_url)
    process = psutil.Process(secured.process.pid)
    async with secured.client(ALICE) as alice, secured.client(BOB) as bob:
        mine = (await alice.post(PREDICT, files=parts(0))).json()["job_id"]
        before, held = shared_station.redis.keys("heimdall:result:*"), process.memory_info().rss
        attacks = iter([list(ATTACKS.values())[index % len(ATTACKS)] for index in range(1000)])

        async def attack() -> None:
            for request, half_close, _ in attacks:
                await exchange(str(where.hostname), int(where.port or 0), request, half_close=half_close)
                with suppress(httpx.TransportError):  # The connection limit was exceeded.
                    assert (await bob.get(f"{RESULTS}/{mine}")).status_code == 404

        hostile = asyncio.gather(*(attack() for _ in range(100)))
        honest = []
        while not hostile.done():
            honest.append(await call_with_retry(alice, len(honest) % 7))
        await hostile
    assert {answer.status_code for answer in honest} == {200}
    keys = set(shared_station.redis.keys("heimdall:result:*")) - set(before)
    known = {answer.json()["job_id"] for answer in honest}
    strangers = [
        json.loads(shared_station.redis.get(key)) for key in keys if key.decode().rpartition(":")[2] not in known
    ]
    assert {outcome["code"] for outcome in strangers} <= {"malformed_metadata"}  # From the "no job" request.
    assert process.memory_info().rss < held + 64 * MIB
    async with secured.client(OPERATOR) as operator:
        metrics = (await operator.get("/metrics")).text
    assert "heimdall_gateway_in_flight 0.0" in metrics
    assert "heimdall_gateway_held_bytes 0.0" in metrics


async def test_client_disconnect_frees_the_request_and_the_job_still_completes(own_station: Station) -> None:
    """When a client disconnects, the gateway stops waiting for the reply, but the outcome is still stored."""
    own_station.worker().pause()
    with running_gateway(own_station) as gateway:
        key = uuid4().hex
        async with gateway.client() as impatient:
            with pytest.raises(httpx.ReadTimeout):
                await impatient.post(PREDICT, files=parts(1), headers={"Idempotency-Key": key}, timeout=1.0)
        async with gateway.client() as http:

            async def shows(line: str) -> bool:
                return line in (await http.get("/metrics")).text

            await until(partial(shows, "heimdall_gateway_in_flight 0.0"))
            own_station.workers[0].resume()
            await until(partial(_found, http, key))


@pytest.fixture(scope="module")
def own_broker() -> Iterator[BrokerServer]:
    """Start a separate broker that the tests may kill."""
    with rabbitmq(management=True) as server:
        yield server


@pytest.mark.parametrize("victim", ["gateway", "broker", "worker"])
async def test_no_confirmed_job_is_lost_when_the_gateway_broker_or_worker_is_killed(
    own_broker: BrokerServer, redis_url: str, registry_file: Path, tmp_path: Path, victim: str
) -> None:
    """Every job is answered or retrievable by id after the gateway, broker or worker is killed under load."""
    with station(own_broker.url, redis_url, copied_registry(registry_file, tmp_path)) as world:
        worker = world.worker()
        with running_gateway(world, "--timeout", "5") as gateway:
            victims = {"gateway": gateway.process, "broker": own_broker, "worker": worker}
            statuses: dict[str, int | None] = {}
            async with gateway.client() as http:

                async def submit(number: int) -> None:
                    key = f"{victim}-{number}"
                    statuses[key] = None  # No answer at all.
                    try:
                        answer = await http.post(PREDICT, files=parts(number % 9), headers={"Idempotency-Key": key})
                    except httpx.TransportError:
                        return
                    statuses[key] = answer.status_code
                    if answer.status_code != 200:
                        assert answer.json()["job_id"] == key, answer.text

                load = [asyncio.create_task(submit(number)) for number in range(150)]
                await until(partial(_some_answered, statuses))
                victims[victim].kill()
                await asyncio.gather(*load)
                await asyncio.to_thread(victims[victim].start)
                await asyncio.to_thread(gateway.process.wait_ready)
                await asyncio.to_thread(worker.wait_ready)
                assert set(statuses.values()) <= {200, 503, 504, None}
                assert victim == "gateway" or None not in statuses.values()
                for key, status in statuses.items():
                    if status in (200, 504):
                        await until(partial(_found, http, key))
                    else:  # The job may or may not have reached the broker. Retrying is safe.
                        again = await http.post(
                            PREDICT,
                            files=parts(int(key.partition("-")[2]) % 9),
                            headers={"Idempotency-Key": key},
                            params={"timeout_s": 60},
                        )
                        assert again.status_code == 200, again.text


async def _some_answered(statuses: dict[str, int | None]) -> bool:
    return sum(status == 200 for status in statuses.values()) >= 20


async def _found(http: httpx.AsyncClient, key: str) -> bool:
    return (await http.get(f"{RESULTS}/{key}")).status_code == 200


async def test_documented_javascript_client_follows_events_with_a_token(
    shared_station: Station, broker: BrokerServer, tmp_path: Path
) -> None:
    """The function in docs/follow-events.js receives events, and reconnects after a gateway restart."""
    if (node := shutil.which("node")) is None:
        pytest.skip("node is not installed")
    tokens = write_tokens(broker, shared_station, tmp_path)
    with running_gateway(shared_station, "--tokens", str(tokens)) as gateway:
        url = f"{gateway.process.http_url}/api/v1/events"
        script = (ROOT / "docs/follow-events.js").read_text() + (
            f"for await (const told of follow({url!r}, {ALICE!r})) console.log(JSON.stringify(told));"
        )
        page = await asyncio.create_subprocess_exec(
            node, "--input-type=module", "--eval", script, stdout=asyncio.subprocess.PIPE
        )
        assert page.stdout is not None
        try:
            async with gateway.client(ALICE) as alice, asyncio.timeout(2 * PATIENCE_S):

                async def follows() -> bool:
                    return "heimdall_gateway_event_streams 1.0" in (await alice.get("/metrics")).text

                await until(follows)
                answer = await alice.post(PREDICT, files=parts(1))
                assert json.loads(await page.stdout.readline())["data"] == answer.json()
                gateway.process.terminate()
                await asyncio.to_thread(gateway.process.wait, PATIENCE_S)
                await asyncio.to_thread(gateway.process.start)
                assert json.loads(await page.stdout.readline()) == {"event": "gap"}
        finally:
            page.kill()
            await page.wait()

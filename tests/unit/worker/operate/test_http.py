import asyncio
from contextlib import asynccontextmanager

import aiohttp
import pytest
import uvloop

from tests.support.waiting import until
from worker.operate import http
from worker.operate.health import Probes
from worker.operate.http import HttpServer
from worker.runtime.errors import SettingRefused
from worker.telemetry.metrics import Metrics


@pytest.fixture
def problems():
    """Return a mutable list of readiness blockers, initially empty."""
    return []


@asynccontextmanager
async def serving(problems, pages=None):
    """Start the worker's HTTP server, and yield a client for it."""
    probes = Probes(
        loop_beat_at=lambda: 0.0 if "stuck" in problems else float("inf"),
        progress_at=lambda: 0.0,
        busy=lambda: False,
        obstacles=lambda: list(problems),
        troubles=dict,
        started=lambda: not problems,
        live_timeout_s=60.0,
    )
    metrics = Metrics()
    metrics.delivered(redelivered=False)
    server = HttpServer(metrics, probes, pages or {"/model/info": lambda: {"model": None}})
    port = await server.start("127.0.0.1", 0)
    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as client:
            yield client
    finally:
        await server.close()


async def test_metrics_are_in_the_text_format(problems):
    """`/metrics` returns the Prometheus text exposition format."""
    async with serving(problems) as client, client.get("/metrics") as answer:
        assert answer.status == 200
        assert answer.headers["Content-Type"].startswith("text/plain")
        assert "heimdall_deliveries_total 1.0" in await answer.text()


@pytest.mark.parametrize("probe", ["live", "ready", "startup"])
async def test_health_endpoints_return_200_when_there_are_no_problems(problems, probe):
    """Each probe returns status 200 and a JSON body with an empty problem list."""
    async with serving(problems) as client, client.get(f"/health/{probe}") as answer:
        assert answer.status == 200
        assert await answer.json() == {"status": "ok", "problems": []}


@pytest.mark.parametrize(("problem", "statuses"), [("draining", (200, 503, 503)), ("stuck", (503, 503, 503))])
async def test_failing_health_endpoint_returns_503_with_the_reason(problems, problem, statuses):
    """A failing health probe returns status 503 and the reason for the failure.

    A draining worker stays live, while a blocked event loop fails every probe.
    """
    problems.append(problem)
    async with serving(problems) as client:
        for probe, status in zip(("live", "ready", "startup"), statuses, strict=True):
            async with client.get(f"/health/{probe}") as answer:
                assert answer.status == status
                body = await answer.json()
                assert bool(body["problems"]) is (status == 503)


async def test_json_endpoints_are_computed_on_each_request(problems):
    """Each request gets the current state."""
    state = {"n": 0}
    async with serving(problems, {"/page": lambda: state}) as client:
        for number in (1, 2):
            state["n"] = number
            async with client.get("/page") as answer:
                assert answer.headers["Content-Type"].startswith("application/json")
                assert await answer.json() == {"n": number}


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/", 404), ("GET", "/model/other", 404), ("POST", "/model/info", 405), ("DELETE", "/metrics", 405)],
)
async def test_unknown_paths_and_methods_are_rejected(problems, method, path, status):
    """Unknown paths return 404, and write methods return 405."""
    async with serving(problems) as client, client.request(method, path) as answer:
        assert answer.status == status


async def test_failing_endpoint_returns_500_without_stopping_the_server(problems):
    """An exception in an endpoint affects only that request."""
    pages = {"/broken": lambda: 1 / 0, "/sound": lambda: 1}
    async with serving(problems, pages) as client:
        async with client.get("/broken") as answer:
            assert answer.status == 500
        async with client.get("/sound") as answer:
            assert answer.status == 200


async def test_port_in_use_is_an_error(problems, monkeypatch):
    """The second worker with the same port reports the conflict."""
    monkeypatch.setattr(http, "_RELEASED_S", 0.1)
    first, second = (HttpServer(Metrics(), _probes(), {}) for _ in range(2))
    port = await first.start("127.0.0.1", 0)
    try:
        with pytest.raises(SettingRefused, match=rf"HEIMDALL_HTTP_PORT {port} .*address already in use"):
            await second.start("127.0.0.1", port)
    finally:
        await first.close()
        await second.close()


async def test_server_waits_for_its_port_to_be_released(problems):
    """A restarting worker waits briefly for its predecessor to release the port."""
    first, second = (HttpServer(Metrics(), _probes(), {}) for _ in range(2))
    port = await first.start("127.0.0.1", 0)
    try:
        starting = asyncio.create_task(second.start("127.0.0.1", port))
        await asyncio.sleep(0.05)
        assert not starting.done()
        await first.close()
        assert await starting == port
    finally:
        await second.close()


def _probes():
    return Probes(lambda: 0.0, lambda: 0.0, lambda: False, list, dict, lambda: True, 60.0)


def port_of(client):
    """Return the port of the server that the client connects to."""
    return client._base_url.port


async def half_open(client):
    """Open a connection with an unfinished request."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port_of(client))
    writer.write(b"GET /health/live HTTP/1.1\r\nX-Slow: ")
    return reader, writer


def has_ended(reader):
    """Return whether the server has closed the connection."""
    return reader.at_eof() or reader.exception() is not None


async def test_probes_succeed_despite_many_half_open_connections(problems):
    """The oldest connections are closed, so that their number is limited."""
    async with serving(problems) as client:
        held = [await half_open(client) for _ in range(3 * http.MAX_CONNECTIONS)]
        async with client.get("/health/live") as answer:
            assert answer.status == 200
        await until(lambda: sum(has_ended(reader) for reader, _ in held) >= 2 * http.MAX_CONNECTIONS)
        assert not has_ended(held[-1][0])
        for _, writer in held:
            writer.close()


async def test_a_request_that_never_ends_is_cut_off(problems, monkeypatch):
    """Connections have a time limit, even if the client keeps sending slowly."""
    monkeypatch.setattr(http, "CONNECTION_S", 0.2)
    async with serving(problems) as client:
        reader, writer = await half_open(client)
        async with asyncio.timeout(60):
            while not has_ended(reader):
                writer.write(b"x")
                await asyncio.sleep(0.01)


def test_server_works_under_uvloop(problems):
    """The server must not rely on asyncio's transport classes, because the worker runs on uvloop."""

    async def ask():
        async with serving(problems) as client, client.get("/health/live") as answer:
            return answer.status

    assert uvloop.run(ask()) == 200

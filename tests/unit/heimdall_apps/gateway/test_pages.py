"""Tests for using the gateway from browsers (CORS) and behind a reverse proxy."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock
from urllib.parse import urljoin

import httpx
import pytest
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from heimdall_apps.gateway.app import make_app
from heimdall_apps.gateway.options import GatewayOptions
from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.service import Gateway
from heimdall_apps.gateway.workers import WorkerPages


def served(*origins: str, **transport: Any) -> httpx.AsyncClient:
    """Return an HTTP client for an in-process gateway that has no broker."""
    options = GatewayOptions("amqp://localhost:1/", "redis://localhost:1/", origins=origins)
    return httpx.AsyncClient(
        transport=httpx.ASGITransport(make_app(Gateway(options)), **transport), base_url="http://localhost"
    )


@pytest.fixture
def started_with(monkeypatch: pytest.MonkeyPatch) -> list[GatewayOptions]:
    """Stub out the server, and return a list that collects the options which the command passes to it."""
    options: list[GatewayOptions] = []

    async def serve(served: GatewayOptions, *_: Any) -> None:
        options.append(served)

    monkeypatch.setattr("heimdall_apps.gateway.server.serve", serve)
    return options


@pytest.mark.parametrize(
    ("option", "origin"),
    [
        ("https://Map.example/", "https://map.example"),
        ("https://map.example:443", "https://map.example"),
        ("http://map.example:3000/locate?x=1", "http://map.example:3000"),
        ("https://a.example, https://map.example", "https://map.example"),
        ("null", "null"),
    ],
)
def test_cors_origin_option_is_normalised_to_match_the_origin_header(
    option: str, origin: str, started_with: list[GatewayOptions]
) -> None:
    """`--cors-origin` accepts URLs with capitals, a path or a default port, none of which browsers send."""
    CliRunner().invoke(app, ["gateway", "--cors-origin", option])
    answer = asyncio.run(served(*started_with[0].origins).get("/health/live", headers={"Origin": origin}))
    assert (answer.status_code, answer.headers["access-control-allow-origin"]) == (200, origin)


async def test_preflight_allows_private_network_access() -> None:
    """The preflight response allows private network access, which some browsers require for public web pages."""
    requested = {
        "Origin": "https://map.example",
        "Access-Control-Request-Method": "POST",
        "Access-Control-Request-Private-Network": "true",
    }
    async with served("https://map.example") as http:
        answer = await http.options("/api/v1/inference/predict", headers=requested)
    assert (answer.status_code, answer.headers["access-control-allow-private-network"]) == (200, "true")


@pytest.mark.parametrize("option", ["*", "map.example", "localhost:3000"])
def test_invalid_cors_origin_is_rejected(option: str, started_with: list[GatewayOptions]) -> None:
    """An origin that could never match is rejected at start-up, rather than failing every browser request."""
    ran = CliRunner().invoke(app, ["gateway", "--cors-origin", option])
    assert (ran.exit_code, ran.stdout, started_with) == (2, "", [])
    assert f"--cors-origin {option}: it must be a single origin, such as https://map.example" in ran.stderr


@pytest.mark.parametrize("url", ["http://worker:80a0", "worker:8080", "worker", "ftp://worker", "http://"])
def test_invalid_worker_url_is_rejected(url: str, started_with: list[GatewayOptions]) -> None:
    """An invalid `--worker-url` stops the gateway from starting."""
    ran = CliRunner().invoke(app, ["gateway", "--worker-url", url])
    assert (ran.exit_code, started_with) == (2, [])
    assert "--worker-url must be a URL such as http://host:port or https://host:port" in ran.stderr


async def test_trailing_slash_gives_404_instead_of_a_redirect() -> None:
    """The gateway does not redirect, because the target URL would lack the proxy's path prefix and TLS."""
    async with served() as http:
        answer = await http.post("/api/v1/inference/predict/", json={})
    assert (answer.status_code, answer.json()["code"]) == (404, "not_found")


async def test_timeout_without_a_message_is_reported_by_its_class_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error shows the exception's class name, because most timeout exceptions have an empty message."""
    monkeypatch.setattr(httpx.AsyncClient, "get", AsyncMock(side_effect=httpx.ReadTimeout("")))
    with pytest.raises(GatewayProblem, match="no worker answers: ReadTimeout"):
        await WorkerPages("http://localhost:1/", AsyncMock()).get("/model/info")


async def test_unexpected_exception_gives_status_500_and_is_re_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client gets a problem document, and the exception propagates so that the server logs it."""
    monkeypatch.setattr(Gateway, "predict", AsyncMock(side_effect=ZeroDivisionError))
    async with served(raise_app_exceptions=False) as http:
        answer = await http.post("/api/v1/inference/predict", json={})
    assert (answer.status_code, answer.json()["code"]) == (500, "internal")
    async with served() as http:
        with pytest.raises(ZeroDivisionError):
            await http.post("/api/v1/inference/predict", json={})


def test_keep_alive_timeout_is_configurable(started_with: list[GatewayOptions]) -> None:
    """The gateway's keep-alive timeout is configurable.

    It must exceed the load balancer's timeout, or the load balancer would reuse connections that the gateway has
    closed.
    """
    CliRunner().invoke(app, ["gateway"], env={"HEIMDALL_GATEWAY_KEEP_ALIVE_S": "620"})
    assert started_with[0].limits.idle_s == 620


async def test_openapi_document_has_a_relative_server_url_and_a_description() -> None:
    """The server URL is relative, so that generated clients work behind a proxy with a path prefix."""
    async with served() as http:
        document = (await http.get("/openapi.json")).json()
    assert (
        urljoin("https://a.example/prefix/openapi.json", document["servers"][0]["url"]) == "https://a.example/prefix/"
    )
    assert "radio transmitters" in document["info"]["description"]

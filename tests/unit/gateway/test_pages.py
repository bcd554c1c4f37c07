"""Calls from web pages, and from behind a proxy."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock
from urllib.parse import urljoin

import httpx
import pytest
from typer.testing import CliRunner

from heimdall.cli import app
from heimdall.gateway.app import make_app
from heimdall.gateway.options import GatewayOptions
from heimdall.gateway.problems import GatewayProblem
from heimdall.gateway.service import Gateway
from heimdall.gateway.workers import WorkerPages


def served(*origins: str, **transport: Any) -> httpx.AsyncClient:
    """A client of a gateway without a broker."""
    options = GatewayOptions("amqp://localhost:1/", "redis://localhost:1/", origins=origins)
    return httpx.AsyncClient(
        transport=httpx.ASGITransport(make_app(Gateway(options)), **transport), base_url="http://localhost"
    )


@pytest.fixture
def given(monkeypatch: pytest.MonkeyPatch) -> list[GatewayOptions]:
    """The options with which the command would have served."""
    options: list[GatewayOptions] = []

    async def serve(served: GatewayOptions, *_: Any) -> None:
        options.append(served)

    monkeypatch.setattr("heimdall.gateway.server.serve", serve)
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
def test_a_page_is_allowed_by_its_address(option: str, origin: str, given: list[GatewayOptions]) -> None:
    """Browsers state it in another form than people do."""
    CliRunner().invoke(app, ["gateway", "--cors-origin", option])
    answer = asyncio.run(served(*given[0].origins).get("/health/live", headers={"Origin": origin}))
    assert (answer.status_code, answer.headers["access-control-allow-origin"]) == (200, origin)


async def test_a_public_page_may_call_a_gateway_in_a_private_network() -> None:
    """Some browsers ask for it before the request, and refuse to send it otherwise."""
    requested = {
        "Origin": "https://map.example",
        "Access-Control-Request-Method": "POST",
        "Access-Control-Request-Private-Network": "true",
    }
    async with served("https://map.example") as http:
        answer = await http.options("/api/v1/inference/predict", headers=requested)
    assert (answer.status_code, answer.headers["access-control-allow-private-network"]) == (200, "true")


@pytest.mark.parametrize("option", ["*", "map.example", "localhost:3000"])
def test_what_is_no_address_of_a_page(option: str, given: list[GatewayOptions]) -> None:
    """It would never match, and every request of the page would be refused."""
    ran = CliRunner().invoke(app, ["gateway", "--cors-origin", option])
    assert (ran.exit_code, ran.stdout, given) == (2, "", [])
    assert f"--cors-origin {option}: it must be one address such as https://map.example" in ran.stderr


@pytest.mark.parametrize("url", ["http://worker:80a0", "worker:8080", "worker", "ftp://worker", "http://"])
def test_what_is_no_address_of_a_worker(url: str, given: list[GatewayOptions]) -> None:
    """The gateway does not start, instead of finding no worker later."""
    ran = CliRunner().invoke(app, ["gateway", "--worker-url", url])
    assert (ran.exit_code, given) == (2, [])
    assert "--worker-url must be http://host:port, or https://" in ran.stderr


async def test_a_slash_too_many_is_no_redirect() -> None:
    """A redirect would name the gateway's own address, without the proxy's prefix and TLS."""
    async with served() as http:
        answer = await http.post("/api/v1/inference/predict/", json={})
    assert (answer.status_code, answer.json()["code"]) == (404, "not_found")


async def test_a_timeout_without_a_message_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """The text of most timeouts is empty."""
    monkeypatch.setattr(httpx.AsyncClient, "get", AsyncMock(side_effect=httpx.ReadTimeout("")))
    with pytest.raises(GatewayProblem, match="no worker answers: ReadTimeout"):
        await WorkerPages("http://localhost:1/", AsyncMock()).get("/model/info")


async def test_an_unexpected_error_is_answered_and_passed_on(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client gets a problem document, and the server the exception for its log."""
    monkeypatch.setattr(Gateway, "predict", AsyncMock(side_effect=ZeroDivisionError))
    async with served(raise_app_exceptions=False) as http:
        answer = await http.post("/api/v1/inference/predict", json={})
    assert (answer.status_code, answer.json()["code"]) == (500, "internal")
    async with served() as http:
        with pytest.raises(ZeroDivisionError):
            await http.post("/api/v1/inference/predict", json={})


def test_keep_alive_is_a_setting(given: list[GatewayOptions]) -> None:
    """It must exceed that of a load balancer, which would otherwise send requests on closed connections."""
    CliRunner().invoke(app, ["gateway"], env={"HEIMDALL_GATEWAY_KEEP_ALIVE_S": "75"})
    assert given[0].limits.idle_s == 75


async def test_the_reference_names_its_server_and_purpose() -> None:
    """The server is relative, so that generated clients work behind a proxy's prefix."""
    async with served() as http:
        document, page = (await http.get("/openapi.json")).json(), (await http.get("/docs")).text
    assert (
        urljoin("https://a.example/prefix/openapi.json", document["servers"][0]["url"]) == "https://a.example/prefix/"
    )
    assert "radio transmitters" in document["info"]["description"]
    assert "JsonJob or Arrivals" in page

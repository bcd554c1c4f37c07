import socket
import sys

import pytest
from click.testing import Result
from typer.testing import CliRunner

from heimdall.cli import app
from heimdall.map.server import Listen


def run(*arguments: object) -> Result:
    """Run `heimdall map` with these arguments."""
    return CliRunner().invoke(app, ["map", *map(str, arguments)])


def test_without_nicegui_it_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    """The message names the missing extra, before anything is connected."""
    monkeypatch.setitem(sys.modules, "nicegui", None)
    ran = run()
    assert ran.exit_code == 2
    assert "pip install '.[map]'" in ran.stderr


def test_a_tile_url_without_its_parts() -> None:
    """The message shows a valid template."""
    ran = run("--tiles", "http://tiles.local/map.png")
    assert ran.exit_code == 2
    assert "{z}, {x}, {y} missing" in ran.stderr
    assert "{z}/{x}/{y}.png" in ran.stderr


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("http://me:s3cret@host/", "amqp://user:password@host:port/vhost"),
        ("amqp://me:s3cret@host:PORT/", "its port must be a number"),
    ],
)
def test_a_url_that_is_none(url: str, message: str) -> None:
    """The broker's URL is checked first, and not repeated in the message."""
    ran = run("--url", url)
    assert ran.exit_code == 2
    assert message in ran.stderr
    assert "s3cret" not in ran.output


def test_a_port_that_is_taken() -> None:
    """The message names the address and a remedy."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ran = run("--port", port)
    assert ran.exit_code == 2
    assert f"--host 127.0.0.1 --port {port}: " in ran.stderr
    assert "--port 0 takes a free one" in ran.stderr


@pytest.mark.parametrize("options", [("--keep", 0), ("--keep", 10**9), ("--forget", 0), ("--port", 70000)])
def test_options_out_of_range(options: tuple[str, int]) -> None:
    """Options are checked before anything is started."""
    ran = run(*options)
    assert ran.exit_code == 2
    assert options[0] in ran.stderr


@pytest.mark.parametrize("name", ["Map.example", "map.example:8443", "https://map.example/"])
def test_a_host_name_may_be_an_address(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """Requests state the name alone, in lower case."""
    allowed: list[str] = []

    async def serve(_: object, listen: Listen, *__: object) -> None:
        allowed.extend(listen.names)

    monkeypatch.setattr("heimdall.map.server.serve", serve)
    assert run("--allow-host", name).exit_code == 0
    assert allowed == ["map.example"]


@pytest.mark.parametrize("name", ["*", "*.example", "a.example,b.example", "http://"])
def test_what_is_no_host_name(name: str) -> None:
    """It would never match, and every request for the page would be refused."""
    ran = run("--allow-host", name, "--url", "amqp://localhost:1/", "--port", 0)
    assert ran.exit_code == 2
    assert f"--allow-host {name}: it must be one host name such as map.example" in ran.stderr

import socket
import sys

import pytest
from click.testing import Result
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from heimdall_apps.map.server import Listen


def run(*arguments: object) -> Result:
    """Run `heimdall map` with these arguments."""
    return CliRunner().invoke(app, ["map", *map(str, arguments)])


def test_missing_nicegui_gives_an_installation_hint(monkeypatch: pytest.MonkeyPatch) -> None:
    """The command shows how to install the `map` extra before it connects to anything."""
    monkeypatch.setitem(sys.modules, "nicegui", None)
    ran = run()
    assert ran.exit_code == 2
    assert "pip install '.[map]'" in ran.stderr


def test_tile_url_without_placeholders_is_rejected() -> None:
    """The error lists the missing placeholders and shows a valid URL template."""
    ran = run("--tiles", "http://tiles.local/map.png")
    assert ran.exit_code == 2
    assert "lacks {z}, {x}, {y}" in ran.stderr
    assert "{z}/{x}/{y}.png" in ran.stderr


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("http://me:s3cret@host/", "amqp://user:password@host:port/vhost"),
        ("amqp://me:s3cret@host:PORT/", "its port must be a number"),
    ],
)
def test_invalid_broker_url_is_rejected(url: str, message: str) -> None:
    """The error for an invalid broker URL does not reveal the password."""
    ran = run("--url", url)
    assert ran.exit_code == 2
    assert message in ran.stderr
    assert "s3cret" not in ran.output


def test_port_in_use_is_reported() -> None:
    """The error gives the host and port, and suggests `--port 0`."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ran = run("--port", port)
    assert ran.exit_code == 2
    assert f"--host 127.0.0.1 --port {port}: " in ran.stderr
    assert "check --host, or choose another port (--port 0 takes any free one)" in ran.stderr


@pytest.mark.parametrize("options", [("--keep", 0), ("--keep", 10**9), ("--forget", 0), ("--port", 70000)])
def test_out_of_range_options_are_rejected(options: tuple[str, int]) -> None:
    """Options are checked before anything is started."""
    ran = run(*options)
    assert ran.exit_code == 2
    assert options[0] in ran.stderr


@pytest.mark.parametrize("name", ["Map.example", "map.example:8443", "https://map.example/"])
def test_allow_host_option_is_normalised_to_a_bare_host_name(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """`--allow-host` accepts a URL or `host:port`, and keeps only the lower-case host name."""
    allowed: list[str] = []

    async def serve(_: object, listen: Listen, *__: object) -> None:
        allowed.extend(listen.names)

    monkeypatch.setattr("heimdall_apps.map.server.serve", serve)
    assert run("--allow-host", name).exit_code == 0
    assert allowed == ["map.example"]


@pytest.mark.parametrize("name", ["*", "*.example", "a.example,b.example", "http://"])
def test_invalid_allow_host_value_is_rejected(name: str) -> None:
    """A host name that could never match is rejected at start-up, rather than failing every request."""
    ran = run("--allow-host", name, "--url", "amqp://localhost:1/", "--port", 0)
    assert ran.exit_code == 2
    assert f"--allow-host {name}: it must be a single host name, such as map.example" in ran.stderr

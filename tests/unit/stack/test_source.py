import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
import rattler

from tests.support.stack import skipped_without_control
from worker.stack import conda, containers, rabbit_node
from worker.stack.broker import rabbitmq
from worker.stack.errors import LocalStackError, MissingProgram, NotControllable
from worker.stack.server import NoControls, Server
from worker.stack.source import SOURCE_VARIABLE, choose
from worker.stack.store import redis


@pytest.fixture(autouse=True)
def unforced(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests describe their machines themselves."""
    monkeypatch.delenv(SOURCE_VARIABLE, raising=False)


@pytest.fixture
def source(monkeypatch: pytest.MonkeyPatch):
    """The source that is chosen on a machine described by keywords."""

    def chosen(*, installed: bool = False, docker: bool = False, forced: str = "") -> str:
        monkeypatch.setenv(SOURCE_VARIABLE, forced)
        monkeypatch.setattr(containers, "engine_answers", lambda: docker)
        return choose("some-server", installed=installed)

    return chosen


def test_the_order_of_the_sources(source) -> None:
    """Installed programs, containers, conda-forge, unless one is forced."""
    assert source(installed=True, docker=True) == "installed"
    assert source(docker=True) == "containers"
    assert source() == "conda-forge"
    assert source(installed=True, docker=True, forced="containers") == "containers"
    assert source(installed=True, docker=True, forced="conda-forge") == "conda-forge"


@pytest.mark.parametrize(("forced", "message"), [("containers", "no Docker engine"), ("docker", "one of installed, ")])
def test_a_forced_source_is_never_replaced(source, forced: str, message: str) -> None:
    """A job that is to test containers must not pass without them."""
    with pytest.raises(LocalStackError, match=message):
        source(installed=True, forced=forced)


def test_a_download_is_announced_and_counts_only_when_complete(tmp_path: Path, monkeypatch, capsys) -> None:
    """The first attempt breaks off, the second begins anew, and the third call downloads nothing."""
    attempts = []

    async def solve(channels, specs, **_):
        attempts.append((channels, specs))
        return [SimpleNamespace(size=7_000_000)] * 2

    async def install(_records, prefix, **_):
        (prefix / "bin").mkdir(parents=True)
        if len(attempts) == 1:
            raise RuntimeError("connection reset")

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(rattler, "solve", solve)
    monkeypatch.setattr(rattler, "install", install)
    with pytest.raises(MissingProgram, match=r"redis-server could not be downloaded .*: connection reset"):
        conda.programs("redis-server")
    assert conda.programs("redis-server") == conda.programs("redis-server")
    assert attempts == [(["conda-forge"], [f"redis-server =={conda.VERSIONS['redis-server']}"])] * 2
    assert "2 packages, 14 MB" in capsys.readouterr().err


def test_a_server_by_url_refuses_control() -> None:
    """The error names the variable with the URL of the external server."""
    server = Server("redis://x", NoControls.given_by("SOME_URL"))
    for control in (server.start, server.stop, server.kill, server.pause, server.resume, lambda: server.pid):
        with pytest.raises(NotControllable, match="SOME_URL"):
            control()


def test_only_servers_of_others_excuse_a_test(monkeypatch: pytest.MonkeyPatch) -> None:
    """Missing control over a server that the tests started, such as one without management, is an error."""
    monkeypatch.setattr(rabbit_node, "scripts", lambda: "installed")
    monkeypatch.setattr(shutil, "which", lambda _: "installed")
    monkeypatch.delenv("HEIMDALL_TEST_AMQP_URL", raising=False)
    monkeypatch.delenv("HEIMDALL_TEST_REDIS_URL", raising=False)
    with pytest.raises(NotControllable), skipped_without_control():
        raise NotControllable("no management")
    monkeypatch.setenv("HEIMDALL_TEST_REDIS_URL", "redis://127.0.0.1:1/")
    with pytest.raises(pytest.skip.Exception, match="given"), skipped_without_control():
        raise NotControllable("given by URL")
    monkeypatch.delenv("HEIMDALL_TEST_REDIS_URL")
    monkeypatch.setattr(shutil, "which", lambda _: None)
    monkeypatch.setattr(containers, "engine_answers", lambda: True)
    with pytest.raises(pytest.skip.Exception, match="container"), skipped_without_control():
        raise NotControllable("it runs in a container")


@pytest.mark.parametrize(
    ("variable", "url", "opened"),
    [
        ("HEIMDALL_TEST_AMQP_URL", "amqp://u:secret@127.0.0.1:1/", rabbitmq),
        ("HEIMDALL_TEST_REDIS_URL", "redis://u:secret@127.0.0.1:1/0", redis),
    ],
)
def test_a_dead_url_is_reported_at_once_without_its_password(monkeypatch, variable, url, opened) -> None:
    """The error comes before the first test, and has only host and port."""
    monkeypatch.setenv(variable, url)
    with pytest.raises(LocalStackError, match=r"127\.0\.0\.1:1") as caught, opened():
        pass
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("opened", [rabbitmq, redis])
def test_a_server_that_would_ignore_its_configuration_is_refused(monkeypatch, opened) -> None:
    """The URL leads to somebody else's server."""
    for variable in ("HEIMDALL_TEST_AMQP_URL", "HEIMDALL_TEST_REDIS_URL"):
        monkeypatch.setenv(variable, "amqp://127.0.0.1:1/")
    with pytest.raises(NotControllable, match=r"TEST_\w+_URL"), opened(config={"key": "value"}):
        pass


def test_a_container_that_would_ignore_its_configuration_is_refused(monkeypatch) -> None:
    """RabbitMQ's image reads no settings from the command line."""
    monkeypatch.delenv("HEIMDALL_TEST_AMQP_URL", raising=False)
    monkeypatch.setattr(rabbit_node, "scripts", lambda: None)
    monkeypatch.setattr(containers, "engine_answers", lambda: True)
    with pytest.raises(NotControllable, match="container"), rabbitmq(config={"key": "value"}):
        pass

import shutil
import stat
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from deploy.local import apt
from tests.support.stack import skipped_without_control
from worker.stack import containers, rabbit_node
from worker.stack.broker import rabbitmq
from worker.stack.errors import LocalStackError, MissingProgram, NotControllable
from worker.stack.server import NoControls, Server
from worker.stack.source import ServerSource
from worker.stack.store import redis


@pytest.fixture
def way(monkeypatch: pytest.MonkeyPatch):
    """Open a source on a machine described by keywords, and return the method it chose."""

    def take(*, url: str = "", installed: bool = False, docker: bool = False, root: bool = False) -> str:
        state = {"installed": installed}
        monkeypatch.setenv("SOME_URL", url)
        monkeypatch.setattr(containers, "engine_answers", lambda: docker)
        monkeypatch.setattr(apt, "possible", lambda: root)
        monkeypatch.setattr(apt, "install", lambda *_: state.update(installed="by apt"))
        source = ServerSource(
            name="Some",
            variable="SOME_URL",
            package="some-server",
            installed=lambda: bool(state["installed"]),
            external=lambda url: nullcontext(f"external {url}"),
            private=lambda: nullcontext(f"private, installed {state['installed']}"),
            container=lambda: nullcontext("container"),
        )
        with source.open() as taken:
            return taken

    return take


def test_the_order_of_the_ways(way) -> None:
    """The order is URL, binary, container, installing packages."""
    assert way(url="amqp://x", installed=True, docker=True, root=True) == "external amqp://x"
    assert way(installed=True, docker=True, root=True) == "private, installed True"
    assert way(docker=True, root=True) == "container"
    assert way(root=True) == "private, installed by apt"


def test_with_no_way_the_message_lists_what_helps(way) -> None:
    """Without root, Docker and packages, the message lists all three remedies."""
    with pytest.raises(MissingProgram, match=r"(?s)apt-get install some-server.*Docker engine.*set SOME_URL"):
        way()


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


def test_services_are_denied_only_while_installing(tmp_path: Path) -> None:
    """policy-rc.d returns 101 inside the block, and is removed afterwards."""
    policy = tmp_path / "policy-rc.d"
    with apt.services_denied(policy):
        assert policy.stat().st_mode & stat.S_IXUSR
        assert subprocess.run([policy], check=False).returncode == 101
    assert not policy.exists()


def test_a_policy_of_the_machine_is_left_alone(tmp_path: Path) -> None:
    """An existing policy-rc.d is not changed."""
    policy = tmp_path / "policy-rc.d"
    policy.write_text("#!/bin/sh\nexit 101\n")
    with apt.services_denied(policy):
        pass
    assert policy.read_text() == "#!/bin/sh\nexit 101\n"


def test_strays_of_an_installation_are_ended_by_their_mark() -> None:
    """Only processes that inherited the installation's mark are killed."""
    code = "import time; print('up', flush=True); time.sleep(60)"
    command, pipe = [sys.executable, "-c", code], subprocess.PIPE
    with (
        subprocess.Popen(command, env={apt.MARK: "a-mark"}, stdout=pipe) as stray,
        subprocess.Popen(command, env={apt.MARK: "another"}, stdout=pipe) as innocent,
    ):
        stray.stdout.readline()
        innocent.stdout.readline()
        apt.end_strays("a-mark")
        assert stray.wait(5) == -9
        assert innocent.poll() is None
        innocent.kill()

import os
import shutil
import signal
import subprocess
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from heimdall_apps.stack import conda, containers, rabbit_node
from heimdall_apps.stack.broker import rabbitmq
from heimdall_apps.stack.errors import LocalStackError, MissingProgram, NotControllable
from heimdall_apps.stack.server import Controls, Home, Server
from heimdall_apps.stack.source import SOURCE_VARIABLE, Source, choose, last_source, remember
from heimdall_apps.stack.store import redis
from tests.support.stack import skipped_without_control


@pytest.fixture(autouse=True)
def unforced(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unset the variable that forces a server source, so that each test controls the choice."""
    monkeypatch.delenv(SOURCE_VARIABLE, raising=False)


@pytest.fixture(autouse=True)
def images_at_hand(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pretend that Docker has every image, whatever the engine of this machine has said before."""
    monkeypatch.setattr(containers, "download_failure", lambda _: None)
    monkeypatch.setattr("heimdall_apps.stack.source._docker_has", lambda _: True)


@pytest.fixture
def source(monkeypatch: pytest.MonkeyPatch):
    """Return a function that chooses the server source for a simulated machine."""

    def chosen(*, installed: bool = False, docker: bool = False, forced: str = "") -> str:
        monkeypatch.setenv(SOURCE_VARIABLE, forced)
        monkeypatch.setattr(containers, "engine_answers", lambda: docker)
        return choose("some-server", installed=installed)

    return chosen


def test_installed_servers_are_preferred_to_containers_and_containers_to_conda(source) -> None:
    """The first available source is used, unless an environment variable forces another."""
    assert source(installed=True, docker=True) == "installed"
    assert source(docker=True) == "containers"
    assert source() == "conda-forge"
    assert source(installed=True, docker=True, forced="containers") == "containers"
    assert source(installed=True, docker=True, forced="conda-forge") == "conda-forge"


@pytest.mark.parametrize(
    ("forced", "message"), [("containers", "Docker is not running"), ("docker", "one of installed, ")]
)
def test_no_fallback_is_used_if_the_requested_server_source_is_unavailable(source, forced: str, message: str) -> None:
    """If the requested kind of server installation is unavailable, no other kind is used instead.

    A CI job that is meant to test containers must fail if they are unavailable.
    """
    with pytest.raises(LocalStackError, match=message):
        source(installed=True, forced=forced)


RATTLER = """
import os, pathlib, signal, types
Gateway, VirtualPackage = dict, types.SimpleNamespace(detect=list)
async def solve(channels, specs, **_):
    assert (channels, specs) == (["conda-forge"], ["redis-server {version}.*"])
    return [types.SimpleNamespace(size=7_000_000)] * 2
async def install(records, prefix, cache_dir, **_):
    (prefix / "bin").mkdir(parents=True)
    cache_dir.mkdir(parents=True)
    {then}
"""


@pytest.fixture
def downloading(tmp_path: Path, monkeypatch):
    """Return a function that simulates a download of Redis. Its argument is code to run at the download's end."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")

    def download(then: str) -> Path:
        (tmp_path / "rattler.py").write_text(RATTLER.format(version=conda.VERSIONS["redis-server"], then=then))
        return conda.programs("redis-server")

    return download


@pytest.mark.slow
def test_download_is_announced_and_cached_only_when_complete(downloading, tmp_path: Path, capfd) -> None:
    """A failed download leaves nothing behind, the retry starts afresh, and a third call uses the cache."""
    with pytest.raises(MissingProgram, match=r"redis-server could not be downloaded .*: connection reset"):
        downloading("raise RuntimeError('connection reset')")
    assert [path.name for path in tmp_path.glob("heimdall/servers/*")] == ["lock"]
    assert downloading("pass") == downloading("raise RuntimeError('again')")
    assert capfd.readouterr().err.count("2 packages, 14 MB") == 2


def test_an_interrupted_download_leaves_no_folder(downloading, tmp_path: Path) -> None:
    """Pressing Ctrl-C during a download removes the partial installation."""
    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            downloading(f"os.kill({os.getpid()}, signal.SIGUSR1); signal.pause()")
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert [path.name for path in tmp_path.glob("heimdall/servers/*")] == ["lock"]


def test_downloaded_scripts_work_in_a_folder_with_a_space(tmp_path: Path) -> None:
    """Downloaded server scripts work in a folder whose name contains a space.

    RabbitMQ's shell scripts leave some paths unquoted, which the fake scripts here imitate.
    """
    scripts = tmp_path / "Ada Lovelace/lib/rabbitmq/sbin"
    scripts.mkdir(parents=True)
    (scripts / "rabbitmq-defaults").write_text(f"SYS_PREFIX={tmp_path}/Ada Lovelace\n")
    (scripts / "rabbitmq-env").write_text(
        'SCRIPT_PATH="$0"\nRABBITMQ_SCRIPTS_DIR=`dirname $SCRIPT_PATH`\nRABBITMQ_HOME="$RABBITMQ_SCRIPTS_DIR/.."\n'
        '. ${RABBITMQ_SCRIPTS_DIR}/rabbitmq-defaults\ncd "$SYS_PREFIX"; pwd\n'
    )
    for _ in range(2):
        script = conda.rabbitmq_scripts(tmp_path / "Ada Lovelace/bin") / "rabbitmq-env"
        assert subprocess.check_output(["sh", "-e", script], text=True) == f"{tmp_path}/Ada Lovelace\n"


@pytest.mark.parametrize("opened", [rabbitmq, redis])
def test_explicit_source_overrides_the_test_url_variables(monkeypatch, opened) -> None:
    """`up --servers containers` must not connect to a server named in HEIMDALL_TEST_*_URL."""
    for variable in ("HEIMDALL_TEST_AMQP_URL", "HEIMDALL_TEST_REDIS_URL"):
        monkeypatch.setenv(variable, "amqp://127.0.0.1:1/")
    monkeypatch.setattr(containers, "engine_answers", lambda: False)
    with pytest.raises(MissingProgram, match="Docker is not running"), opened(source=Source.CONTAINERS):
        pass


def test_previously_used_server_installation_is_preferred_while_it_is_available(tmp_path: Path, monkeypatch) -> None:
    """Switching sources can hide existing data, so a switch to or from containers is reported."""
    told = []
    home = Home(tmp_path, tell=told.append)
    monkeypatch.setattr(containers, "engine_answers", lambda: True)
    for source in (Source.INSTALLED, Source.CONDA_FORGE, Source.CONTAINERS):
        remember(home, source, "redis-server")
        assert choose("redis-server", installed=True, preferred=last_source(home)) is source
    assert told == [
        f"the earlier data of redis-server is in {tmp_path}; to get it back, start with --servers conda-forge"
    ]
    monkeypatch.setattr(containers, "engine_answers", lambda: False)
    assert choose("redis-server", installed=True, preferred=last_source(home)) is Source.INSTALLED


def test_container_is_cleaned_up_without_the_testcontainers_reaper(tmp_path: Path, monkeypatch) -> None:
    """A guard process removes the container. The Testcontainers reaper is avoided, as it listens on all interfaces."""
    from testcontainers.core import config, container  # noqa: PLC0415 - slow

    removed = tmp_path / "removed"
    (tmp_path / "docker.py").write_text(
        f"import types\ndef remove(name, **_): open({str(removed)!r}, 'w').write(name)\n"
        "def from_env(): return types.SimpleNamespace(api=types.SimpleNamespace(remove_container=remove))"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(config.testcontainers_config, "ryuk_disabled", False)
    monkeypatch.setattr(container, "Reaper", reaper := MagicMock())
    monkeypatch.setattr(container, "DockerClient", client := MagicMock())
    with containers.running("image", {1: 2}, lambda: True, env={"A": "b"}, kept=("volume", "/data")):
        assert not removed.exists()
    made = next(call.kwargs for call in client().mock_calls if "ports" in call.kwargs)
    assert (made["ports"], made["environment"], list(made["volumes"])) == (
        {"1/tcp": ("127.0.0.1", 2)},
        {"A": "b"},
        ["volume"],
    )
    assert removed.read_text() == made["name"]
    assert not reaper.mock_calls


def test_external_server_cannot_be_controlled() -> None:
    """The error names the variable with the URL of the external server."""
    server = Server("redis://x", Controls.given_by("SOME_URL", {}))
    for control in (server.start, server.stop, server.kill, server.pause, server.resume, lambda: server.pid):
        with pytest.raises(NotControllable, match="SOME_URL"):
            control()


def test_tests_are_skipped_only_for_external_or_container_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    """`NotControllable` from a server that the tests started themselves is an error, not a skip."""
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
def test_unreachable_server_url_is_reported_without_its_password(monkeypatch, variable, url, opened) -> None:
    """An unreachable server URL is reported before the first test, showing only its host and port."""
    monkeypatch.setenv(variable, url)
    with pytest.raises(LocalStackError, match=r"127\.0\.0\.1:1") as caught, opened():
        pass
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("opened", [rabbitmq, redis])
def test_external_server_cannot_be_configured(monkeypatch, opened) -> None:
    """Passing a configuration is an error if the server is given by URL, since it would be ignored."""
    for variable in ("HEIMDALL_TEST_AMQP_URL", "HEIMDALL_TEST_REDIS_URL"):
        monkeypatch.setenv(variable, "amqp://127.0.0.1:1/")
    with pytest.raises(NotControllable, match=r"TEST_\w+_URL"), opened(config={"key": "value"}):
        pass


def test_rabbitmq_container_cannot_be_configured(monkeypatch) -> None:
    """Configuring a RabbitMQ container is an error, because its image reads no settings from the command line."""
    monkeypatch.delenv("HEIMDALL_TEST_AMQP_URL", raising=False)
    monkeypatch.setattr(rabbit_node, "scripts", lambda: None)
    monkeypatch.setattr(containers, "engine_answers", lambda: True)
    with pytest.raises(NotControllable, match="container"), rabbitmq(config={"key": "value"}):
        pass

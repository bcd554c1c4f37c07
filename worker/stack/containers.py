"""Run RabbitMQ and Redis in Docker containers, on machines where they are not installed."""

import hashlib
import secrets
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from worker.stack.errors import LocalStackError, StartFailed
from worker.stack.process import POLL_S
from worker.stack.server import Controls

if TYPE_CHECKING:
    from testcontainers.core.container import DockerContainer

ENGINE_TIMEOUT_S = 5
START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 30

_GUARD = "import sys, docker; sys.stdin.read(); docker.from_env().api.remove_container(sys.argv[1], v=True, force=True)"
"""Script for a watchdog process that removes a container when the parent closes the pipe to it or dies.

It replaces testcontainers' reaper, which listens on all interfaces and has Docker's socket mounted.
"""


@cache
def engine_answers() -> bool:
    """Return whether a Docker engine responds to a ping. The result is cached."""
    try:
        import docker  # type: ignore[import-untyped]  # noqa: PLC0415 - slow, and of the extra `up`
    except ImportError:
        return False
    try:
        client = docker.from_env(timeout=ENGINE_TIMEOUT_S)
        try:
            return bool(client.ping())
        finally:
            client.close()
    except (docker.errors.DockerException, OSError):
        return False


class ContainerControls(Controls):
    """Controls a container. Its ports are fixed, so its URL stays the same after a restart."""

    def __init__(self, container: "DockerContainer", answers: Callable[[], bool]) -> None:
        self._container = container
        self._answers = answers
        self._read_until_s = 1  # Unix time; Docker refuses 0.

    @property
    def pid(self) -> int:
        """Process id of the container's first process on the engine's host."""
        container = self._wrapped()
        container.reload()
        return int(container.attrs["State"]["Pid"])

    @property
    def running(self) -> bool:
        """Whether the container is running or paused. If the engine does not answer, Docker's `OSError` is raised."""
        container = self._wrapped()
        container.reload()
        return bool(container.attrs["State"]["Running"])

    def news(self) -> str:
        """Return the container's log output since the last call, up to the last whole second."""
        since, now = self._read_until_s, int(time.time())
        if now <= since:
            return ""
        self._read_until_s = now
        return bytes(self._wrapped().logs(since=since, until=now)).decode(errors="replace")

    def start(self) -> None:
        """Start the container, and wait until the server responds."""
        self._wrapped().start()
        self.wait_ready()

    def wait_ready(self) -> None:
        """Wait until the server responds.

        Raises:
            StartFailed: it did not respond in time; the message contains the container's log.
        """
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self._answers():
            if time.monotonic() > deadline:
                raise StartFailed(
                    f"container {self._container.image}: no answer within {START_TIMEOUT_S:g} s\n{self._log()}"
                )
            time.sleep(POLL_S)

    def stop(self) -> None:
        """Stop the container gracefully; its file system is kept."""
        self._wrapped().stop(timeout=STOP_TIMEOUT_S)

    def kill(self) -> None:
        """Send SIGKILL."""
        self._wrapped().kill()

    def pause(self) -> None:
        """Pause the container."""
        self._wrapped().pause()

    def resume(self) -> None:
        """Resume a paused container."""
        self._wrapped().unpause()

    def execute(self, argv: Sequence[str]) -> str:
        """Run a command inside the container.

        Raises:
            LocalStackError: its exit code is not 0.
        """
        code, output = self._wrapped().exec_run(list(argv))
        text = bytes(output).decode(errors="replace")
        if code != 0:
            raise LocalStackError(f"{' '.join(argv)} ended with code {code}: {text.strip()}")
        return text

    def _log(self) -> str:
        return bytes(self._wrapped().logs(tail=30)).decode(errors="replace")

    def _wrapped(self) -> Any:
        return self._container.get_wrapped_container()


def volume_name(directory: Path, password: str | None) -> str:
    """Return the name of the Docker volume in which a containerised server keeps its data.

    The data folder is not bind-mounted, because the container's files would belong to another user.

    Deleting the data folder should reset the server, but does not delete the volume. The volume's name therefore
    depends on the server's password. A recreated folder has a new password, and so gets a new, empty volume.
    """
    return f"heimdall-{directory.name}-{hashlib.sha256(bytes(directory) + (password or '').encode()).hexdigest()[:12]}"


@contextmanager
def running(  # noqa: PLR0913 - half of them are optional
    image: str,
    ports: Mapping[int, int],
    answers: Callable[[], bool],
    command: Sequence[str] = (),
    *,
    env: Mapping[str, str] | None = None,
    kept: tuple[str, str] | None = None,
) -> Iterator[Controls]:
    """Run a container during the `with` block. If this process is killed, a watchdog removes the container.

    Args:
        image: the image's name and tag.
        ports: maps container ports to ports on 127.0.0.1.
        answers: returns whether the server is ready.
        command: overrides the image's default command.
        env: environment variables in the container.
        kept: the name of a persistent volume, and its mount point in the container.
    """
    from testcontainers.core.config import testcontainers_config  # noqa: PLC0415 - slow, and of the extra `up`
    from testcontainers.core.container import DockerContainer  # noqa: PLC0415 - slow, and of the extra `up`

    testcontainers_config.ryuk_disabled = True
    print(f"starting {image} with Docker, which downloads the image if it is missing", file=sys.stderr, flush=True)
    # RabbitMQ finds its data by the host's name.
    container = DockerContainer(image).with_command(list(command)).with_kwargs(hostname="heimdall")
    published = cast("dict[str, Any]", container.ports)
    published.update({f"{inside}/tcp": ("127.0.0.1", outside) for inside, outside in ports.items()})
    for variable, value in (env or {}).items():
        container.with_env(variable, value)
    if kept is not None:
        container.with_volume_mapping(*kept, "rw")
    name = f"heimdall-{secrets.token_hex(6)}"
    container.with_name(name)
    with ExitStack() as exits:
        guard = [sys.executable, "-P", "-c", _GUARD, name]
        exits.enter_context(
            subprocess.Popen(guard, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True)
        )
        try:
            exits.enter_context(container)
        except Exception as error:  # Of Docker's client, of its HTTP library or of testcontainers.
            raise StartFailed(f"Docker did not start {image}: {error}") from error
        controls = ContainerControls(container, answers)
        if kept is not None:
            exits.callback(controls.stop)
        controls.wait_ready()
        yield controls

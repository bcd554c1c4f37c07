"""Run RabbitMQ and Redis in Docker containers, on machines where they are not installed."""

import hashlib
import secrets
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, cast

from heimdall_apps.stack.errors import ContainerRemoved, LocalStackError, StartFailed
from heimdall_apps.stack.process import POLL_S
from heimdall_apps.stack.server import Controls, Home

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
    except docker.errors.DockerException, OSError:
        return False


@cache
def download_failure(image: str) -> str | None:
    """Download an image unless Docker has it, and return the cause if that fails. The result is cached."""
    import docker  # noqa: PLC0415 - slow, and of the extra `up`

    try:
        with closing(docker.from_env()) as client:
            if client.api.images(image, quiet=True):
                return None
            print(f"downloading {image} with Docker", file=sys.stderr, flush=True)
            # A download that fails after it has begun has the status 200, and its cause in the progress report.
            causes = [step["error"] for step in client.api.pull(image, stream=True, decode=True) if "error" in step]
    except Exception as error:  # Of Docker's client, or of either of its HTTP libraries.
        causes = [getattr(error, "explanation", None) or error]
    return " ".join(str(causes[0]).split()) if causes else None


class ContainerControls(Controls):
    """Controls a container. Its ports are fixed, so its URL stays the same after a restart."""

    def __init__(self, container: DockerContainer, answers: Callable[[], bool]) -> None:
        self._container = container
        self._answers = answers
        self._read_until_s = 1  # Unix time; Docker refuses 0.

    @property
    def pid(self) -> int:
        """Process id of the container's first process on the engine's host."""
        return int(self._state()["Pid"])

    @property
    def running(self) -> bool:
        """Whether the container is running or paused. If the engine does not answer, Docker's `OSError` is raised."""
        return bool(self._state()["Running"])

    def news(self) -> str:
        """Return the container's log output since the last call, up to the last whole second."""
        since, now = self._read_until_s, int(time.time())
        if now <= since:
            return ""
        self._read_until_s = now
        return self._log(since=since, until=now)

    def start(self) -> None:
        """Start the container, and wait until the server responds."""
        with self._existing() as container:
            container.start()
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
                    f"container {self._container.image}: no answer within {START_TIMEOUT_S:g} s\n{self._log(tail=30)}"
                )
            time.sleep(POLL_S)

    def stop(self) -> None:
        """Stop the container gracefully; its file system is kept."""
        with suppress(ContainerRemoved), self._existing() as container:
            container.stop(timeout=STOP_TIMEOUT_S)

    def remove(self) -> None:
        """Remove the container, unless somebody else has."""
        with suppress(ContainerRemoved), self._existing():
            self._container.stop()

    def kill(self) -> None:
        """Send SIGKILL."""
        with self._existing() as container:
            container.kill()

    def pause(self) -> None:
        """Pause the container."""
        with self._existing() as container:
            container.pause()

    def resume(self) -> None:
        """Resume a paused container."""
        with self._existing() as container:
            container.unpause()

    def execute(self, argv: Sequence[str]) -> str:
        """Run a command inside the container.

        Raises:
            LocalStackError: its exit code is not 0.
        """
        with self._existing() as container:
            code, output = container.exec_run(list(argv))
        text = bytes(output).decode(errors="replace")
        if code != 0:
            raise LocalStackError(f"{' '.join(argv)} ended with code {code}: {text.strip()}")
        return text

    def _state(self) -> Any:
        with self._existing() as container:
            container.reload()
        return container.attrs["State"]

    def _log(self, **which: int) -> str:
        with self._existing() as container:
            return bytes(container.logs(**which)).decode(errors="replace")

    @contextmanager
    def _existing(self) -> Iterator[Any]:
        """Yield Docker's object for the container.

        Raises:
            ContainerRemoved: Docker no longer knows the container, or is removing it.
        """
        try:
            yield self._container.get_wrapped_container()
        except OSError as error:  # The base class of Docker's `APIError`.
            status = getattr(error, "status_code", None)
            if status == HTTPStatus.NOT_FOUND or (status == HTTPStatus.CONFLICT and "removal" in str(error)):
                raise ContainerRemoved(
                    f"the container of {self._container.image} was removed from Docker; run the command again"
                ) from error
            raise


def volume_name(home: Home, password: str | None) -> str:
    """Return the name of the Docker volume in which a containerised server keeps its data.

    The data folder is not bind-mounted, because the container's files would belong to another user.

    Deleting the data folder should reset the server, but does not delete the volume. The volume's name therefore
    depends on the server's first password. A recreated folder has a new password, and so gets a new, empty volume.
    """
    first_password = "" if home.began_without_password else password or ""
    digest = hashlib.sha256(bytes(home.directory) + first_password.encode()).hexdigest()
    return f"heimdall-{home.directory.name}-{digest[:12]}"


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
    print(f"starting {image} with Docker", file=sys.stderr, flush=True)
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
            container.start()
        except Exception as error:  # Of Docker's client, of its HTTP library or of testcontainers.
            raise StartFailed(f"Docker did not start {image}: {error}") from error
        controls = ContainerControls(container, answers)
        exits.callback(controls.remove)
        if kept is not None:
            exits.callback(controls.stop)
        controls.wait_ready()
        yield controls

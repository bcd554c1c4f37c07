"""RabbitMQ and Redis as containers, for machines with a Docker engine but without these servers."""

import hashlib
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


@cache
def engine_answers() -> bool:
    """Whether a Docker engine answers a ping. Checked once per process."""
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


class ContainerControls:
    """Controls a container. Its ports are fixed, so its URL stays the same after a restart."""

    def __init__(self, container: "DockerContainer", answers: Callable[[], bool]) -> None:
        self._container = container
        self._answers = answers

    @property
    def pid(self) -> int:
        """Process id of the container's first process on the engine's host."""
        container = self._wrapped()
        container.reload()
        return int(container.attrs["State"]["Pid"])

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


@contextmanager
def running(
    image: str,
    ports: Mapping[int, int],
    answers: Callable[[], bool],
    command: Sequence[str] = (),
    *,
    kept: tuple[Path, str] | None = None,
) -> Iterator[Controls]:
    """Run an image until the end of the block. If this process is killed, testcontainers' reaper removes it.

    Args:
        image: name and tag.
        ports: from ports of the container to ports on 127.0.0.1.
        answers: whether the server is ready.
        command: replaces the image's own.
        kept: a folder that gives a volume its name, and the volume's place in the container. In the folder itself,
            the files would belong to another user.
    """
    from testcontainers.core.container import DockerContainer  # noqa: PLC0415 - slow, and of the extra `up`

    print(f"starting {image} with Docker, which downloads the image if it is missing", file=sys.stderr, flush=True)
    # RabbitMQ finds its data by the host's name.
    container = DockerContainer(image).with_command(list(command)).with_kwargs(hostname="heimdall")
    published = cast("dict[str, Any]", container.ports)
    published.update({f"{inside}/tcp": ("127.0.0.1", outside) for inside, outside in ports.items()})
    if kept is not None:
        volume = f"heimdall-{kept[0].name}-{hashlib.sha256(bytes(kept[0])).hexdigest()[:12]}"
        container.with_volume_mapping(volume, kept[1], "rw")
    with ExitStack() as exits:
        try:
            exits.enter_context(container)
        except Exception as error:  # Of Docker's client, of its HTTP library or of testcontainers.
            raise StartFailed(f"Docker did not start {image}: {error}") from error
        controls = ContainerControls(container, answers)
        if kept is not None:
            exits.callback(controls.stop)
        controls.wait_ready()
        yield controls

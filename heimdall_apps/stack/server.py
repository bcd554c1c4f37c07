"""Common interface for controlling a local Redis or RabbitMQ server, however it was installed."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn, Self

from heimdall_apps.stack.errors import NotControllable


@dataclass(frozen=True)
class Home:
    """The data folder and port that a server reuses from one run to the next.

    Attributes:
        directory: the data folder. A container uses a volume named after it instead.
        port: preferred port, used if it is free.
        tell: called with notices for the user about the data.
        began_without_password: whether the data is older than the server's password.
    """

    directory: Path
    port: int | None = None
    tell: Callable[[str], object] = print
    began_without_password: bool = False


class Controls:
    """Base class for starting, stopping and pausing a server. Its data and port survive `stop` and `kill`.

    Subclasses override the operations that they support, and the rest raise `NotControllable`. The base class itself
    represents an external server.
    """

    _reason = "this kind of server cannot do that"

    def __init__(self, reason: str) -> None:
        self._reason = reason

    @classmethod
    def given_by(cls, variable: str, config: Mapping[str, str]) -> Self:
        """Return the controls for an external server whose URL comes from an environment variable.

        Raises:
            NotControllable: `config` is not empty. An external server cannot be configured.
        """
        controls = cls(f"this server comes from {variable} and cannot be controlled; unset it to start a private one")
        return controls._refuse() if config else controls

    @property
    def pid(self) -> int:
        """The server's process ID as seen from the host. It changes after a restart."""
        self._refuse()

    @property
    def running(self) -> bool:
        """Whether the server is running or paused."""
        return True

    def news(self) -> str:
        """Return the server's log output since the last call."""
        return ""

    def start(self) -> None:
        """Start a stopped or killed server. Returns when it responds."""
        self._refuse()

    def stop(self) -> None:
        """Stop the server gracefully."""
        self._refuse()

    def kill(self) -> None:
        """Kill the server with SIGKILL, as in a power failure."""
        self._refuse()

    def pause(self) -> None:
        """Pause the server: connections stay open, but it does not respond."""
        self._refuse()

    def resume(self) -> None:
        """Resume a paused server."""
        self._refuse()

    def execute(self, argv: Sequence[str]) -> str:  # noqa: ARG002 - for those that can
        """Run one of the server's own tools, and return its output."""
        self._refuse()

    def _refuse(self) -> NoReturn:
        raise NotControllable(self._reason)


class Server:
    """A running server with its URL, and the methods of its `Controls`."""

    def __init__(self, url: str, controls: Controls) -> None:
        self.url, self._controls = url, controls

    @property
    def pid(self) -> int:
        """The server's process ID as seen from the host."""
        return self._controls.pid

    @property
    def running(self) -> bool:
        """Whether the server is running or paused."""
        return self._controls.running

    def start(self) -> None:
        """Start a stopped or killed server, and wait until it responds."""
        self._controls.start()

    def stop(self) -> None:
        """Stop the server gracefully."""
        self._controls.stop()

    def kill(self) -> None:
        """Kill the server with SIGKILL."""
        self._controls.kill()

    def pause(self) -> None:
        """Pause the server, so that it keeps its connections open but does not respond."""
        self._controls.pause()

    def resume(self) -> None:
        """Resume a paused server."""
        self._controls.resume()

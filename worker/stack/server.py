"""Operations common to all servers of the stack, whatever their source."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn, Protocol, Self

from worker.stack.errors import NotControllable


@dataclass(frozen=True)
class Home:
    """What a server keeps from one run to the next.

    Attributes:
        directory: for its data; a container has a volume that is named after it.
        port: where it listens, if that is free.
        tell: called with what the user should know about the data.
    """

    directory: Path
    port: int | None = None
    tell: Callable[[str], object] = print


class Controls(Protocol):
    """Controls one server. Data and port are kept after `stop` and `kill`; `start` returns when the server is ready."""

    @property
    def pid(self) -> int:
        """Process id of the server; changes after a restart."""

    @property
    def running(self) -> bool:
        """Whether the server is running or paused."""

    def news(self) -> str:
        """What the server has logged since the last call."""

    def start(self) -> None:
        """Start a stopped or killed server with the same port and data. Returns when it responds."""

    def stop(self) -> None:
        """Stop the server gracefully."""

    def kill(self) -> None:
        """Kill the server with SIGKILL."""

    def pause(self) -> None:
        """Pause the server: connections stay open, but it does not respond."""

    def resume(self) -> None:
        """Resume a paused server."""

    def execute(self, argv: Sequence[str]) -> str:
        """Run one of the server's own tools, and return its output."""


class NoControls:
    """Controls of a server that belongs to somebody else. Every method raises `NotControllable` with the reason."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    @classmethod
    def given_by(cls, variable: str) -> Self:
        """Controls of the server whose URL is in an environment variable."""
        return cls(f"this server comes from {variable} and cannot be controlled; unset it to start a private one")

    @property
    def pid(self) -> int:
        """Raise `NotControllable`."""
        self._refuse()

    @property
    def running(self) -> bool:
        """True: its owner watches it."""
        return True

    def news(self) -> str:
        """Nothing: its log is elsewhere."""
        return ""

    def configure(self, config: Mapping[str, str]) -> None:
        """Raise `NotControllable` if there are any settings: the server would ignore them."""
        if config:
            self._refuse()

    def start(self) -> None:
        """Raise `NotControllable`."""
        self._refuse()

    def stop(self) -> None:
        """Raise `NotControllable`."""
        self._refuse()

    def kill(self) -> None:
        """Raise `NotControllable`."""
        self._refuse()

    def pause(self) -> None:
        """Raise `NotControllable`."""
        self._refuse()

    def resume(self) -> None:
        """Raise `NotControllable`."""
        self._refuse()

    def execute(self, argv: Sequence[str]) -> str:
        """Raise `NotControllable`."""
        del argv
        self._refuse()

    def _refuse(self) -> NoReturn:
        raise NotControllable(self._reason)


class Server:
    """A running server with its URL and controls."""

    def __init__(self, url: str, controls: Controls) -> None:
        self.url = url
        self._controls = controls

    @property
    def pid(self) -> int:
        """Process id of the server; in a container, the one on the host."""
        return self._controls.pid

    @property
    def running(self) -> bool:
        """Whether the server is running or paused."""
        return self._controls.running

    def start(self) -> None:
        """Restart after `stop` or `kill`, with the same data and port. Returns when the server is ready."""
        self._controls.start()

    def stop(self) -> None:
        """Stop the server gracefully. Its data is kept for `start`."""
        self._controls.stop()

    def kill(self) -> None:
        """Kill the server with SIGKILL, as in a power failure."""
        self._controls.kill()

    def pause(self) -> None:
        """Pause the server (SIGSTOP): connections stay open, but it does not respond."""
        self._controls.pause()

    def resume(self) -> None:
        """Resume a paused server."""
        self._controls.resume()

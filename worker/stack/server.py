"""Operations common to all servers of the stack, whatever their source."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn, Self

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


class Controls:
    """Controls one server. Its data and its port are kept after `stop` and `kill`.

    A kind of server overrides what it can do. The rest raises `NotControllable`, as everything does for a server that
    belongs to somebody else.
    """

    _reason = "this kind of server cannot do that"

    def __init__(self, reason: str) -> None:
        self._reason = reason

    @classmethod
    def given_by(cls, variable: str, config: Mapping[str, str]) -> Self:
        """Controls of the server whose URL is in an environment variable. It would ignore a `config`."""
        controls = cls(f"this server comes from {variable} and cannot be controlled; unset it to start a private one")
        return controls._refuse() if config else controls

    @property
    def pid(self) -> int:
        """Process id of the server, in a container the one on the host; changes after a restart."""
        self._refuse()

    @property
    def running(self) -> bool:
        """Whether the server is running or paused."""
        return True

    def news(self) -> str:
        """What the server has logged since the last call."""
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
        """See `Controls`."""
        return self._controls.pid

    @property
    def running(self) -> bool:
        """See `Controls`."""
        return self._controls.running

    def start(self) -> None:
        """See `Controls`."""
        self._controls.start()

    def stop(self) -> None:
        """See `Controls`."""
        self._controls.stop()

    def kill(self) -> None:
        """See `Controls`."""
        self._controls.kill()

    def pause(self) -> None:
        """See `Controls`."""
        self._controls.pause()

    def resume(self) -> None:
        """See `Controls`."""
        self._controls.resume()

"""Choose the source of a server: a URL, an installed binary, a container, or a package, in this order."""

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Generic, TypeVar

from deploy.local import apt
from worker.stack import containers
from worker.stack.errors import MissingProgram
from worker.stack.server import Server

ServerT = TypeVar("ServerT", bound=Server)


@dataclass(frozen=True)
class ServerSource(Generic[ServerT]):
    """The possible sources of one kind of server. Each is a context manager that provides a ready server."""

    name: str
    variable: str
    package: str
    installed: Callable[[], bool]
    external: Callable[[str], AbstractContextManager[ServerT]]
    private: Callable[[], AbstractContextManager[ServerT]]
    container: Callable[[], AbstractContextManager[ServerT]]

    def open(self) -> AbstractContextManager[ServerT]:
        """Use the first source that is available.

        Raises:
            MissingProgram: none is available; the message lists possible remedies.
        """
        url = os.environ.get(self.variable, "")
        if url:
            return self.external(url)
        if self.installed():
            return self.private()
        if containers.engine_answers():
            return self.container()
        self._install()
        return self.private()

    def _install(self) -> None:
        if not apt.possible():
            raise MissingProgram(self._advice())
        apt.install(self.package, self.installed)

    def _advice(self) -> str:
        return (
            f"{self.name} is missing: {self.variable} is not set, no installed {self.package} was found, no Docker"
            " engine answers, and packages can only be installed as root where there is apt-get. One of these helps:\n"
            f"  - sudo apt-get install {self.package}\n"
            "  - start a Docker engine that this user may talk to\n"
            f"  - set {self.variable} to a server that may be used for tests"
        )

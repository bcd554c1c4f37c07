"""Reserve loopback ports, which stay reserved while the server behind them is stopped.

The ports lie below the kernel's ephemeral range, so no outgoing connection can take one. Each is reserved by an
abstract Unix socket with the port number in its name, which is visible to all users in this network namespace, and
disappears with its process. Only Linux has such sockets; elsewhere a port is only checked to be free.
"""

import random
import socket
import sys
from dataclasses import dataclass
from typing import Self

from heimdall_apps.stack.errors import LocalStackError

FIRST, LAST = 20_000, 32_000
"""Range from which ports are chosen. It lies below Linux's default ephemeral range, 32768-60999."""

ATTEMPTS = 200


@dataclass(frozen=True)
class PortLease:
    """A reserved TCP port on 127.0.0.1. It was free when reserved, and stays reserved until released."""

    port: int
    _claim: socket.socket

    @classmethod
    def take(cls, preferred: int | None = None) -> Self:
        """Reserve the preferred port if it is free, otherwise another. Never blocks.

        Raises:
            LocalStackError: no free port was found.
        """
        others = [random.randint(FIRST, LAST) for _ in range(ATTEMPTS)]  # noqa: S311 - spreads parallel runs
        for port in [preferred, *others] if preferred else others:
            claim = _claim(port)
            if claim is not None:
                return cls(port, claim)
        raise LocalStackError(
            f"no free TCP port on 127.0.0.1 between {FIRST} and {LAST} in {ATTEMPTS} tries; stop programs that use "
            "ports in this range"
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        """Release the port. May be called more than once."""
        self._claim.close()


def _claim(port: int) -> socket.socket | None:
    claim = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        if sys.platform == "linux":
            claim.bind(f"\0heimdall-port-{port}")
        _check_free(port)
    except OSError:
        claim.close()
        return None
    return claim


def _check_free(port: int) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("127.0.0.1", port))

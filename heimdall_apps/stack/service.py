"""Run a Heimdall service as a child process, and wait for its health endpoint to report that it is ready."""

import http.client
import os
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess, SignalledProcess

READY_TIMEOUT_S = 300.0
"""Timeout for a service to become ready, generous for slow machines. An early exit is detected immediately."""
PAGE_TIMEOUT_S = 3.0
WORKER = (sys.executable, "-P", "-m", "worker")
"""Command that starts the worker. `-P` stops a worker.py in the current folder from shadowing the package."""


class ServiceProcess(SignalledProcess):
    """Runs a command such as `[sys.executable, "-m", "worker"]` with its HTTP server on a reserved port.

    The port stays the same after a restart, so that a killed worker can be restarted as the same instance.

    Args:
        argv: the command; the port takes the place of an argument `PORT`.
        env: variables in addition to the current environment.
        port_variable: name of the variable that passes the HTTP port to the program.
        log: file for stdout and stderr; by default a temporary one, deleted by `close`.
        name: name of the process in messages.
        port: preferred HTTP port, used if it is free.
    """

    PORT = "{port}"

    def __init__(  # noqa: PLR0913 - all but two are optional
        self,
        argv: Sequence[str],
        env: Mapping[str, str],
        *,
        port_variable: str = "HEIMDALL_HTTP_PORT",
        log: Path | None = None,
        name: str = "worker",
        port: int | None = None,
    ) -> None:
        self._lease = PortLease.take(port)
        argv = [str(self._lease.port) if argument == self.PORT else argument for argument in argv]
        self._own_log = log is None
        self.log = log or _temporary_log(name)
        self.http_url = f"http://127.0.0.1:{self._lease.port}"
        full = {**os.environ, **env, port_variable: str(self._lease.port)}
        self._process = OwnedProcess(name, argv, full, self.log)

    def __enter__(self) -> Self:
        """Start the process, and wait until it is ready. If this fails, the process is stopped."""
        try:
            self.start()
            self.wait_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def returncode(self) -> int | None:
        """Exit code, or None while the process is running."""
        return self._process.returncode

    def start(self) -> None:
        """Start or restart the process, and return immediately. A restart appends to the same log."""
        self._process.start()

    def wait_ready(self, timeout: float = READY_TIMEOUT_S, path: str = "/health/ready") -> None:
        """Wait until `path` responds with 200.

        Raises:
            StartFailed: the process ended, or `timeout` seconds passed. The message contains the end of the log.
        """
        url = self.http_url + path
        self._process.wait_ready(lambda: read_page(url)[0] == http.HTTPStatus.OK, timeout, f"200 from {url}")

    def wait_listening(self) -> None:
        """Wait until the HTTP server gives any response. Raises as `wait_ready` does."""
        url = f"{self.http_url}/health/ready"
        self._process.wait_ready(lambda: read_page(url)[0] != 0, READY_TIMEOUT_S, f"a response from {url}")

    def terminate(self) -> None:
        """Send SIGTERM, and return immediately."""
        self.resume()
        self._process.signal(signal.SIGTERM)

    def wait(self, timeout: float) -> int:
        """Wait for the process to end, and return its exit code, negative for a signal.

        Raises:
            LocalStackError: it is still running after `timeout` seconds.
        """
        return self._process.wait(timeout)

    def log_text(self) -> str:
        """Return the complete log."""
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def close(self, timeout: float = 30.0) -> None:
        """Send SIGTERM, wait, kill the process and its children, and release the port. May be called more than once."""
        self._process.stop(timeout)
        self._lease.release()
        if self._own_log:
            self.log.unlink(missing_ok=True)


def read_page(url: str) -> tuple[int, str]:
    """Fetch a URL and return the HTTP status and body. The status is 0 if there is no response."""
    where = urlsplit(url)
    connection = http.client.HTTPConnection(where.hostname or "", where.port, timeout=PAGE_TIMEOUT_S)
    try:
        connection.request("GET", where.path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    except OSError, http.client.HTTPException:
        return 0, ""
    finally:
        connection.close()


def _temporary_log(name: str) -> Path:
    handle, path = tempfile.mkstemp(prefix=f"heimdall-{name}-", suffix=".log")
    os.close(handle)
    return Path(path)

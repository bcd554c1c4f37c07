"""Child processes that end with their parent: a guard kills them if the parent dies without stopping them."""

import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from heimdall_apps.stack.errors import LocalStackError, StartFailed
from heimdall_apps.stack.server import Controls

TAIL_LINES = 60
"""Number of log lines shown on failure. RabbitMQ reports a boot error about fifty lines before its log ends."""
POLL_S = 0.05

_GUARD = 'read -r _; kill -s KILL -- "-$1"'
"""A shell script that waits for the end of its input, a pipe from this process, and then kills a process group."""


class OwnedProcess:
    """A restartable child process with its own environment and log file.

    The process runs in its own session. Ctrl-C in the terminal therefore reaches only the parent, which stops its
    children in order.
    """

    def __init__(self, name: str, argv: Sequence[str], env: Mapping[str, str], log: Path) -> None:
        self.name = name
        self.log = log
        self._argv = list(argv)
        self._env = dict(env)
        self._popen: subprocess.Popen[bytes] | None = None
        self._guard: subprocess.Popen[bytes] | None = None
        self._read_bytes = 0

    def start(self) -> None:
        """Start the process, and return immediately; see `wait_ready`.

        Raises:
            LocalStackError: it is already running.
            StartFailed: its program cannot be run.
        """
        if self.running:
            raise LocalStackError(f"{self.name} is already running (pid {self.pid}); stop it first")
        self._end_group()
        try:
            with self.log.open("ab") as log:
                self._popen = subprocess.Popen(
                    self._argv, env=self._env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
                )
        except OSError as error:
            raise StartFailed(f"{self.name} cannot be started: {error}") from error
        self._guard = subprocess.Popen(
            ["/bin/sh", "-c", _GUARD, "heimdall-guard", str(self._popen.pid)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    def _end_group(self) -> None:
        """Tell the watchdog to kill any remaining members of the process group."""
        guard, self._guard = self._guard, None
        if guard is not None:
            guard.communicate(b"\n")

    @property
    def running(self) -> bool:
        """Whether the process is running or paused."""
        return self._popen is not None and self._popen.poll() is None

    @property
    def pid(self) -> int:
        """The process ID, which remains available after the process has exited."""
        return self._started().pid

    @property
    def returncode(self) -> int | None:
        """Exit code, negative for a signal; None while the process is running."""
        return self._started().poll()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, but not to its children. Do nothing if it has exited."""
        self._started().send_signal(number)

    def wait(self, timeout: float) -> int:
        """Wait for the process to end, and return its exit code.

        Raises:
            LocalStackError: it is still running after `timeout` seconds.
        """
        try:
            return self._started().wait(timeout)
        except subprocess.TimeoutExpired:
            raise LocalStackError(
                f"{self.name} (pid {self.pid}) is still running after {timeout:g} s\n{self.log_tail()}"
            ) from None

    def kill(self) -> None:
        """Send SIGKILL, and wait for the end of the process."""
        self.signal(signal.SIGKILL)
        self._started().wait()

    def stop(self, timeout: float = 10.0) -> None:
        """Send SIGTERM, wait, then kill the process and its children. Does nothing if it was never started."""
        if self._popen is None:
            return
        self.signal(signal.SIGCONT)
        self.signal(signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            self._popen.wait(timeout)
        self._end_group()
        self._popen.kill()
        self._popen.wait()

    def pause(self) -> None:
        """Send SIGSTOP: connections stay open, but the process does not respond."""
        self.signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT."""
        self.signal(signal.SIGCONT)

    def wait_ready(self, probe: Callable[[], bool], timeout: float, what: str) -> None:
        """Wait until `probe` returns True.

        Raises:
            StartFailed: the process ended, or `timeout` seconds passed. The message contains the end of the log.
        """
        deadline = time.monotonic() + timeout
        while not probe():
            if not self.running:
                raise StartFailed(
                    f"{self.name} ended with code {self.returncode} while Heimdall waited for {what}\n{self.log_tail()}"
                )
            if time.monotonic() > deadline:
                raise StartFailed(
                    f"{self.name}: timed out after {timeout:g} s while waiting for {what}\n{self.log_tail()}"
                )
            time.sleep(POLL_S)

    @contextmanager
    def serving(self, probe: Callable[[], bool], timeout: float, what: str, *, stop_s: float = 10.0) -> Iterator[None]:
        """Start the process, wait until `probe` returns True, and stop the process when the `with` block ends.

        Raises:
            StartFailed: see `wait_ready`.
        """
        self.start()
        try:
            self.wait_ready(probe, timeout, what)
            yield
        finally:
            self.stop(stop_s)

    def log_tail(self, lines: int = TAIL_LINES) -> str:
        """Return the last lines of the log, under a heading with the log's file name."""
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return "\n".join([f"--- last lines of {self.log.name} ---", *text.splitlines()[-lines:]])

    def news(self) -> str:
        """Return the whole lines that were logged since the last call."""
        with suppress(FileNotFoundError), self.log.open("rb") as log:
            log.seek(self._read_bytes)
            lines = b"".join(log.read().rpartition(b"\n")[:2])
            self._read_bytes += len(lines)
            return lines.decode(errors="replace")
        return ""

    def _started(self) -> subprocess.Popen[bytes]:
        if self._popen is None:
            raise LocalStackError(f"{self.name} was never started; call start() first")
        return self._popen


class SignalledProcess(Controls):
    """Server controls that work by sending signals to a single `OwnedProcess`."""

    _process: OwnedProcess

    @property
    def pid(self) -> int:
        """Process id; changes after a restart."""
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the process is running or paused."""
        return self._process.running

    def news(self) -> str:
        """Return the process's log output since the last call."""
        return self._process.news()

    def kill(self) -> None:
        """Send SIGKILL to the process, but not to its children, and wait for it to exit."""
        self._process.kill()

    def pause(self) -> None:
        """Send SIGSTOP: connections stay open, but the process does not respond."""
        self._process.pause()

    def resume(self) -> None:
        """Send SIGCONT."""
        self._process.resume()

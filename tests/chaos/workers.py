"""The workers of a scenario, and their supervisor."""

import json
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Protocol

import psutil
from prometheus_client.parser import text_string_to_metric_families

from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.service import ServiceProcess, read_page
from tests.support.checkout import ROOT

INJECTED: Final = Path(__file__).resolve().parent / "injected"
WORKER: Final = (sys.executable, "-m", "worker")
READY_S: Final = 300.0
_POLL_S: Final = 0.1


class Worker:
    """A supervised worker, whose process is restarted whenever it exits unexpectedly."""

    def __init__(self, process: ServiceProcess, instance: str) -> None:
        self.process = process
        self.instance = instance
        """The instance name by which control commands address this worker."""
        self.codes: list[int] = []
        """The exit code of each unexpected exit so far."""
        self.watched = True
        """Whether the supervisor should restart this worker when it exits."""

    def kill(self) -> None:
        """Send SIGKILL; the supervisor restarts the worker."""
        self.process.kill()

    def end(self, timeout: float) -> int:
        """Send SIGTERM and wait for the exit code; the supervisor does not restart the worker.

        Raises:
            LocalStackError: the worker did not end in time.
        """
        self.watched = False
        self.process.terminate()
        return self.process.wait(timeout)

    def begin(self) -> None:
        """Start the worker again after `end`."""
        self.process.start()
        self.watched = True

    def pause(self) -> None:
        """Send SIGSTOP."""
        self.process.pause()

    def resume(self) -> None:
        """Send SIGCONT."""
        self.process.resume()

    def ready(self) -> bool:
        """Return whether the worker reports that it is ready for jobs."""
        return self.page("/health/ready")[0] == 200

    def page(self, path: str) -> tuple[int, str]:
        """Return the status and body of one of the worker's HTTP endpoints. Status 0 means no response."""
        return read_page(self.process.http_url + path)

    def metric(self, name: str, **labels: str) -> float:
        """Return the sum of a metric's samples with matching labels, or 0 if the worker does not respond."""
        families = text_string_to_metric_families(self.page("/metrics")[1])
        samples = [sample for family in families for sample in family.samples if sample.name == name]
        return sum(sample.value for sample in samples if labels.items() <= sample.labels.items())

    def buckets(self, name: str, **labels: str) -> dict[float, float]:
        """Scrape a histogram and return its cumulative counts, keyed by upper bound."""
        families = text_string_to_metric_families(self.page("/metrics")[1])
        samples = [sample for family in families for sample in family.samples if sample.name == f"{name}_bucket"]
        return {float(s.labels["le"]): s.value for s in samples if labels.items() <= s.labels.items()}

    def events(self, name: str) -> list[dict[str, Any]]:
        """Return the worker's log records that have the given event name."""
        lines = [line for line in self.process.log_text().splitlines() if f'"{name}"' in line]
        records = [json.loads(line) for line in lines if line.startswith("{")]
        return [line for line in records if line.get("event") == name]

    def memory(self, name: str) -> int:
        """Return a memory field of /proc/PID/status, such as `VmHWM`, in bytes."""
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return int(next(line for line in lines if line.startswith(f"{name}:")).split()[1]) * 1024

    @property
    def system(self) -> psutil.Process:
        """The worker's process as a `psutil.Process`."""
        return psutil.Process(self.process.pid)


class Fleet:
    """A group of workers that are restarted automatically until `close` is called.

    Args:
        environments: the environment variables of each worker.
        argv: the command that starts a worker.
    """

    def __init__(self, environments: Sequence[Mapping[str, str]], argv: Sequence[str]) -> None:
        # The injected code imports numpy and ONNX Runtime before the worker can set these two variables itself.
        injected = {"PYTHONPATH": f"{INJECTED}:{ROOT}", "OPENBLAS_NUM_THREADS": "1", "ORT_DISABLE_TELEMETRY": "1"}
        self.workers = [
            Worker(ServiceProcess(argv, {**env, **injected}), env["HEIMDALL_INSTANCE"]) for env in environments
        ]
        self._over = threading.Event()
        self._supervisor = threading.Thread(target=self._supervise, name="supervisor", daemon=True)

    def start(self, *, wait: bool = True) -> None:
        """Start all workers at once, and optionally wait until each is ready."""
        for worker in self.workers:
            worker.process.start()
        self._supervisor.start()
        if wait:
            for worker in self.workers:
                worker.process.wait_ready(READY_S)

    def drain(self, timeout: float) -> list[int | None]:
        """Send SIGTERM to all workers and return their exit codes, with None for any that had to be killed."""
        self._over.set()
        for worker in self.workers:
            worker.watched = False
            if worker.process.running:
                worker.process.terminate()
        return [_ended(worker, timeout) for worker in self.workers]

    def close(self) -> None:
        """Stop all workers immediately."""
        self._over.set()
        if self._supervisor.is_alive():
            self._supervisor.join()
        for worker in self.workers:
            worker.process.close(timeout=1.0)

    @property
    def deaths(self) -> list[int]:
        """The exit codes of all unexpected worker exits."""
        return [code for worker in self.workers for code in worker.codes]

    def _supervise(self) -> None:
        while not self._over.wait(_POLL_S):
            for worker in self.workers:
                if worker.watched and not worker.process.running:
                    worker.codes.append(worker.process.returncode or 0)
                    worker.process.start()


class Pausable(Protocol):
    """A process that can be frozen."""

    def pause(self) -> None:
        """Send SIGSTOP."""

    def resume(self) -> None:
        """Send SIGCONT."""


@contextmanager
def frozen(process: Pausable) -> Iterator[None]:
    """Freeze a process for the duration of the `with` block."""
    process.pause()
    try:
        yield
    finally:
        process.resume()


def wait_for(condition: Any, timeout: float, poll: float = _POLL_S) -> float | None:
    """Wait for a condition and return the elapsed seconds, or None on timeout."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > timeout:
            return None
        time.sleep(poll)
    return time.monotonic() - began


def _ended(worker: Worker, timeout: float) -> int | None:
    try:
        return worker.process.wait(timeout)
    except LocalStackError:
        worker.process.kill()
        return None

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

from worker.stack import LocalStackError, ServiceProcess
from worker.stack.service import read_page

ROOT: Final = Path(__file__).resolve().parents[2]
INJECTED: Final = Path(__file__).resolve().parent / "injected"
WORKER: Final = (sys.executable, "-m", "worker")
READY_S: Final = 300.0
_POLL_S: Final = 0.1


class Worker:
    """One worker across its restarts. The supervisor restarts it whenever it ends unexpectedly."""

    def __init__(self, process: ServiceProcess, instance: str) -> None:
        self.process = process
        self.instance = instance
        """Instance name, for commands."""
        self.codes: list[int] = []
        """Exit codes of its unexpected ends."""
        self.watched = True
        """Whether the supervisor restarts it."""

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
        """Whether the worker takes jobs."""
        return self.page("/health/ready")[0] == 200

    def page(self, path: str) -> tuple[int, str]:
        """Status and body of a page; status 0 if there is no response."""
        return read_page(self.process.http_url + path)

    def metric(self, name: str, **labels: str) -> float:
        """Sum of a metric's samples with matching labels; 0 if there is no response."""
        families = text_string_to_metric_families(self.page("/metrics")[1])
        samples = [sample for family in families for sample in family.samples if sample.name == name]
        return sum(sample.value for sample in samples if labels.items() <= sample.labels.items())

    def buckets(self, name: str, **labels: str) -> dict[float, float]:
        """One histogram from a single scrape: cumulative count by upper bound."""
        families = text_string_to_metric_families(self.page("/metrics")[1])
        samples = [sample for family in families for sample in family.samples if sample.name == f"{name}_bucket"]
        return {float(s.labels["le"]): s.value for s in samples if labels.items() <= s.labels.items()}

    def events(self, name: str) -> list[dict[str, Any]]:
        """The worker's log lines with an event name."""
        lines = [line for line in self.process.log_text().splitlines() if f'"{name}"' in line]
        found = [json.loads(line) for line in lines if line.startswith("{")]
        return [line for line in found if line.get("event") == name]

    def memory(self, name: str) -> int:
        """A field of /proc/PID/status, such as `VmHWM`, bytes."""
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return int(next(line for line in lines if line.startswith(f"{name}:")).split()[1]) * 1024

    @property
    def system(self) -> psutil.Process:
        """The process, for psutil."""
        return psutil.Process(self.process.pid)


class Fleet:
    """Workers that are supervised until `close`.

    Args:
        environments: one per worker.
        argv: the command to start.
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
        """Send SIGTERM to all workers; returns exit codes, None for a worker that had to be killed."""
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
        """Exit codes of all unexpected ends."""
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
def frozen(it: Pausable) -> Iterator[None]:
    """Freeze a process while the block runs."""
    it.pause()
    try:
        yield
    finally:
        it.resume()


def wait_for(condition: Any, timeout: float, poll: float = _POLL_S) -> float | None:
    """Wait for a condition; returns the seconds that this took, or None after the timeout."""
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

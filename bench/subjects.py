"""Start and stop the benchmarked programs (subjects), each of which processes jobs from a queue."""

import io
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, Literal

from bench.claims.urls import SOURCE
from bench.file_server import FileServer
from bench.peers import Peer, PeerUnavailable, RunSettings
from bench.peers.outcomes import READY
from bench.place import Place, routing_key
from bench.report import COMMIT_PREFIX, WORKER, WORKER_UNQUANTISED
from bench.traffic.requests import Address
from bench.workloads import Workload
from heimdall.wire.events import EXCHANGE as EVENTS
from heimdall_apps.stack.errors import StartFailed
from heimdall_apps.stack.process import OwnedProcess
from worker.amqp.prefetch import MOST_CONSUMERS
from worker.config import Settings

MAX_BATCH: Final = 32
WINDOW_MS: Final = 5.0
READY_TIMEOUT_S: Final = 120.0
STOP_TIMEOUT_S: Final = 15.0
_POLL_S: Final = 0.2
_CLAIM_SETTINGS: Final = {
    "HEIMDALL_CLAIM_SOURCES": SOURCE,
    "HEIMDALL_CLAIM_IMMUTABLE_SOURCES": SOURCE,
    "HEIMDALL_MEMORY_BUDGET_BYTES": str(2 << 30),  # Leaves room for batches of `MAX_BATCH`, as the peers have.
}

Kind = Literal["worker", "commit", "script", "queue", "serving"]


@dataclass(frozen=True, slots=True)
class Program:
    """One process of a benchmarked program.

    Attributes:
        argv: command line.
        env: variables in addition to the current environment.
        ready_line: output line to wait for before starting the next process. If empty, there is no wait.
    """

    argv: Sequence[str]
    env: Mapping[str, str] = field(default_factory=dict)
    ready_line: str = ""


@dataclass(frozen=True, slots=True)
class RunConditions:
    """The conditions under which a benchmarked program runs.

    Attributes:
        place: the running servers.
        workload: the workload.
        queue: queue to consume from.
        max_batch: maximum number of jobs per batch.
        processes: number of processes that compute.
        files: the store of the workload's files, if its jobs list URLs.
        http_port: the port of the worker's metrics, or 0 for any.
    """

    place: Place
    workload: Workload
    queue: str
    max_batch: int = MAX_BATCH
    processes: int = 1
    files: FileServer | None = None
    http_port: int = 0

    def settings(self) -> RunSettings:
        """Convert the benchmark conditions to settings for the baseline script and the competing frameworks."""
        return RunSettings(
            amqp_url=self.place.amqp_url,
            redis_url=self.place.stack.store.url,
            queue=self.queue,
            events_exchange=EVENTS,
            model=self.place.model(self.workload),
            max_batch=self.max_batch,
            window_ms=WINDOW_MS,
            processes=self.processes,
        )


@dataclass(frozen=True, slots=True)
class Subject:
    """The definition of a program to benchmark, such as the worker or a competing framework.

    Attributes:
        name: name in the report.
        kind: worker, worker of another commit, script, or kind of peer.
        settings: its settings and why they are fair, for the report.
        programs: its processes under given conditions.
        consumers: number of consumers that each of its processes has on the job queue.
    """

    name: str
    kind: Kind
    settings: Mapping[str, str]
    programs: Callable[[RunConditions], Sequence[Program]]
    consumers: int = 1


class Running:
    """A running benchmarked program, created by `running`."""

    def __init__(self, subject: Subject, conditions: RunConditions, processes: Sequence[OwnedProcess]) -> None:
        self.subject = subject
        self.conditions = conditions
        self._processes = processes

    @property
    def pids(self) -> list[int]:
        """The ids of the program's processes, excluding their children."""
        return [process.pid for process in self._processes]

    @property
    def address(self) -> Address:
        """The destination to which this program's jobs are published."""
        peer = self.subject.name if self.subject.kind in {"queue", "serving"} else ""
        return Address(self.conditions.queue, self.conditions.workload.name, peer)

    def log_tails(self) -> str:
        """Return the last log lines of each process. The logs are deleted when the program stops."""
        return "\n".join(process.log_tail(20) for process in self._processes)

    def check(self) -> None:
        """Check that all of the program's processes are still running.

        Raises:
            StartFailed: a process has exited; the message contains the end of its log.
        """
        for process in self._processes:
            if not process.running:
                raise StartFailed(f"{process.name} ended with code {process.returncode}\n{process.log_tail(20)}")


@contextmanager
def running(subject: Subject, conditions: RunConditions) -> Iterator[Running]:
    """Start a benchmarked program, wait until it consumes jobs, and stop it when the context exits.

    Raises:
        StartFailed: it ended, or did not consume in time; the message contains the end of its log.
    """
    conditions.place.declare(conditions.queue)
    with tempfile.TemporaryDirectory(prefix="heimdall-bench-") as logs:
        programs = subject.programs(conditions)
        env = {**os.environ, **(conditions.files.environment if conditions.files else {})}
        processes = [
            OwnedProcess(f"{subject.name}-{number}", program.argv, {**env, **program.env}, Path(logs, f"{number}.log"))
            for number, program in enumerate(programs)
        ]
        it = Running(subject, conditions, processes)
        try:
            for process, program in zip(processes, programs, strict=True):
                process.start()
                if program.ready_line:
                    ready = partial(_logged, process.log, program.ready_line)
                    process.wait_ready(ready, READY_TIMEOUT_S, f"line `{program.ready_line}`")
            _await_consumers(it)
            yield it
        finally:
            for process in reversed(processes):
                process.stop(STOP_TIMEOUT_S)


def _logged(log: Path, line: str) -> bool:
    return line in log.read_text(errors="replace").splitlines()


def _await_consumers(it: Running) -> None:
    deadline = time.monotonic() + READY_TIMEOUT_S
    wanted = 1 if it.subject.kind == "serving" else it.conditions.processes * it.subject.consumers
    while it.conditions.place.consumers(it.address.queue) < wanted:
        it.check()
        if time.monotonic() > deadline:
            raise StartFailed(f"{it.subject.name} does not consume from {it.address.queue} after {READY_TIMEOUT_S:g} s")
        time.sleep(_POLL_S)


def _worker(conditions: RunConditions) -> list[Program]:
    place = conditions.place
    place.model(conditions.workload)
    settings = {
        "HEIMDALL_MODEL_NAME": conditions.workload.name,
        "HEIMDALL_QUEUE": conditions.queue,
        "HEIMDALL_ROUTING_KEY": routing_key(conditions.queue),
        "HEIMDALL_MAX_BATCH_SIZE": str(conditions.max_batch),
        "HEIMDALL_CACHE_ENABLED": "false",
        "HEIMDALL_HTTP_PORT": str(conditions.http_port),
        "HEIMDALL_INSTANCE": routing_key(conditions.queue),
    }
    if conditions.workload.by_url:
        settings |= _CLAIM_SETTINGS
    command = [sys.executable, "-m", "worker", "--processes", str(conditions.processes)]
    return [Program(command, place.stack.worker_env() | settings)]


def _worker_with_original(conditions: RunConditions) -> list[Program]:
    assert conditions.workload.original is not None, "it only runs on quantised workloads"
    return _worker(replace(conditions, workload=conditions.workload.original))


def _module(name: str) -> Callable[[RunConditions], list[Program]]:
    return lambda conditions: (
        [Program([sys.executable, "-m", name], conditions.settings().environment())] * conditions.processes
    )


HEIMDALL: Final = Subject(
    WORKER,
    "worker",
    {
        "as": "python -m worker, its usual settings",
        "cache": "off",
        **{name: str(Settings.model_fields[name].default) for name in ("max_batch_size", "prefetch_count", "eager")},
    },
    _worker,
    MOST_CONSUMERS,
)
UNQUANTISED: Final = Subject(
    WORKER_UNQUANTISED,
    "worker",
    {**HEIMDALL.settings, "model": "the original, in float32"},
    _worker_with_original,
    MOST_CONSUMERS,
)
"""The worker with the original of a quantised workload's model. It shows what quantising gains."""
PLAIN_SCRIPT: Final = Subject(
    "plain_script",
    "script",
    {
        "max_batch": str(MAX_BATCH),
        "prefetch": str(4 * MAX_BATCH),
        "loop": "uvloop",
        "compute": "on the event loop: measured, a thread for it costs 10 % more processor time per job",
    },
    _module("bench.peers.plain_script"),
)


def commit_subject(commit: str) -> Subject:
    """Prepare the worker of another commit for benchmarking, using the currently installed libraries.

    Raises:
        StartFailed: git does not know the commit.
    """
    folder = Path("out/bench/commits").resolve() / re.sub(r"\W", "-", commit)
    archive = subprocess.run(["git", "archive", commit], capture_output=True, check=False)  # noqa: S607 - on the path
    if archive.returncode:
        raise StartFailed(f"--against {commit}: {archive.stderr.decode(errors='replace').strip()}")
    shutil.rmtree(folder, ignore_errors=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")

    def programs(conditions: RunConditions) -> list[Program]:
        (own,) = _worker(conditions)
        return [Program(["env", "-C", str(folder), *own.argv], {**own.env, "PYTHONPATH": str(folder)})]

    consumers = MOST_CONSUMERS if (folder / "worker/amqp/prefetch.py").exists() else 1
    return Subject(COMMIT_PREFIX + folder.name, "commit", HEIMDALL.settings, programs, consumers)


def peer_subject(peer: Peer) -> Subject:
    """Describe how to benchmark a competing framework. Its packages are installed before it first starts."""

    def programs(conditions: RunConditions) -> list[Program]:
        try:
            peer.install()
        except PeerUnavailable as error:
            raise StartFailed(f"{peer.name} cannot be installed: {error}") from error
        instance = [Program(command.argv, command.env, READY) for command in peer.commands(conditions.settings())]
        return instance * conditions.processes if peer.kind == "queue" else instance

    return Subject(peer.name, peer.kind, peer.settings, programs)

"""Compare all subjects on one workload. They take turns in each repeat, so that noise affects all of them."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median
from typing import Final

from bench.drain import Drain, MeasurementFailed, drain, fitting_count
from bench.equal import check_outcomes, require_acknowledged
from bench.figures import DRAIN_FIGURES, Document, spread, spreads
from bench.floors import Floors
from bench.processes import await_rest, memory_bytes
from bench.setting import Setting, say
from bench.subjects import Conditions, Running, Subject, running
from worker.stack import LocalStackError

FAILURES: Final = (MeasurementFailed, LocalStackError, RuntimeError, OSError)
_COUNTS: Final = ("batch_size", "result_bytes", "stored_bytes")
_LAST_ACK_S: Final = 2.0


@dataclass
class Entry:
    """A subject with its measurements.

    Attributes:
        count: number of jobs in each drain.
        lone_ms: median latency of each turn in which all lone jobs were answered. Other turns are excluded, since they
            would look too fast.
        reason: why its last failed turn failed.
    """

    subject: Subject
    count: int = 0
    drains: list[Drain] = field(default_factory=list)
    lone_ms: list[float] = field(default_factory=list)
    memory: int = 0
    reason: str = ""

    def document(self) -> Document:
        """Convert to the format of the report."""
        about: Document = {"kind": self.subject.kind, "settings": dict(self.subject.settings)}
        if self.reason:
            about["failed"] = self.reason
        if not self.drains:
            return about
        return about | {
            "jobs_per_drain": self.count,
            "drain": spreads(self.drains, DRAIN_FIGURES),
            "idle_ms": spread(self.lone_ms) if self.lone_ms else None,
            "idle_unanswered": len(self.drains) - len(self.lone_ms),
            "memory_mib": self.memory / 2**20,
        }


def contest(given: Setting, subjects: Sequence[Subject]) -> Document:
    """Measure throughput, CPU time and idle latency of all subjects, and the floors, in turns.

    Only one subject runs at a time, because even idle ones use CPU time and caches. If a turn fails, the report
    contains the reason. The subject still has its other turns: without a fast peer, the worker would look better.
    """
    entries = [Entry(subject) for subject in subjects]
    floors: list[Floors] = []
    for repeat in range(given.options.repeats):
        floors.append(_floors(given))
        for entry in entries:
            _turn(entry, given, repeat)
    return {
        "subjects": {entry.subject.name: entry.document() for entry in entries},
        "floors": floor_document(floors),
    }


def queue_of(subject: Subject, suffix: str = "") -> str:
    """Name of the queue that a subject consumes from."""
    return f"heimdall.bench-{subject.name}{suffix}"


def _turn(entry: Entry, given: Setting, repeat: int) -> None:
    conditions = Conditions(given.place, given.workload, queue_of(entry.subject))
    try:
        given.place.declare(conditions.queue)
        given.place.purge(conditions.queue)  # An earlier turn may have left a job, even one for another model.
        with running(entry.subject, conditions) as it:
            one, lone = _measure(entry, it, given)
            await_rest(it.pids, _LAST_ACK_S)  # The last job is acknowledged after its reply has arrived here.
        if lone is not None:  # Otherwise the unanswered job is still in the queue.
            require_acknowledged(conditions)
    except FAILURES as error:
        entry.reason = str(error) or repr(error)
        say(f"{entry.subject.name} FAILED: {entry.reason}")
        return
    entry.drains.append(one)
    if lone is not None:
        entry.lone_ms.append(lone)
    latency = "not answered" if lone is None else f"{lone:7.2f} ms"
    say(
        f"{given.workload.name:8} {repeat + 1}/{given.options.repeats}  {entry.subject.name:16} "
        f"{one.jobs_per_s:8.0f} jobs/s {one.cpu_us:8.0f} µs CPU per job  lone {latency}"
    )


def _measure(entry: Entry, it: Running, given: Setting) -> tuple[Drain, float | None]:
    """Measure one turn: a drain, and the median latency of lone jobs in ms, or None if one was not answered."""
    if entry.subject.kind != "floor":
        check_outcomes(it)
    # In each turn, because it also warms up the new process.
    count = fitting_count(it, given.traffic, given.options.drain_s)
    entry.count = entry.count or count
    one = drain(it, given.traffic, entry.count)
    latencies = given.traffic.lone(it.address, given.options.lone_jobs)
    entry.memory = max(entry.memory, memory_bytes(it.pids))
    return one, 1000 * median(latencies) if len(latencies) == given.options.lone_jobs else None


def _floors(given: Setting) -> Floors:
    place, workload, seconds = given.place, given.workload, given.options.floor_s
    argv = [sys.executable, "-m", "bench.floors", workload.name, str(place.model(workload)), place.stack.store.url]
    environment = os.environ | {"OPENBLAS_NUM_THREADS": "1"}
    done = subprocess.run([*argv, str(seconds)], env=environment, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        raise LocalStackError(f"the floors of {workload.name} could not be measured: {done.stderr[-2000:]}")
    return Floors(**json.loads(done.stdout))


def floor_document(floors: Sequence[Floors]) -> Document:
    """Convert to the format of the report."""
    names = [name for name in asdict(floors[0]) if name not in _COUNTS]
    return {
        **{name: median(getattr(floor, name) for floor in floors) for name in _COUNTS},
        **spreads(floors, [*names, "compute_us"]),
    }


def reply_file(directory: Path, size: int) -> Path:
    """Write a reply with the size of a result, for the AMQP floor."""
    path = directory / "reply.json"
    path.write_text(json.dumps({"position": None, "filler": ""}).replace('""', f'"{"x" * max(0, size - 34)}"'))
    return path

"""Fault injection for a worker process, installed at startup without changing the worker's code.

The hooks wrap only library calls: ONNX Runtime inference, Redis replies, and socket reads and writes.
"""

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Any, Final

from tests.chaos import frames

ITEMS: Final = "HEIMDALL_CHAOS_ITEMS"
"""Environment variable naming a file to which each inference run appends the number of job inputs it processed."""
ARMED: Final = "HEIMDALL_CHAOS_ARMED"
"""Environment variable naming a file that holds the `Point` at which the worker should crash.

The file may be created after the worker starts. The worker deletes it just before crashing.
"""
DEADLY: Final = "HEIMDALL_CHAOS_DEADLY"
"""Environment variable that holds a log-mel level. Inputs with a higher mean level trigger a simulated crash."""
TASKS: Final = "HEIMDALL_CHAOS_TASKS"
"""Environment variable naming a file to which the number of asyncio tasks is appended every second."""
CLOCK: Final = "HEIMDALL_CHAOS_CLOCK"
"""Environment variable naming a file that is polled for a wall-clock offset in seconds.

The monotonic clock is unaffected, just as when the real system clock is set.
"""
SLOW: Final = "HEIMDALL_CHAOS_SLOW"
"""Environment variable naming a file with the seconds that each job of an inference run takes in addition."""
COSTLY_FACTOR: Final = 50
_COSTLY_ABOVE_DB: Final = 10.0
"""With `SLOW`, a job with a higher mean log-mel level takes `COSTLY_FACTOR` times as long."""
BROKEN: Final = "HEIMDALL_CHAOS_BROKEN"
"""Environment variable that enables a deliberate bug. `ack-first` acknowledges jobs before storing them."""
ACK_FIRST: Final = "ack-first"

_ACK_FLUSHED_S: Final = 0.05
_CLOCK_READ_S: Final = 0.2
_NOT_QUICK_S: Final = 0.003
_NS_PER_S: Final = 1_000_000_000
_QUEUE: Final = "heimdall.inference"
_STORE: Final = b"heimdall:result:"
_ONLY_NEW: Final = b"$2\r\nNX\r\n"
_SCRIPTS: Final = (b"\r\nEVALSHA\r\n", b"\r\nEVAL\r\n")

Feed = Mapping[str, Any]


class Point(StrEnum):
    """The stages of processing a job at which a crash can be injected, in chronological order."""

    RECEIVED = "received"
    INFERRED = "inferred"
    STORED = "stored"
    REPLIED = "replied"
    CONFIRMED = "confirmed"
    ACKNOWLEDGED = "acknowledged"


class Death:
    """Crash trigger that sends this process SIGKILL when it reaches the processing stage named in a file.

    Args:
        armed: path of the trigger file. If several workers share it, only the worker that deletes it is killed.
    """

    def __init__(self, armed: str) -> None:
        self._armed = Path(armed)

    def at(self, point: Point) -> None:
        """Kill this process if the trigger file names `point`."""
        with suppress(FileNotFoundError):
            if self._armed.read_text() == point:
                self._armed.unlink()
                os.kill(os.getpid(), signal.SIGKILL)


def arm(armed: Path, point: Point) -> None:
    """Write the trigger file that makes a worker crash when it next reaches `point`."""
    draft = armed.with_suffix(".draft")
    draft.write_text(point)
    draft.replace(armed)


def install(environ: Mapping[str, str]) -> None:
    """Install the faults selected by environment variables. Model validation subprocesses are not affected."""
    if "worker" not in sys.orig_argv:
        return
    death = Death(environ.get(ARMED) or os.devnull)
    if environ.get(CLOCK):
        _shift_clock(Path(environ[CLOCK]))
    if environ.get(ITEMS):
        _watch_runs(environ[ITEMS], death, float(environ.get(DEADLY, "inf")))
    if environ.get(SLOW):
        _slow_runs(Path(environ[SLOW]))
    if environ.get(ARMED):
        _watch_store(death)
        _watch_sockets(death)
    if environ.get(BROKEN) == ACK_FIRST:
        _acknowledge_at_once()
    if environ.get(TASKS):
        _count_tasks(Path(environ[TASKS]))


def job_items(feed: Feed) -> int:
    """Count the rows of a model input batch that come from jobs rather than from model validation or warm-up.

    In the chaos tests, a job has one receiver, a golden vector has two, and a warm-up input has none.
    """
    return int((feed["mask"].sum(axis=1) == 1).sum())


def _watch_runs(path: str, death: Death, deadly_above: float) -> None:
    from onnxruntime import InferenceSession  # noqa: PLC0415 - only in a worker

    run = InferenceSession.run
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def watched(self: Any, names: Any, feed: Feed, *rest: Any) -> Any:
        items = job_items(feed)
        if not items:
            return run(self, names, feed, *rest)
        if feed["mel"].mean(axis=(1, 2, 3)).max() > deadly_above:
            os.kill(os.getpid(), signal.SIGKILL)
        death.at(Point.RECEIVED)
        answers = run(self, names, feed, *rest)
        os.write(file, b"%d\n" % items)  # A single write in append mode survives a SIGKILL.
        death.at(Point.INFERRED)
        return answers

    InferenceSession.run = watched


def _slow_runs(path: Path) -> None:
    """Make the model slower, without using the processor. It is never fast enough to be run on the event loop."""
    from onnxruntime import InferenceSession  # noqa: PLC0415 - only in a worker

    run = InferenceSession.run

    def slowed(self: Any, names: Any, feed: Feed, *rest: Any) -> Any:
        costly = int((feed["mel"].mean(axis=(1, 2, 3)) > _COSTLY_ABOVE_DB).sum())
        time.sleep(_NOT_QUICK_S + float(path.read_text() or 0) * (job_items(feed) + (COSTLY_FACTOR - 1) * costly))
        return run(self, names, feed, *rest)

    InferenceSession.run = slowed


def _watch_store(death: Death) -> None:
    from redis.asyncio.connection import AbstractConnection  # noqa: PLC0415 - only in a worker

    send, read = AbstractConnection.send_packed_command, AbstractConnection.read_response
    awaited: dict[int, int] = {}

    async def sending(self: Any, command: Any, *rest: Any, **options: Any) -> None:
        awaited[id(self)] = store_answers(command)
        await send(self, command, *rest, **options)

    async def reading(self: Any, *rest: Any, **options: Any) -> Any:
        answer = await read(self, *rest, **options)
        if awaited.get(id(self)):
            awaited[id(self)] -= 1
            if not awaited[id(self)]:
                death.at(Point.STORED)
        return answer

    AbstractConnection.send_packed_command = sending  # type: ignore[method-assign]
    AbstractConnection.read_response = reading  # type: ignore[method-assign]


def store_answers(command: bytes | Iterable[bytes]) -> int:
    """Return how many Redis replies must arrive before the job results written by `command` are known to be stored.

    `command` holds one or more encoded Redis commands. Redis sends one reply per SET NX, or one for a Lua script.
    Return 0 if `command` stores no job result or error.
    """
    packed = command if isinstance(command, bytes) else b"".join(command)
    if _STORE not in packed:
        return 0
    return packed.count(_ONLY_NEW) or any(script in packed for script in _SCRIPTS)


def _watch_sockets(death: Death) -> None:
    write, receive = asyncio.StreamWriter.write, asyncio.StreamReaderProtocol.data_received

    def writing(self: asyncio.StreamWriter, data: bytes) -> None:
        acknowledges = frames.holds(bytes(data), frames.ACK)
        if acknowledges:
            death.at(Point.CONFIRMED)
        write(self, data)
        if acknowledges:
            asyncio.get_running_loop().call_later(_ACK_FLUSHED_S, partial(death.at, Point.ACKNOWLEDGED))

    def receiving(self: asyncio.StreamReaderProtocol, data: bytes) -> None:
        if frames.holds(bytes(data), frames.ACK):  # From the broker, this is a publisher confirm.
            death.at(Point.REPLIED)
        receive(self, data)

    asyncio.StreamWriter.write = writing  # type: ignore[method-assign,assignment]
    asyncio.StreamReaderProtocol.data_received = receiving  # type: ignore[method-assign,assignment]


def _acknowledge_at_once() -> None:
    write = asyncio.StreamWriter.write

    def writing(self: asyncio.StreamWriter, data: bytes) -> None:
        if changed := frames.acknowledging_at_once(bytes(data), _QUEUE):
            write(self, changed)

    asyncio.StreamWriter.write = writing  # type: ignore[method-assign,assignment]


def _shift_clock(path: Path) -> None:
    """Shift the wall clock by the offset in the file `path`. Call this before any module binds `time.time`."""
    now, now_ns = time.time, time.time_ns
    ahead_s = [0]

    def follow() -> None:
        while True:
            with suppress(OSError, ValueError):
                ahead_s[0] = int(path.read_text())
            time.sleep(_CLOCK_READ_S)

    time.time = lambda: now() + ahead_s[0]
    time.time_ns = lambda: now_ns() + ahead_s[0] * _NS_PER_S
    threading.Thread(target=follow, name="clock", daemon=True).start()


def _count_tasks(path: Path) -> None:
    import uvloop  # noqa: PLC0415 - only in a worker

    new_event_loop: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop

    def watched() -> asyncio.AbstractEventLoop:
        loop = new_event_loop()
        threading.Thread(target=_note_tasks, args=(loop, path), daemon=True).start()
        return loop

    uvloop.new_event_loop = watched  # type: ignore[assignment]


def _note_tasks(loop: asyncio.AbstractEventLoop, path: Path) -> None:
    while True:
        time.sleep(1.0)
        with path.open("a") as file:
            file.write(f"{len(asyncio.all_tasks(loop))}\n")

"""Scenarios with SIGTERM during startup and with an unresponsive trace collector."""

import signal
import socket
from pathlib import Path
from typing import Final

from tests.chaos.scenarios.broker_faults import check_no_dead_task
from tests.chaos.workers import wait_for
from tests.chaos.world import World

_READY_S: Final = 60.0
_DEFAULT_DEATHS: Final = (-signal.SIGTERM, 128 + signal.SIGTERM)


def ended_while_starting(world: World) -> None:
    """Repeatedly send SIGTERM to a worker at random moments of its startup (scenario 38)."""
    starting, _ = world.fleet(2)
    codes = []
    with world.load():
        world.answers(50)
        for _turn in range(world.size("{} starts", 3, 20)):
            codes.append(starting.end(_READY_S))
            starting.process.start()
            caught = wait_for(lambda: _catches_sigterm(starting.process.pid), _READY_S, 0.005)
            world.check("it listens to SIGTERM", caught is not None, caught, "soon")
            world.calm(world.rng.uniform(0.0, 3.0))
        starting.watched = True
        world.answers(20)
    world.settle()
    deaths = [code for code in codes if code in _DEFAULT_DEATHS]
    world.check("starts that SIGTERM ended as if nobody listened", not deaths, deaths, "none")
    refused = [str(line.get("error")) for line in starting.events("settings.refused")]
    world.check("exit codes", set(codes) == {0}, [*codes, *refused], "all 0")


def silent_collector(world: World) -> None:
    """Export traces to a collector that accepts connections but never answers (scenario 39)."""
    with socket.create_server(("127.0.0.1", 0), backlog=128) as listener:
        endpoint = f"http://127.0.0.1:{listener.getsockname()[1]}"
        (worker,) = world.fleet(1, env={"OTEL_EXPORTER_OTLP_ENDPOINT": endpoint, "HEIMDALL_GRACE_S": "8"})
        with world.load():
            world.answers(50)
            world.calm(world.size("{:g} s", 3.0, 30.0))
        world.check("traces are on", any(worker.events("tracing.enabled")), "", "yes: else nothing was tried")
        worker.watched = False
        worker.process.terminate()
        ended = wait_for(lambda: not worker.process.running, 12.0)
        world.check("it ends in its grace period", ended is not None and ended <= 8.0, ended or "never", "≤ 8 s")
        world.settle()
    check_no_dead_task(world, worker)


def _catches_sigterm(pid: int) -> bool:
    status = Path(f"/proc/{pid}/status")
    lines = status.read_text().splitlines() if status.exists() else []
    caught = [line.split()[1] for line in lines if line.startswith("SigCgt:")]
    return any(int(mask, 16) >> (signal.SIGTERM - 1) & 1 for mask in caught)

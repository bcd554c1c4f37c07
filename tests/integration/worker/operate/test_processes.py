"""Tests of a multi-process worker on real servers."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from heimdall.client.transport.control import ROLL_CALL_S, Fleet
from heimdall_apps.stack.service import ServiceProcess
from tests.support.metrics import get, page, value
from tests.support.models import tone
from tests.support.processes import of_each
from tests.support.services import NOBODY, without_servers
from tests.support.station import PATIENCE_S, Station, publisher
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1200)
TWO = (sys.executable, "-m", "worker", "--processes", "2")
JOBS = 200


def started(station: Station) -> ServiceProcess:
    """Start a worker with two processes and a model cache, so that a dead process restarts quickly."""
    return station.patient_worker(argv=TWO, HEIMDALL_INSTANCE="pair", HEIMDALL_LOG_LEVEL="INFO")


def serving(worker: ServiceProcess) -> list[psutil.Process]:
    """Return the worker's child processes that have an open TCP connection."""
    sockets = of_each(psutil.Process(worker.pid).children(), lambda child: child.net_connections("tcp"))
    return [child for child, links in sockets.items() if any(link.raddr for link in links)]


def until_gone(processes: list[psutil.Process]) -> None:
    """Wait until all the processes have exited."""
    _, alive = psutil.wait_procs(processes, timeout=PATIENCE_S)
    assert set(of_each(alive, psutil.Process.status).values()) <= {psutil.STATUS_ZOMBIE}


@pytest.mark.slow
@pytest.mark.expects_log("process.ended")
async def test_killing_one_process_under_load_loses_no_job(own_station: Station) -> None:
    """All jobs are answered, counters do not go backwards, and the worker later shuts down cleanly."""
    worker = started(own_station)
    async with publisher(own_station.amqp_url) as jobs:
        sent = [await jobs.publish(tone(1 + number % 400)) for number in range(JOBS // 2)]
        await asyncio.gather(*map(jobs.reply, sent))
        before = value(worker, "heimdall_jobs_total")
        assert before == JOBS // 2 == page(worker, "/model/info")["inference_count"]
        assert value(worker, "heimdall_consuming") == 2

        victim = serving(worker)[0]
        sent = [await jobs.publish(tone(1 + number % 400)) for number in range(JOBS // 2)]
        victim.kill()
        assert all([(await jobs.reply(correlation_id)).code is None for correlation_id in sent])
        assert value(worker, "heimdall_jobs_total") >= before
        worker.wait_ready(10 * PATIENCE_S, "/health/startup")

        channel = await jobs.connection.channel(publisher_confirms=True, on_return_raises=True)
        fleet = Fleet(channel, "guest")
        await fleet.listen()
        answers = await (await fleet.ask("info")).until(lambda found: len(found) == 2, ROLL_CALL_S + PATIENCE_S)
        assert sorted(answers) == ["pair-1", "pair-2"]

    children = psutil.Process(worker.pid).children(recursive=True)
    worker.terminate()
    worker.terminate()
    assert worker.wait(PATIENCE_S) == 0
    until_gone(children)
    assert worker.log_text().count('"service.stopped"') == 2


@pytest.mark.slow
async def test_child_processes_share_jobs_and_exit_with_their_parent(own_station: Station) -> None:
    """Killing the parent leaves no orphans, and a restarted worker finishes the remaining jobs."""
    worker = started(own_station)
    async with publisher(own_station.amqp_url) as jobs:
        cpu = {process.pid: sum(process.cpu_times()[:2]) for process in serving(worker)}
        sent = [await jobs.publish(tone(1 + number % 400)) for number in range(JOBS)]
        await asyncio.gather(*map(jobs.reply, sent))
        assert all(sum(psutil.Process(pid).cpu_times()[:2]) > before for pid, before in cpu.items())

        children = psutil.Process(worker.pid).children(recursive=True)
        sent = [await jobs.publish(tone(1 + number % 400)) for number in range(JOBS)]
        worker.kill()
        until_gone(children)
        worker.start()
        assert all([(await jobs.reply(correlation_id)).code is None for correlation_id in sent])


@pytest.fixture
def away() -> Iterator[ServiceProcess]:
    """Prepare, but do not start, a two-process worker whose servers are all unreachable."""
    worker = without_servers().unready_worker(argv=TWO)
    yield worker
    worker.close()


def test_worker_without_servers_is_live_but_not_ready(away: ServiceProcess) -> None:
    """The readiness endpoint lists the problems of each process separately."""
    away.start()
    away.wait_ready(PATIENCE_S, "/health/live")
    reasons = ("-1: no valid model", "-2: Redis does not")
    wait_until(lambda: all(reason in get(away, "/health/ready")[1] for reason in reasons))
    assert get(away, "/health/live")[0] == 200
    assert [get(away, f"/health/{probe}")[0] for probe in ("ready", "startup")] == [503, 503]


@pytest.mark.parametrize("message", ["", '"process":"front"', "http.listening"])
@pytest.mark.slow
def test_sigterm_during_startup_exits_cleanly(away: ServiceProcess, message: str) -> None:
    """SIGTERM during import, forking or child startup gives exit code 0 and leaves no processes."""
    away.start()
    wait_until(lambda: _imports(away.pid) and message in away.log_text())
    children = psutil.Process(away.pid).children(recursive=True)
    away.terminate()
    assert away.wait(PATIENCE_S) == 0
    until_gone(children)
    assert "Traceback" not in away.log_text()


def _imports(pid: int) -> bool:
    return "uvloop" in Path(f"/proc/{pid}/maps").read_text()


@pytest.mark.parametrize(
    ("processes", "message"),
    [
        ("many", "HEIMDALL_PROCESSES: must be a number from 1 to 1024, or `auto`"),
        ("2", "address already in use"),
    ],
)
@pytest.mark.slow
def test_invalid_process_count_or_busy_port_exits_with_code_2(processes: str, message: str) -> None:
    """The worker reports the startup error in one line, without a traceback."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        ours = {"HEIMDALL_HTTP_PORT": str(taken.getsockname()[1]), "HEIMDALL_LOG_LEVEL": "ERROR"}
        ours |= {"HEIMDALL_AMQP_URL": f"amqp://{NOBODY}/", "HEIMDALL_REDIS_URL": f"redis://{NOBODY}/0"}
        ours |= {"HEIMDALL_MLFLOW_TRACKING_URI": f"http://{NOBODY}"}
        command = [sys.executable, "-m", "worker", "--processes", processes]
        done = subprocess.run(
            command, env=os.environ | ours, capture_output=True, text=True, check=False, timeout=PATIENCE_S
        )
    assert done.returncode == 2
    assert [line for line in done.stderr.splitlines() if message in line]
    assert "Traceback" not in done.stderr

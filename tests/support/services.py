"""Run a worker's `Service` in the test's own process, which saves the seconds that an interpreter needs to start."""

import asyncio
import gc
import socket
from contextlib import asynccontextmanager
from dataclasses import dataclass

import aiohttp
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs

from tests.support.clean_logs import watching_this_process
from tests.support.station import Station
from tests.support.waiting import until
from worker.config import ENV_PREFIX, Settings
from worker.service import Service

_closed = socket.socket()
_closed.bind(("127.0.0.1", 0))
NOBODY = f"127.0.0.1:{_closed.getsockname()[1]}"
"""An address that refuses connections: its port is reserved, but nothing listens."""
_LOADING_S = 300.0
"""Limit on the wait for a health check. Loading a model starts child processes, which coverage slows severalfold."""


def without_servers():
    """Return a test environment whose broker, Redis and registry are all unreachable."""
    return Station(f"amqp://{NOBODY}/", f"redis://{NOBODY}/0", f"http://{NOBODY}")


@dataclass
class RunningService:
    """Handle to an in-process worker service, with access to its HTTP endpoints, log and exit code."""

    service: Service
    exit_code: asyncio.Task
    log: list

    def logged(self, event):
        """Return the log records with the given event name."""
        return [line for line in self.log if line["event"] == event]

    async def get(self, path):
        """Request one of the service's HTTP endpoints and return the body, parsed if it is JSON."""
        url = f"http://127.0.0.1:{self.logged('http.listening')[0]['port']}{path}"
        async with aiohttp.ClientSession() as http, http.get(url) as answer:
            return await (answer.json() if answer.content_type == "application/json" else answer.text())

    async def problems(self, check="ready"):
        """Return the problems that a health check reports as one string, which is empty if there are none."""
        return "; ".join((await self.get(f"/health/{check}"))["problems"])

    async def until_reported(self, text, check="ready"):
        """Wait until a health check reports a problem containing `text` or, if `text` is empty, no problem."""

        async def reported():
            assert not self.exit_code.done()
            problems = await self.problems(check)
            return text in problems if text else not problems

        try:
            await until(reported, f"/health/{check} to report {text!r}", timeout=_LOADING_S)
        except TimeoutError as error:
            error.add_note(f"it reports {await self.problems(check)!r}; the log ends with {self.log[-5:]}")
            raise

    async def metric(self, name):
        """Return the sum of a metric over all its label values."""
        families = text_string_to_metric_families(await self.get("/metrics"))
        return sum(sample.value for family in families for sample in family.samples if sample.name == name)


@asynccontextmanager
async def running_service(station, *, ready=True, **settings):
    """Run a worker service in this process. Only one can run at a time, because it captures the global log."""
    defaults = {name.removeprefix(ENV_PREFIX).lower(): value for name, value in station._kept_state().items()}
    defaults |= {
        "amqp_url": station.amqp_url,
        "redis_url": station.redis_url,
        "mlflow_tracking_uri": station.tracking_uri,
    }
    defaults |= {"http_port": 0, "control_users": "guest", "reload_jitter_s": 0}
    threshold = gc.get_threshold()
    with capture_logs() as log, watching_this_process(log):
        service = Service(Settings(**defaults | settings))
        running = RunningService(service, asyncio.create_task(service.run()), log)
        try:
            await until(lambda: running.logged("http.listening") or running.exit_code.done())
            if ready:
                await running.until_reported("")
            yield running
        finally:
            service.stop()
            gc.set_threshold(*threshold)
            await running.exit_code

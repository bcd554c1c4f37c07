"""Run a worker's `Service` in the test's own process, which saves the seconds that an interpreter needs to start."""

import asyncio
import gc
import socket
from contextlib import asynccontextmanager
from dataclasses import dataclass

import aiohttp
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs

from tests.support.station import Station
from tests.support.waiting import until
from worker.config import ENV_PREFIX, Settings
from worker.service import Service

_closed = socket.socket()
_closed.bind(("127.0.0.1", 0))
NOBODY = f"127.0.0.1:{_closed.getsockname()[1]}"
"""An address that refuses connections: its port is reserved, but nothing listens."""


def without_servers():
    """An environment in which no server answers."""
    return Station(f"amqp://{NOBODY}/", f"redis://{NOBODY}/0", f"http://{NOBODY}")


@dataclass
class RunningService:
    """A service, as an operator sees it: its pages, its log and its exit code."""

    service: Service
    exit_code: asyncio.Task
    log: list

    def logged(self, event):
        """The lines of an event."""
        return [line for line in self.log if line["event"] == event]

    async def get(self, path):
        """A page: parsed if it is JSON."""
        url = f"http://127.0.0.1:{self.logged('http.listening')[0]['port']}{path}"
        async with aiohttp.ClientSession() as http, http.get(url) as answer:
            return await (answer.json() if answer.content_type == "application/json" else answer.text())

    async def problems(self, check="ready"):
        """What a health check reports, as one text; empty if all is well."""
        return "; ".join((await self.get(f"/health/{check}"))["problems"])

    async def until_reported(self, text, check="ready"):
        """Wait until a health check reports this; with an empty text, until it reports nothing."""

        async def reported():
            assert not self.exit_code.done()
            found = await self.problems(check)
            return text in found if text else not found

        try:
            await until(reported, f"/health/{check} to report {text!r}")
        except TimeoutError as error:
            error.add_note(f"it reports {await self.problems(check)!r}; the log ends with {self.log[-5:]}")
            raise

    async def metric(self, name):
        """The sum of a metric's series."""
        families = text_string_to_metric_families(await self.get("/metrics"))
        return sum(sample.value for family in families for sample in family.samples if sample.name == name)


@asynccontextmanager
async def running_service(station, *, ready=True, **settings):
    """Run a service in a station until the block ends. It captures the process's log, so run one at a time."""
    given = {name.removeprefix(ENV_PREFIX).lower(): value for name, value in station._kept_state().items()}
    given |= {"amqp_url": station.amqp_url, "redis_url": station.redis_url, "mlflow_tracking_uri": station.tracking_uri}
    given |= {"http_port": 0, "control_users": "guest", "reload_jitter_s": 0}
    threshold = gc.get_threshold()
    with capture_logs() as log:
        service = Service(Settings(**given | settings))
        it = RunningService(service, asyncio.create_task(service.run()), log)
        try:
            await until(lambda: it.logged("http.listening") or it.exit_code.done())
            if ready:
                await it.until_reported("")
            yield it
        finally:
            service.stop()
            gc.set_threshold(*threshold)
            await it.exit_code

"""Scenario in which HTTP callers overload a gateway that has its default settings."""

import asyncio
import json
import time
from collections import Counter
from itertools import count
from typing import Final

import aiohttp

from tests.chaos.scenarios.slow_parts import Callers, adjustable_worker
from tests.chaos.world import World
from tests.support.gateways import running_gateway
from tests.support.models import metadata, tone
from tests.support.station import Station

_GOODPUT: Final = 0.8
_JOB_S: Final = 0.1
_GATEWAY_TIMEOUT_S: Final = 30.0
_PATIENT_S: Final = 2 * _GATEWAY_TIMEOUT_S


def overload(world: World, **settings: str) -> None:
    """Offer 150 % and 300 % of a worker's capacity through a gateway, and let callers hang up (scenarios 62, 64)."""
    callers, (worker, set_job_s) = Callers(world), adjustable_worker(world, **settings)
    set_job_s(_JOB_S)
    url = world.exits.enter_context(running_gateway(Station(world.amqp_url, world.redis_url, ""))).process.http_url
    numbers, statuses, parts = count(), Counter[int](), {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}

    async def post(http: aiohttp.ClientSession, patience_s: float) -> float:
        """Return when the answer came, or 0 if there was none."""
        job, form = f"post-{next(numbers)}", aiohttp.FormData()
        for name, content in parts.items():
            form.add_field(name, content, filename=name)
        key = {"Idempotency-Key": job} if patience_s == _PATIENT_S else {}  # With a key, a late answer would be of use.
        try:
            async with (
                asyncio.timeout(patience_s),
                http.post(f"{url}/predict?cache_enabled=false", data=form, headers=key) as answer,
            ):
                document = await answer.json(content_type=None)
        except TimeoutError:
            return 0.0
        statuses[answer.status] += 1
        if answer.status in {200, 504}:
            callers.confirmed.add(document["job_id"])
        return time.monotonic() if answer.ok else 0.0

    async def trial(http: aiohttp.ClientSession, load: float, patience_s: float) -> None:
        """Measure from the time at which, without refusals, no answer would be in time any more."""
        limit_s, per_s = min(patience_s, _GATEWAY_TIMEOUT_S), load / _JOB_S
        unprotected_s = limit_s * load / (load - 1)
        seconds = unprotected_s + world.size("{:g} s measured per load", 60.0, 120.0)
        began, posts = time.monotonic(), []
        for number in range(round(per_s * seconds)):
            await asyncio.sleep(began + number / per_s - time.monotonic())
            posts.append(asyncio.create_task(post(http, patience_s)))
        answers = sum(began + unprotected_s < at <= began + seconds for at in await asyncio.gather(*posts))
        share = answers * _JOB_S / (seconds - unprotected_s)
        name = f"{load:.0%} load, callers that wait {limit_s:g} s"
        world.check(f"{name}: goodput", share >= _GOODPUT, f"{share:.0%} of {1 / _JOB_S:.0f}/s", f"≥ {_GOODPUT:.0%}")
        world.check(f"{name}: the next request is answered", bool(await post(http, patience_s)), "", "200")

    async def program() -> None:
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http:
            for load, patience_s in ((1.5, _PATIENT_S), (3.0, _PATIENT_S), (1.5, 5.0)):
                await trial(http, load, patience_s)

    asyncio.run(program())
    world.check("statuses", statuses.keys() <= {200, 429, 504}, dict(statuses), "200, 429 and 504")
    shed = worker.metric("heimdall_shed_jobs_total")
    world.check("refusals that the worker has counted", shed == statuses[429], int(shed), statuses[429])
    callers.account()

"""Tests of time-of-arrival jobs and transmitter options with a real worker and its cache."""

import asyncio
from dataclasses import replace

import numpy as np
import pytest

from heimdall.client.asynchronous import HeimdallClient
from heimdall.inference.builtin import BUILTIN
from heimdall.wire.transmitter import Transmitter
from tests.integration.test_local_and_queued import comparable
from tests.support.networks import Layout, builtin
from tests.support.station import command


@pytest.mark.slow
@pytest.mark.covered
async def test_arrival_time_jobs_are_batched_and_cached_like_iq_jobs(shared_station, jobs):
    """A repeated job is served from the cache, unless its transmitter options have changed."""
    shared_station.registry.register(BUILTIN, alias="production")
    await command(jobs, command="reload")
    layout = Layout.random(np.random.default_rng(1), 6, 60e3)
    faulty = layout.arrivals(layout.straight_m(9e3) + np.array([0, 0, 3e3, 0, 0, 0]), transmitter={"height_m": 9e3})
    deaf = layout.capture(layout.ground_m(), deaf=[4])
    sky = replace(deaf, transmitter=Transmitter(propagation="sky"))
    first = [layout.arrivals(layout.ground_m()), faulty, deaf]
    async with HeimdallClient(shared_station.amqp_url) as client:
        for captures, hits in ((first, [False] * 3), ([*first, sky], [True, True, True, False])):
            answers = await asyncio.gather(*(client.request(job, timeout=120) for job in captures))
            for job, queued, hit in zip(captures, answers, hits, strict=True):
                local = builtin().request(job, job_id=queued.job_id).model_dump() | {"cache_hit": hit}
                assert comparable(queued.model_dump()) == comparable(local)

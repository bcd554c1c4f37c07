"""Test of per-publisher storage quotas, with one publisher flooding a small Redis."""

from dataclasses import replace

import pytest

from heimdall_apps.cli.commands.doctor.service.store import examine_store
from heimdall_apps.cli.console.finding import State
from heimdall_apps.gateway.problems import outcome_response
from tests.support.models import metadata, tone
from tests.support.services import running_service
from tests.support.station import publisher
from tests.support.waiting import until
from worker.config import Settings

MAX_MEMORY = 32 * 2**20
HOUR_S = 3600


@pytest.mark.slow
async def test_flooding_publisher_is_throttled_without_affecting_others(own_station, start_redis):
    """A publisher that floods Redis with results is throttled without affecting other publishers.

    Once it has used up the free memory, it gets a retriable quota error, and a later retry succeeds. Another
    publisher's results keep their full lifetime.
    """
    station = replace(own_station, redis_url=start_redis(maxmemory=str(MAX_MEMORY)).url)
    store, batch = station.redis, metadata()
    batch["global"]["heimdall:samples"] = [{"sample_start": 1024 * index, "sample_count": 1024} for index in range(32)]
    async with running_service(station) as worker, publisher(station.amqp_url) as jobs:

        async def locate(**job):
            return await jobs.locate(tone(n=32 * 1024), sigmf=batch, **job)

        def lifetime_s(answer):
            return store.ttl(f"heimdall:result:{answer.json['job_id']}")

        assert await worker.metric("heimdall_result_lifetime_seconds") == HOUR_S
        while (answer := await locate()).code is None:
            usage = store.info("memory")["used_memory"] / MAX_MEMORY
            assert usage < 0.8
            assert usage > 0.45 or lifetime_s(answer) > HOUR_S - 60

        assert (answer.code, answer.json["reason"], answer.json["retriable"]) == ("too_large", "quota_exceeded", True)
        response = outcome_response(answer.body, answer.content_type, answer.code)
        assert (response.status_code, response.headers["Retry-After"]) == (429, "15")
        assert await worker.metric("heimdall_result_lifetime_seconds") == 10
        assert worker.logged("store.lifetime_shortened")
        findings = [finding async for finding in examine_store(Settings(redis_url=station.redis_url))]
        (note,) = [finding for finding in findings if finding.state is not State.WELL]
        assert "0.39 jobs/s" in str(note)

        of_another = await locate(properties={"user_id": "guest"})
        assert (of_another.code, lifetime_s(of_another) > HOUR_S - 60) == (None, True)

        async def retry_succeeds():
            return (await locate(job_id=answer.json["job_id"])).code is None

        await until(retry_succeeds)

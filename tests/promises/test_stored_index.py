"""Tests that the index of recent results, as earlier releases left it in Redis, is still read."""

import json

import redis

from heimdall import Outcomes
from heimdall.infra.redis.listing import Selection
from tests.promises.test_stored import every


@every("*/recent-index.json")
async def test_results_that_old_workers_listed_are_found(file, redis_url):
    """The one result is found among all, and by its publisher, its session, and both."""
    body = file.with_name("outcome-result.json").read_bytes()
    stored = json.loads(body)
    with redis.Redis.from_url(redis_url) as server:
        server.set(f"heimdall:result:{stored['job_id']}", body)
        for key, scores in json.loads(file.read_bytes()).items():
            server.zadd(key, scores)
    async with Outcomes(redis_url) as outcomes:
        for publisher in (None, stored["publisher"]):
            for session_id in (None, stored["session_id"]):
                page = await outcomes.page(Selection(publisher, session_id), 10)
                assert page.results == [(stored["job_id"], body)]

"""Tests of worker and gateway on Redis Sentinel and Redis Cluster, with TLS and the deployed users."""

import json
from contextlib import ExitStack
from dataclasses import replace

import pytest

from tests.support.gateways import running_gateway
from tests.support.models import metadata, tone
from tests.support.own_servers import needs_own_servers
from tests.support.redis_groups import redis_cluster, redis_sentinel
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, needs_own_servers]


@pytest.mark.parametrize("deployment", [redis_sentinel, redis_cluster])
async def test_the_gateway_finds_results_after_a_primary_has_died(own_station, deployment):
    """A result remains available after the Redis primary that stored it is killed."""
    parts = {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}
    with deployment(tls=True) as group, ExitStack() as exits:
        exits.enter_context(own_station.unready_worker(HEIMDALL_REDIS_URL=group.url("worker")))
        gateway = exits.enter_context(running_gateway(replace(own_station, redis_url=group.url("client"))))
        async with gateway.client() as http:
            result = (await http.post("/predict", files=parts)).json()

            def holders():
                return [node for node in group.nodes if node.admin.keys(f"heimdall:result:{result['job_id']}")]

            async def is_found():
                return (await http.get(f"/api/v1/results/{result['job_id']}")).json() == result

            assert await is_found()
            await until(lambda: len(holders()) > 1, "the result to be replicated")
            next(node for node in holders() if node.is_primary()).process.kill()
            await until(is_found)
            assert (await http.post("/predict", files=parts)).status_code == 200
        assert "Traceback" not in gateway.process.log_text()

"""Two workers pass rollbacks through a real Redis. Their registry is in memory."""

import asyncio
from unittest.mock import Mock

import pytest

from heimdall.store.client import connect
from tests.support.rollouts import Site
from tests.support.waiting import until
from worker.errors import Unavailable
from worker.operate.health import Readiness
from worker.operate.relay import RollbackRelay
from worker.rollout.plan import FAILED_TAG, PREVIOUS_TAG, WEIGHT_TAG, rollback_of
from worker.store.fleet import FleetBoard


@pytest.fixture
async def site(redis_url):
    """Production 2, its predecessor 1, and the canary 3."""
    site = Site()
    site.redis = connect(redis_url, 60)
    for tags in ({}, {PREVIOUS_TAG: "1"}, {WEIGHT_TAG: "50"}):
        site.mlflow.tags[site.register(bad=False)] |= tags
    site.mlflow.aliases = {"production": "2", "canary": "3"}
    for worker in (await site.start(), await site.start()):
        worker.readiness = Readiness()
        worker.readiness.on_serving()
        worker.relay = RollbackRelay(
            FleetBoard(site.redis, "heimdall"), worker.swapper, worker.models, worker.readiness
        )
    following = asyncio.create_task(site.workers[1].relay.follow_registry())
    yield site
    following.cancel()
    await site.redis.close()


async def exchange(site):
    """Let each worker post and read notices once."""
    for worker in site.workers:
        await worker.relay.exchange()


async def fail(site, role):
    """Let a version fail on the first worker; returns the second one after one exchange."""
    first, second = site.workers
    await first.swapper.fail(first.models.current.parts[role], "gives NaN")
    await exchange(site)
    return second


async def test_one_exchange_stops_a_canary_that_the_registry_does_not_mark(site):
    """The notice is renewed, so no poll brings the canary back."""
    site.mlflow.set_model_version_tag = Mock(side_effect=Unavailable("read-only"))
    follower = await fail(site, "canary")
    assert follower.serving == {"production": "2"}
    await site.redis.execute("FLUSHDB")
    await exchange(site)
    await follower.swapper.sync(again=False)
    assert follower.serving == {"production": "2"}
    assert [(rollback.version, rollback.reason) for rollback in follower.swapper.rollbacks] == [("3", "gives NaN")]


async def test_an_old_notice_does_not_end_a_second_chance(site):
    """The operator is quicker than its expiry."""
    await fail(site, "canary")
    site.rollouts().canary("3", 50)
    for worker in site.workers:
        await worker.follow()
    await exchange(site)
    assert [(worker.serving["canary"], worker.swapper.rollbacks) for worker in site.workers] == [("3", [])] * 2


async def test_the_registry_decides_once_a_notice_has_expired(site):
    """A worker that missed the operator's command catches up."""
    follower = await fail(site, "canary")
    site.rollouts().canary("3", 50)
    await site.redis.execute("FLUSHDB")
    await exchange(site)
    await until(lambda: "canary" in follower.serving)


@pytest.mark.parametrize(("previous", "serving"), [("1", "1"), ("none", "2")])
async def test_no_jobs_are_taken_while_a_failed_production_is_replaced(site, previous, serving):
    """Without a predecessor, one worker's fault does not stop the others."""
    site.mlflow.tags["2"][PREVIOUS_TAG] = previous
    follower = await fail(site, "production")
    assert "model" in follower.readiness.flow.reasons
    await until(lambda: "model" not in follower.readiness.flow.reasons)
    assert follower.serving["production"] == serving


async def test_a_mark_of_an_older_release_does_not_get_an_earlier_time(site):
    """Such a release replaces the reason, and does not know the tag with the time."""
    await fail(site, "canary")
    tags = site.mlflow.tags["3"]
    assert rollback_of("3", tags).at is not None
    assert str(rollback_of("3", tags | {FAILED_TAG: "drifts"})) == "version 3 was rolled back: drifts"

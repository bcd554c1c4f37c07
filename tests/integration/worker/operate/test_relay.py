"""Tests of sharing rollback notices between two workers through a real Redis, with an in-memory registry."""

import asyncio
from unittest.mock import Mock

import pytest

from heimdall.infra.redis.client import connect
from tests.support.rollouts import Site
from tests.support.waiting import until
from worker.operate.health import Readiness
from worker.operate.relay import RollbackRelay
from worker.rollout.plan import FAILED_TAG, PREVIOUS_TAG, WEIGHT_TAG, rollback_of
from worker.runtime.errors import Unavailable
from worker.store.fleet import FleetBoard


@pytest.fixture
async def site(redis_url):
    """Run two workers with version 2 as production, 1 as its predecessor and 3 as the canary."""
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
    """Let each worker publish and read rollback notices once."""
    for worker in site.workers:
        await worker.relay.exchange()


async def fail(site, role):
    """Fail a version on the first worker, exchange rollback notices, and return the second worker."""
    first, second = site.workers
    await first.swapper.fail(first.models.current.parts[role], "gives NaN")
    await exchange(site)
    return second


async def test_rollback_notice_stops_a_canary_when_the_registry_is_read_only(site):
    """One worker's rollback notice stops the canary on another worker, even with a read-only registry.

    The notice is renewed, so polling the registry does not bring the canary back.
    """
    site.mlflow.set_model_version_tag = Mock(side_effect=Unavailable("read-only"))
    follower = await fail(site, "canary")
    assert follower.serving == {"production": "2"}
    await site.redis.execute("FLUSHDB")
    await exchange(site)
    await follower.swapper.sync(again=False)
    assert follower.serving == {"production": "2"}
    assert [(rollback.version, rollback.reason) for rollback in follower.swapper.failures.rollbacks] == [
        ("3", "gives NaN")
    ]


async def test_stale_notice_does_not_stop_a_restarted_canary(site):
    """An operator can restart a canary before its old rollback notice has expired."""
    await fail(site, "canary")
    site.rollouts().canary("3", 50)
    for worker in site.workers:
        await worker.follow()
    await exchange(site)
    assert [(worker.serving["canary"], worker.swapper.failures.rollbacks) for worker in site.workers] == [("3", [])] * 2


async def test_worker_follows_the_registry_after_a_rollback_notice_expires(site):
    """After a rollback notice expires, a worker serves the versions that the registry specifies.

    A worker therefore serves a restarted canary even if it missed the operator's command.
    """
    follower = await fail(site, "canary")
    site.rollouts().canary("3", 50)
    await site.redis.execute("FLUSHDB")
    await exchange(site)
    await until(lambda: "canary" in follower.serving)


@pytest.mark.parametrize(("previous", "serving"), [("1", "1"), ("none", "2")])
async def test_no_jobs_are_taken_while_a_failed_production_version_is_replaced(site, previous, serving):
    """The second worker pauses during the rollback, and keeps its version if there is no predecessor."""
    site.mlflow.tags["2"][PREVIOUS_TAG] = previous
    follower = await fail(site, "production")
    assert "model" in follower.readiness.flow.reasons
    await until(lambda: "model" not in follower.readiness.flow.reasons)
    assert follower.serving["production"] == serving


async def test_failure_tag_from_an_older_release_has_no_timestamp(site):
    """A failure recorded by an older release is reported without a time.

    Older releases update the reason tag but not the time tag, so the stored time may belong to an earlier failure.
    """
    await fail(site, "canary")
    tags = site.mlflow.tags["3"]
    assert rollback_of("3", tags).at is not None
    assert str(rollback_of("3", tags | {FAILED_TAG: "drifts"})) == "version 3 was rolled back: drifts"

"""Fixtures that connect to the Redis database of a test."""

import asyncio

import pytest
from prometheus_client import CollectorRegistry, Counter
from redis.asyncio import Redis

from heimdall.infra.redis.client import connect
from tests.support.waiting import until
from worker.store.connection import StoreConnection


@pytest.fixture
async def connection(redis_url):
    """Connect to the test's own Redis database, and wait until the connection is marked as up."""
    failures = Counter("failures", "x", registry=CollectorRegistry())
    made = StoreConnection(connect(redis_url, 2.0), hold=5.0, failures=failures, on_change=lambda _: None)
    watching = asyncio.create_task(made.watch())
    await until(lambda: made.up)
    yield made
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
    await made.close()


@pytest.fixture
async def admin(redis_url):
    """Open a plain Redis client for inspecting the test's database."""
    async with Redis.from_url(redis_url) as client:
        yield client

"""Workers and operators with the logins and configuration of deploy/."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import aio_pika
import pytest
from aio_pika.abc import AbstractChannel
from click.testing import Result
from typer.testing import CliRunner

from tests.support.models import metadata, tone
from tests.support.secured import DEFINITIONS, Secured
from tests.support.station import Station, station
from worker.commands.top.cli import app
from worker.stack import ServiceProcess

JOBS = 40
LIMIT = {"HEIMDALL_DECLARE_TOPOLOGY": "false", "HEIMDALL_INSTANCE": "w"}


def administrator(secured: Secured) -> str:
    """URL of the administrator."""
    return secured.amqp("heimdall")


@contextmanager
def worker_may_write(secured: Secured, pattern: str) -> Iterator[None]:
    """Change the worker's permission to publish for a while."""
    permissions = json.loads(DEFINITIONS.read_text(encoding="utf-8"))["permissions"]
    own = next(permission for permission in permissions if permission["user"] == "worker")
    set_ = ("set_permissions", "-p", "/", "worker", own["configure"])
    secured.broker.ctl(*set_, pattern, own["read"])
    try:
        yield
    finally:
        secured.broker.ctl(*set_, own["write"], own["read"])


async def says(worker: ServiceProcess, event: str, times: int) -> None:
    """Wait until a worker has logged an event this many times."""
    async with asyncio.timeout(120):
        while worker.log_text().count(f'"{event}"') < times:
            await asyncio.sleep(0.1)


@pytest.fixture
def world(secured: Secured, registry_file: Path) -> Iterator[Station]:
    """The worker's login, without a worker."""
    with station(secured.amqp("worker"), secured.redis("worker"), f"sqlite:///{registry_file}") as it:
        it.settings |= LIMIT
        yield it


@pytest.fixture
async def channel(secured: Secured) -> AsyncIterator[AbstractChannel]:
    """The administrator's channel; queues are emptied before and after."""
    async with await aio_pika.connect(administrator(secured)) as connection:
        opened = await connection.channel(on_return_raises=True)
        yield opened
        for name in ("heimdall.inference", "heimdall.dead"):
            await (await opened.get_queue(name, ensure=False)).purge()


async def publish(channel: AbstractChannel, count: int, *, prefix: str) -> asyncio.Queue[aio_pika.abc.AbstractMessage]:
    """Publish good jobs, and return the queue for the replies."""
    replies: asyncio.Queue[aio_pika.abc.AbstractMessage] = asyncio.Queue()
    own = await channel.declare_queue(exclusive=True)
    await own.consume(replies.put, no_ack=True)
    exchange = await channel.get_exchange("heimdall.iq")
    for number in range(count):
        headers = {"sigmf": json.dumps(metadata())}
        message = aio_pika.Message(
            tone(number),
            headers=headers,
            message_id=f"{prefix}-{number}",
            reply_to=own.name,
            content_type="application/octet-stream",
        )
        await exchange.publish(message, "localize", mandatory=True)
    return replies


async def test_a_worker_that_may_not_publish_takes_no_jobs(
    secured: Secured, world: Station, channel: AbstractChannel
) -> None:
    """It checks its permission before it consumes: no delivery is counted, and all jobs are located afterwards."""
    with worker_may_write(secured, r"^heimdall\.(events|dead)$"):
        replies = await publish(channel, JOBS, prefix="denied")
        worker = world.unready_worker()
        worker.start()
        try:
            await says(worker, "broker.unavailable", times=3)
            text = worker.log_text()
        finally:
            worker.close()
        assert "access to exchange 'amq.default' in vhost '/' refused" in text
        assert "consumer.started" not in text
    world.worker()
    answers = [await asyncio.wait_for(replies.get(), 60) for _ in range(JOBS)]
    assert [json.loads(answer.body).get("code") for answer in answers] == [None] * JOBS


def top(secured: Secured, *arguments: str) -> Result:
    """Run `heimdall top` as the operator."""
    return CliRunner().invoke(app, ["--once", "--interval", "0.2", "--url", secured.amqp("operator"), *arguments])


def test_top_tells_what_may_not_be_seen_from_what_is_missing(secured: Secured, world: Station) -> None:
    """If AMQP refuses the operator, the numbers of the job queue come from the management API."""
    world.worker(HEIMDALL_CONTROL_USERS="operator")
    api = ("--management-url", secured.broker.management_url.replace("guest:guest", "operator:operator"))
    deadline = time.monotonic() + 60
    while True:  # The API's figures are some seconds old.
        done = top(secured, *api, "--json")
        assert done.exit_code == 0, done.output
        jobs = json.loads(done.stdout)["queues"][0]
        assert jobs["present"]
        if (jobs["name"], jobs["ready"], jobs["consumers"]) == ("heimdall.inference", 0, 1):
            break
        assert time.monotonic() < deadline, jobs
    assert "missing" in top(secured, *api, "--queue", "heimdall.nobody").output

"""Tests of workers and operators with the restricted users and configuration in deploy/."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import aio_pika
import pytest
from aio_pika.abc import AbstractChannel
from click.testing import Result
from typer.testing import CliRunner

from heimdall_apps.cli.commands.top.cli import app
from tests.integration.heimdall_apps.cli.commands.doctor.test_doctor import doctor
from tests.support.children import children_in_process  # noqa: F401
from tests.support.models import metadata, tone
from tests.support.secured import DEFINITIONS, Secured
from tests.support.station import Station, station
from tests.support.waiting import until, wait_until
from tests.support.worlds import copied_registry

pytestmark = pytest.mark.slow
JOBS = 40
LIMIT = {"HEIMDALL_DECLARE_TOPOLOGY": "false", "HEIMDALL_INSTANCE": "w"}


def administrator(secured: Secured) -> str:
    """Return the administrator's AMQP URL."""
    return secured.amqp("heimdall")


@contextmanager
def worker_may_write(secured: Secured, pattern: str) -> Iterator[None]:
    """Temporarily set the worker user's write permission to `pattern`."""
    permissions = json.loads(DEFINITIONS.read_text(encoding="utf-8"))["permissions"]
    own = next(permission for permission in permissions if permission["user"] == "worker")
    set_ = ("set_permissions", "-p", "/", "worker", own["configure"])
    secured.broker.ctl(*set_, pattern, own["read"])
    try:
        yield
    finally:
        secured.broker.ctl(*set_, own["write"], own["read"])


@pytest.fixture
def world(secured: Secured, registry_file: Path) -> Iterator[Station]:
    """Set up a stack that uses the worker's credentials, without starting a worker."""
    with station(secured.amqp("worker"), secured.redis("worker"), f"sqlite:///{registry_file}") as it:
        it.settings |= LIMIT
        yield it


@pytest.fixture
async def channel(secured: Secured) -> AsyncIterator[AbstractChannel]:
    """Open an administrator's channel, and purge the queues after the test."""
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


async def test_worker_without_permission_to_publish_takes_no_jobs(
    secured: Secured, world: Station, channel: AbstractChannel
) -> None:
    """A worker that has lost its write permission leaves jobs in the queue until the permission is restored."""
    with worker_may_write(secured, r"^heimdall\.(events|dead)$"):
        replies = await publish(channel, JOBS, prefix="denied")
        worker = world.unready_worker()
        worker.start()
        try:
            await until(lambda: worker.log_text().count('"broker.unavailable"') >= 3)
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


def test_top_command_distinguishes_a_forbidden_queue_from_a_missing_one(secured: Secured, world: Station) -> None:
    """If the operator lacks permission to inspect the job queue over AMQP, `top` uses the management API."""
    world.worker(HEIMDALL_CONTROL_USERS="operator")
    api = ("--management-url", secured.broker.management_url.replace("guest:guest", "operator:operator"))

    def job_queue() -> tuple[object, ...]:
        done = top(secured, *api, "--json")
        assert done.exit_code == 0, done.output
        jobs = json.loads(done.stdout)["queues"][0]
        return jobs["name"], jobs["present"], jobs["ready"], jobs["consumers"]

    wait_until(lambda: job_queue() == ("heimdall.inference", True, 0, 1))  # The API's figures are some seconds old.
    assert "missing" in top(secured, *api, "--queue", "heimdall.nobody").output


def test_doctor_passes_with_the_deployed_worker_credentials(
    secured: Secured, registry_file: Path, tmp_path: Path
) -> None:
    """The worker's restricted permissions suffice for every check except the duplicate-name check."""
    diagnosis = doctor(
        environment={
            "HEIMDALL_AMQP_URL": secured.amqp("worker"),
            "HEIMDALL_REDIS_URL": secured.redis("worker"),
            "HEIMDALL_MLFLOW_TRACKING_URI": copied_registry(registry_file, tmp_path),
            "HEIMDALL_STATE_DIR": str(tmp_path),
            "HEIMDALL_DECLARE_TOPOLOGY": "false",
            "HEIMDALL_INSTANCE": "w",
            "HEIMDALL_HTTP_PORT": "0",
            "HEIMDALL_REGISTRY_TIMEOUT_S": "120",
        }
    )
    assert diagnosis.code == 0, diagnosis.wrong()
    assert set(diagnosis.of("note")) == {"name: another worker of this name", "RabbitMQ: password", "Redis: password"}
    assert "--operator-url" in diagnosis.of("note")["name: another worker of this name"]["cure"]


def test_client_doctor_reflects_each_deployed_users_permissions(secured: Secured) -> None:
    """`doctor --client` reports what each deployed broker user is permitted to do.

    The `client` user can subscribe to events, but the `acquisition` user cannot. The `monitor` user cannot publish
    jobs.
    """
    where = ("--client", "--timeout", "1", "--url")
    diagnosis = doctor(*where, secured.amqp("acquisition"))
    assert list(diagnosis.of("note")) == ["RabbitMQ: password", "RabbitMQ: follow heimdall.events"]
    assert list(doctor(*where, secured.amqp("client")).of("note")) == ["RabbitMQ: password"]
    refused = doctor(*where, secured.amqp("monitor"))
    assert "acquisition" in refused.wrong()["RabbitMQ: publish to heimdall.iq"]["cure"]

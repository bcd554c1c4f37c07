"""Run the example that keeps every fix, with the user that docs/publishing.md makes and a real PostgreSQL."""

import asyncio
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import aio_pika
import psycopg
import pytest

from tests.acceptance.test_dead_letters import sender
from tests.support.checkout import ROOT
from tests.support.models import metadata, tone
from tests.support.own_servers import needs_own_servers
from tests.support.postgres import running_postgres
from tests.support.secured import secured_servers
from tests.support.station import station
from tests.support.waiting import until
from tests.support.worlds import copied_registry

pytestmark = [pytest.mark.slow, needs_own_servers]
PAGE = ROOT / "docs/publishing.md"
WINDOWS = {"heimdall:samples": [{"sample_start": start, "sample_count": 512} for start in (0, 512)]}


@contextmanager
def archiving(amqp_url: str, database_url: str) -> Iterator[None]:
    """Run the example, and kill it at the end of the block."""
    env = os.environ | {"HEIMDALL_AMQP_URL": amqp_url, "DATABASE_URL": database_url}
    with subprocess.Popen([sys.executable, ROOT / "examples/own_clients/archive.py"], env=env) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.timeout(900)
async def test_every_fix_is_kept_once_across_restarts(registry_file: Path, tmp_path: Path) -> None:
    """Fixes wait in the queue while the consumer is dead and the broker restarts. A duplicate adds no row."""
    with (
        secured_servers(tmp_path, {}) as servers,
        running_postgres() as url,
        psycopg.connect(url, autocommit=True) as database,
        station(servers.amqp("worker"), servers.redis("worker"), copied_registry(registry_file, tmp_path)) as world,
    ):
        (block,) = re.findall(r"<!-- own: archive user -->\n```sh\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
        for line in block.splitlines():
            servers.broker.ctl(*shlex.split(line.replace("$PASSWORD", "archive"))[1:])
        world.worker(HEIMDALL_DECLARE_TOPOLOGY="false")

        async def locate(job_id: str, **job: object) -> bytes:
            async with sender(servers.amqp("client")) as client:
                return (await client.locate(job_id=job_id, **job)).body

        def kept() -> list[tuple[str, int]]:
            return database.execute("SELECT job_id, sample FROM fixes ORDER BY located_at, sample").fetchall()

        async def restart_broker() -> None:
            await asyncio.to_thread(servers.broker.stop)
            await asyncio.to_thread(servers.broker.start)

        with archiving(servers.amqp("archive"), url):
            await until(lambda: database.execute("SELECT to_regclass('fixes')").fetchone()[0])
            first = await locate("first", headers={"heimdall-context": '{"task": "\\u0000"}'})
            await until(kept)
        await locate("unattended", sigmf=metadata(**WINDOWS))
        await locate("failed", body=tone()[:-3])
        async with await aio_pika.connect(servers.amqp("worker")) as connection:
            events = await (await connection.channel()).get_exchange("heimdall.events", ensure=False)
            await events.publish(aio_pika.Message(b'{"data": %s}' % first, delivery_mode=2), "localization.complete")
        await restart_broker()
        with archiving(servers.amqp("archive"), url):
            await until(lambda: len(kept()) == 3)
            await restart_broker()
            await locate("last")
            await until(lambda: ("last", 0) in kept())
        assert kept() == [("first", 0), ("unattended", 0), ("unattended", 1), ("last", 0)]
        tasks = database.execute("SELECT result -> 'context' ->> 'task' FROM fixes WHERE job_id = 'first'")
        assert tasks.fetchall() == [("\N{REPLACEMENT CHARACTER}",)]

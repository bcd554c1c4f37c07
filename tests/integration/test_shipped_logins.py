"""End-to-end test of jobs, a promotion and a replay with the restricted users defined in deploy/."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from heimdall_apps.cli.commands.ctl.cli import app as ctl
from heimdall_apps.cli.commands.dead.cli import app as dead
from tests.acceptance.test_dead_letters import sender
from tests.support.models import tone, write_model
from tests.support.secured import Secured
from tests.support.station import station
from tests.support.waiting import until
from tests.support.worlds import copied_registry

JOBS = 200
BAD = "bad"
LIMIT = {"HEIMDALL_DECLARE_TOPOLOGY": "false", "HEIMDALL_CONTROL_USERS": "operator"}


def run(app: typer.Typer, *arguments: str) -> dict[str, Any]:
    """Run a command with `--json`, and return its parsed output."""
    done = CliRunner().invoke(app, [*arguments, "--json"])
    assert done.exit_code == 0, done.output[-2000:]
    return dict(json.loads(done.stdout))


@pytest.mark.slow
@pytest.mark.timeout(1800)
async def test_deployed_users_can_publish_promote_and_replay(
    secured: Secured, registry_file: Path, tmp_path: Path
) -> None:
    """One of a client's jobs fails, an operator promotes a corrected model, and a replay then locates it."""
    tracking_uri = copied_registry(registry_file, tmp_path)
    with station(secured.amqp("worker"), secured.redis("worker"), tracking_uri) as world:
        world.worker(**LIMIT)
        async with sender(secured.amqp("client")) as client:
            jobs = [client.publish(tone(number), job_id=f"day-{number}") for number in range(JOBS - 1)]
            sent = await asyncio.gather(*jobs, client.publish(tone(1, amplitude=1e5), job_id=BAD))
            await client.until(lambda: all(client.replies[correlation] for correlation in sent))
        codes = [client.replies[correlation][0].code for correlation in sent]
        assert codes == [None] * (JOBS - 1) + ["inference_failed"]

        fix = world.registry.register(write_model(tmp_path / "fix.onnx", poison_above_db=1e6), alias=None)
        operator = ("--url", secured.amqp("operator"))
        promoted = await asyncio.to_thread(
            run, ctl, "promote", fix, *operator, "--tracking-uri", tracking_uri, "--timeout", "300"
        )
        assert promoted["agreed"]

        listed = await asyncio.to_thread(run, dead, "list", *operator)
        assert BAD in {letter["job_id"] for letter in listed["letters"]}
        logins = ("--url", secured.amqp("replay"), "--redis-url", secured.redis("operator"))
        replayed = await asyncio.to_thread(run, dead, "replay", BAD, *logins)
        assert replayed["counts"]["replayed"] == 1
        stored = await until(lambda: world.redis.get(f"heimdall:result:{BAD}"))
        assert json.loads(stored)["model_version"] == fix

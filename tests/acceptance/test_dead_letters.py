"""End-to-end test of listing, explaining and replaying hundreds of dead letters with five different causes."""

import asyncio
import json
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import aio_pika
import pytest
from typer.testing import CliRunner

from heimdall_apps.cli.commands.dead.cli import app
from tests.support.models import metadata, tone, write_model
from tests.support.station import PATIENCE_S, Publisher, Station, command
from tests.support.waiting import until

pytestmark = pytest.mark.slow

EACH = 60
CAUSES = ("inference_failed", "sample_rate_mismatch", "too_few_samples", "receiver_mismatch", "too_large")
SMALL_BODIES = "16384"


def bad_job(cause: str) -> dict[str, Any]:
    """Build a job that fails with error code `cause` until the model or the body size limit is changed."""
    if cause == "inference_failed":
        return {"body": tone(1, amplitude=1e5)}
    if cause == "sample_rate_mismatch":
        return {"sigmf": metadata(1, **{"core:sample_rate": 50e3})}
    if cause == "too_few_samples":
        return {"body": tone(1, n=300)}
    if cause == "too_large":
        return {"body": tone(1, n=4096)}
    far = metadata(1)
    far["global"]["heimdall:receivers"][0]["geolocation"]["coordinates"] = [-100.0, 40.0]
    return {"sigmf": far}


@asynccontextmanager
async def sender(amqp_url: str) -> AsyncIterator[Publisher]:
    """Yield a publisher that leaves dead letters in their queue."""
    connection = await aio_pika.connect(amqp_url)
    async with connection:
        jobs = Publisher(connection, await connection.channel(on_return_raises=True))
        replies = await jobs.channel.declare_queue(exclusive=True)
        jobs.reply_queue = replies.name
        await replies.consume(jobs._on_reply, no_ack=True)
        yield jobs


def dead(station: Station, *arguments: str, code: int = 0) -> dict[str, Any]:
    """Run `heimdall dead`, and parse its JSON."""
    done = CliRunner().invoke(app, options(station, *arguments))
    assert done.exit_code == code, done.output[-2000:]
    return json.loads(done.stdout)


def options(station: Station, *arguments: str) -> list[str]:
    """Append the test servers' URL options to the arguments of `heimdall dead`."""
    where = ["--url", station.amqp_url, "--json"]
    where += ["--redis-url", station.redis_url] if arguments[0] == "replay" else []
    where += ["--tracking-uri", station.tracking_uri] if arguments[0] == "explain" else []
    return [*arguments, *where]


@pytest.fixture
def mended(own_station: Station, tmp_path: Path) -> str:
    """Register, without promoting it, a model version that can handle all the failed jobs."""
    wide = {"sample_rate": None, "min_samples": 256, "area": [-179.0, -80.0, 179.0, 80.0]}
    model = write_model(tmp_path / "mended.onnx", poison_above_db=1e6, **wide)
    return own_station.registry.register(model, alias=None)


async def fail_them_all(jobs: Publisher) -> dict[str, str]:
    """Publish failing jobs and return a mapping from job id to expected error code.

    Valid jobs are mixed in so that the worker does not attribute the failures to the model.
    """
    await command(jobs, command="pause")
    causes = {f"{cause}-{number}": cause for number in range(EACH) for cause in CAUSES}
    sent = []
    for job_id, cause in causes.items():
        sent.append(jobs.publish(job_id=job_id, **bad_job(cause)))
        if cause in {"inference_failed", "too_large"}:
            sent.append(jobs.publish(job_id=f"good-{len(sent)}"))
    correlations = await asyncio.gather(*sent)
    await command(jobs, command="resume")
    await jobs.until(lambda: all(jobs.replies[c] for c in correlations))
    return causes


async def test_dead_letters_are_listed_explained_and_replayed_without_loss(own_station: Station, mended: str) -> None:
    """Dead letters can be listed and explained, and replaying them succeeds once their causes are fixed.

    No job is lost even if the replay command is killed halfway and started again.
    """
    world = own_station
    first = world.worker(HEIMDALL_MAX_BODY_BYTES=SMALL_BODIES, HEIMDALL_EVENTS_ENABLED="false")
    async with sender(world.amqp_url) as jobs:
        causes = await fail_them_all(jobs)
        await check_list(world, causes)
        await check_explanations(world)
        world.registry._client().set_registered_model_alias("heimdall", "production", mended)
        await asyncio.to_thread(first.close)
        world.worker(HEIMDALL_EVENTS_ENABLED="false")
        await asyncio.to_thread(kill_a_replay, world)
        done = await asyncio.to_thread(dead, world, "replay", "--all")
        assert done["counts"]["kept"] == 0
        await until_located(world, causes)
        async with asyncio.timeout(PATIENCE_S):  # The count of a quorum queue follows acknowledgements a moment later.
            while await jobs.queue_counts("heimdall.dead") or await jobs.queue_counts("heimdall.dead.too_large"):
                await asyncio.sleep(0.05)
        again = await asyncio.to_thread(dead, world, "replay", "--all", code=1)
        assert sum(again["counts"].values()) == 0


async def check_list(world: Station, causes: dict[str, str]) -> None:
    """Check that every dead letter is listed, and that listing does not change their order."""
    listed = await asyncio.to_thread(dead, world, "list")
    assert {letter["job_id"]: letter["code"] for letter in listed["letters"]} == causes
    assert listed["counts"] == dict.fromkeys(CAUSES, EACH)
    some = await asyncio.to_thread(dead, world, "list", "--code", "too_large")
    assert Counter(letter["code"] for letter in some["letters"]) == {"too_large": EACH}
    again = await asyncio.to_thread(dead, world, "list")
    assert [letter["job_id"] for letter in again["letters"]] == [letter["job_id"] for letter in listed["letters"]]


async def check_explanations(world: Station) -> None:
    """Check that `heimdall dead explain` reproduces a model failure, but not one caused by a worker setting."""
    steps = {}
    for cause in ("inference_failed", "too_large"):
        reported = await asyncio.to_thread(dead, world, "explain", f"{cause}-7")
        steps[cause] = (reported["steps"][-1]["step"], reported["code_now"], reported["reproduced"])
    assert steps == {
        "inference_failed": ("inference", "inference_failed", True),
        "too_large": ("fix", None, False),
    }


def kill_a_replay(world: Station) -> None:
    """Start a replay and kill it midway, when some jobs have a result and others are still dead letters."""
    command = [sys.executable, "-m", "heimdall_apps.cli", "dead", *options(world, "replay", "--all")]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as replay:
        while replay.poll() is None and not located(world, CAUSES[0]):
            pass
        with suppress(ProcessLookupError):
            replay.send_signal(signal.SIGKILL)


def located(world: Station, cause: str) -> bool:
    """Return whether the first job that failed with `cause` now has a result."""
    return b'"position"' in (world.redis.get(f"heimdall:result:{cause}-0") or b"")


async def until_located(world: Station, causes: dict[str, str]) -> None:
    """Wait until Redis holds a result for every job."""
    keys = [f"heimdall:result:{job_id}" for job_id in causes]
    await until(lambda: all(b'"position"' in (stored or b"") for stored in world.redis.mget(keys)), timeout=PATIENCE_S)

"""Tests of locating all transmitters in a band through a real broker and worker."""

import asyncio
import json

import pytest
from typer.testing import CliRunner

from heimdall import follow, locate_all
from heimdall.inference.builtin import BUILTIN
from heimdall_apps.cli.main import app
from tests.support.bands import busy, write
from tests.support.station import command
from tests.support.waiting import until


async def heimdall(*arguments):
    """Run a CLI command in a thread with `--all --json`, and return the parsed output lines."""
    ran = await asyncio.to_thread(CliRunner().invoke, app, [*map(str, arguments), "--all", "--json"])
    assert ran.exit_code == 0, ran.stderr
    return list(map(json.loads, ran.stdout.splitlines()))


@pytest.mark.slow
async def test_workers_find_the_same_transmitters_as_a_local_run(shared_station, jobs, tmp_path):
    """`locate --all` through a worker matches the local result, on both the first and second run."""
    shared_station.registry.register(BUILTIN, alias="production")
    await command(jobs, command="reload")
    line = ["locate", "--amqp-url", shared_station.amqp_url, "--timeout=120", write(tmp_path, busy().capture)]
    local = [fix.model_dump(mode="json") for fix in locate_all(busy().capture)]
    for queued in (await heimdall(*line), await heimdall(*line)):
        for key in ("position", "covariance_m2", "warnings"):
            assert [fix[key] for fix in queued] == [fix[key] for fix in local]
        assert all(fix["geojson"]["features"] for fix in queued)


@pytest.mark.slow
@pytest.mark.covered
async def test_subscriber_receives_each_published_emission_once(shared_station, jobs, tmp_path):
    """A subscriber receives each published emission exactly once.

    Repeating the command with the same journal file publishes nothing. Emissions carry no session id, so that they are
    not joined into one track.
    """
    shared_station.registry.register(BUILTIN, alias="production")
    await command(jobs, command="reload")
    line = ["publish", "--amqp-url", shared_station.amqp_url, "--min-snr=12", "--journal", tmp_path / "journal"]
    line.append(write(tmp_path, busy().capture))
    ready, fixes = asyncio.Event(), []

    async def listen():
        async for event in follow(shared_station.amqp_url, on_ready=ready.set):
            fixes.append(event.data)  # noqa: PERF401 - the stream never ends

    listening = asyncio.create_task(listen())
    try:
        await ready.wait()
        published = await heimdall(*line)
        await until(lambda: len(fixes) >= len(published), "the events", timeout=60)
    finally:
        listening.cancel()
    assert len(published) == 7
    assert sorted(fix.job_id for fix in fixes) == sorted(job["job_id"] for job in published)
    assert {(fix.session_id, round(fix.center_frequency_hz, -4)) for fix in fixes} >= {(None, 145.43e6)}
    assert await heimdall(*line) == []

"""Every transmitter of a band, through a real broker and worker."""

import asyncio
import json

import pytest
from typer.testing import CliRunner

from heimdall import follow, locate_all
from heimdall.cli import app
from heimdall.solver import BUILTIN
from tests.support.bands import busy, write
from tests.support.station import command
from tests.support.waiting import until


async def heimdall(*arguments):
    """Run a command beside the event loop, and return its lines of JSON."""
    ran = await asyncio.to_thread(CliRunner().invoke, app, [*map(str, arguments), "--all", "--json"])
    assert ran.exit_code == 0, ran.stderr
    return list(map(json.loads, ran.stdout.splitlines()))


@pytest.mark.slow
async def test_workers_give_the_same_transmitters(shared_station, jobs, tmp_path):
    """Also when the search is repeated."""
    shared_station.registry.register(BUILTIN)
    await command(jobs, command="reload")
    line = ["locate", "--amqp-url", shared_station.amqp_url, "--timeout=120", write(tmp_path, busy().capture)]
    local = [one.model_dump(mode="json") for one in locate_all(busy().capture)]
    for queued in (await heimdall(*line), await heimdall(*line)):
        for key in ("position", "covariance_m2", "warnings"):
            assert [one[key] for one in queued] == [one[key] for one in local]
        assert all(one["geojson"]["features"] for one in queued)


async def test_published_emissions_reach_a_follower_once(shared_station, jobs, tmp_path):
    """They have no session, so that no track joins them; with a journal, a second run sends nothing."""
    shared_station.registry.register(BUILTIN)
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
    assert sorted(one.job_id for one in fixes) == sorted(one["job_id"] for one in published)
    assert {(one.session_id, round(one.center_frequency_hz, -4)) for one in fixes} >= {(None, 145.43e6)}
    assert await heimdall(*line) == []

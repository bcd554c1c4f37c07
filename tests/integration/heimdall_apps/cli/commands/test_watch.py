"""Tests that the `--watch` commands process each new file exactly once, even across restarts."""

import asyncio
import json
import os
import signal
import subprocess
import sys

import pytest
from geographiclib.geodesic import Geodesic

from tests.integration.heimdall_apps.cli.commands.publish.test_publish import environment
from tests.support.fake_worker import fake_worker
from tests.support.hard_scenes import write_scene
from tests.support.waiting import until
from tests.unit.heimdall.inputs.files.readers.test_digital_rf import write
from tests.unit.heimdall.inputs.files.test_scenes import NAMES, STATIONS, sigmf

pytestmark = pytest.mark.slow


def started(amqp_url, *arguments):
    """Start a CLI command as a subprocess with its standard output piped."""
    line, variables = (
        [sys.executable, "-m", "heimdall_apps.cli", *map(str, arguments)],
        os.environ | environment(amqp_url),
    )
    return subprocess.Popen(line, env=variables, stdout=subprocess.PIPE, text=True)


async def publish_until(amqp_url, arguments, *steps):
    """Run `publish --watch` through a series of steps, and return the confirmed jobs.

    Each step pairs a function that writes files with the total number of jobs to wait for afterwards.
    """
    async with fake_worker(amqp_url) as worker:
        with started(amqp_url, "publish", "--watch", "--json", "--ask", 0, *arguments) as process:
            try:
                confirmed = []
                for make, total in steps:
                    make()
                    while len(confirmed) < total:
                        confirmed.append(json.loads(await asyncio.to_thread(process.stdout.readline)))
                await until(lambda: len(worker.jobs) >= len(confirmed))
            finally:
                process.send_signal(signal.SIGINT)
            rest = await asyncio.to_thread(process.stdout.read)
        assert (process.returncode, rest) == (0, "")
    return confirmed


async def test_each_group_of_simultaneous_recordings_is_published_once(amqp_url, tmp_path):
    """Each group of simultaneous recordings is published once, even if the command is restarted.

    A file that arrives after its group was published is skipped, while a new group is published.
    """

    def record(names, second):
        return lambda: [sigmf(tmp_path, f"{name}_{second}", second * 10**9 + 123) for name in names]

    receivers = [f"--rx={station.id}={station.geolocation.latitude},7" for station in STATIONS]
    arguments = [tmp_path, "--together", "--wait", 3, "--journal", tmp_path / "journal", *receivers]
    (first,) = await publish_until(amqp_url, arguments, (record(NAMES[:3], 0), 1))
    record(NAMES[3:], 0)()
    (second,) = await publish_until(amqp_url, arguments, (record(NAMES, 5), 1))
    assert (first["source"], second["source"]) == ("Genova_0", "Aosta_5")


async def test_a_channel_of_digital_rf_is_published_as_it_grows(amqp_url, tmp_path):
    """Windows span the boundaries between Digital RF files, and none is skipped or repeated."""
    steps = [(lambda second=second: write(tmp_path, second), total) for second, total in [(0, 2), (1, 5), (2, 2)]]
    arguments = [tmp_path, "--window-ms", 400, "--journal", tmp_path / "journal"]
    jobs = [*await publish_until(amqp_url, arguments, *steps[:2]), *await publish_until(amqp_url, arguments, steps[2])]
    assert sorted(round(job["start_s"] / 0.4) for job in jobs) == list(range(7))


def test_local_watch_locates_only_new_recordings_after_a_restart(tmp_path):
    """`locate --local --watch` uses the folder's receivers.csv and skips the groups in its journal."""
    command = ["locate", "--local", "--json", "--time-sigma", "100ns"]
    for scene in ("tables", "no_gps"):
        (truth,) = write_scene(scene, tmp_path)
        if scene == "no_gps":
            with (tmp_path / "receivers.csv").open("a") as table:
                table.write("Torino,45.044,7.672,0\nGenova,44.395,8.956,0\nMilano,45.478,9.123,0\n")
        watching = [*command, "--watch", tmp_path, "--wait", "1", "--journal", tmp_path / "journal"]
        with started("", *watching) as process:
            try:
                position = json.loads(process.stdout.readline())["position"]
            finally:
                process.send_signal(signal.SIGINT)
            assert (process.stdout.read(), process.wait()) == ("", 0)
        assert Geodesic.WGS84.Inverse(position["latitude"], position["longitude"], *truth)["s12"] < 1000

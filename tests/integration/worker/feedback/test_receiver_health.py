"""A real Prometheus and `heimdall top` name the receivers that have gone bad."""

import asyncio
import json
import time
from urllib.parse import urlsplit

import pytest
from typer.testing import CliRunner

from deploy.local.prometheus import prometheus
from heimdall.inference.builtin import BUILTIN
from heimdall_apps.cli.main import app
from tests.integration.test_dashboard import RECEIVER_PANELS, RULES, ask, next_scrape, read_panel
from tests.support.receiver_faults import jobs, with_fault
from tests.support.station import publisher
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
FAULTS = {"Venaria": "weak", "Superga": "dead", "Mirafiori": "late", "Settimo": "absent"}
ALERTS = {
    ("HeimdallReceiverFaulty", "Venaria", "level"),
    ("HeimdallReceiverFaulty", "Superga", "dead"),
    ("HeimdallReceiverFaulty", "Mirafiori", "timing"),
    ("HeimdallReceiverFaulty", "Mirafiori", "excluded"),
    ("HeimdallReceiverVanished", "Settimo", None),
}


def broken(job):
    """Give four receivers a fault each."""
    for name, fault in FAULTS.items():
        job = with_fault(job, fault, name)
    return job


async def test_alerts_name_faulty_receivers_and_stay_quiet_while_transmitters_move(own_station):
    """The transmitters keep to the west, then to the east. Alerts count from the moment when they are pending."""
    own_station.registry.register(BUILTIN, alias="production")
    worker = own_station.worker()
    target = f"127.0.0.1:{urlsplit(worker.http_url).port}"
    config = {
        "global": {"scrape_interval": "500ms", "scrape_timeout": "500ms", "evaluation_interval": "500ms"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "heimdall-worker", "static_configs": [{"targets": [target]}]}],
    }

    def top(*options):
        return CliRunner().invoke(app, ["top", "--once", "--amqp-url", own_station.amqp_url, *options]).stdout

    async def sampled():
        receivers = json.loads(await asyncio.to_thread(top, "--json"))["receivers"]
        return max((entry["jobs"] for entry in receivers), default=0)

    async def send(made, samples):
        """Send the jobs again and again, until the worker has taken this many more samples of some receiver."""
        goal = await sampled() + samples
        while await sampled() < goal:
            for metadata, body in made:
                await sender.locate(body, sigmf=metadata)

    def alerts():
        """Return the receivers' alerts that have been pending or firing at any time, once the rules have run again."""
        for _ in range(3):
            next_scrape(server)
        found = ask(server, "query", query='max_over_time(ALERTS{alertname=~"HeimdallReceiver.*"}[1h])')["result"]
        return {tuple(map(series["metric"].get, ("alertname", "receiver", "kind"))) for series in found}

    with prometheus(config) as server:
        async with publisher(own_station.amqp_url) as sender:
            await send(jobs(150, 1, where=lambda east, _: east < 0), 120)
            await send(jobs(100, 2, where=lambda east, _: east > 0), 70)
            assert await asyncio.to_thread(alerts) == set()
            await send(list(map(broken, jobs(130, 3))), 100)
        assert await asyncio.to_thread(alerts) == ALERTS
        shown = {title: read_panel(server, title, 0, time.time()) for title in RECEIVER_PANELS}
    assert shown["Receiver faults"].keys() >= {"Venaria: level", "Superga: dead", "Settimo: absent"}
    assert shown["Takes part"]["Settimo"] == shown["Detects the signal"]["Superga"] == 0
    assert shown["Is excluded"]["Mirafiori"] > 0.9
    assert shown["Relative level"]["Venaria"] == pytest.approx(-10, abs=3)
    assert shown["Timing residual"]["Mirafiori"] == pytest.approx(2e-6, rel=0.2)
    await asyncio.to_thread(wait_until, lambda: "Venaria: its relative level has changed by -" in top())

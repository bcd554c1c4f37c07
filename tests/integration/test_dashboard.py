"""Dashboard and alert rules in a real Prometheus that scrapes a real worker and RabbitMQ."""

import asyncio
import json
import math
import re
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psutil
import pytest
import yaml

from deploy.local.prometheus import prometheus
from heimdall.numerics.geo.wgs84 import destination
from heimdall_apps.stack import rabbit_node
from heimdall_apps.stack.broker import BrokerServer, rabbitmq
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.store import RedisServer
from tests.support.checkout import ROOT
from tests.support.metrics import page, value
from tests.support.models import LATITUDE, expected_position, tone, write_model
from tests.support.stack import fresh_database
from tests.support.station import Station, command, publisher, station
from tests.support.waiting import until, wait_until
from tests.support.worlds import copied_registry

pytestmark = pytest.mark.slow

DASHBOARD = json.loads((ROOT / "deploy/grafana/dashboards/worker.json").read_text())
DEPLOYED = yaml.safe_load((ROOT / "deploy/prometheus/prometheus.yml").read_text())
RULES = ROOT / "deploy/prometheus/alerts.yml"
ANNOTATIONS = [pytest.param(it["expr"], id=it["name"]) for it in DASHBOARD["annotations"]["list"]]
PANELS = {panel["title"]: panel["targets"] for panel in DASHBOARD["panels"] if "targets" in panel}
VARIABLES = {variable["name"]: variable for variable in DASHBOARD["templating"]["list"]}
NEAR, FAR, BAD, REPEATED = 21, 80, 10, 5
"""Job counts of the test load: fixes with 1,000 m error, fixes with 4,130 m error, malformed jobs, duplicates."""
LOCATED = NEAR + FAR
"""Number of jobs that get a fix. With 101 jobs, each percentile falls exactly on one job."""
JOBS = LOCATED + BAD + REPEATED
AGE_S = 4500


@pytest.fixture(scope="module")
def measured_broker(monkeypatch_module: pytest.MonkeyPatch) -> Iterator[tuple[BrokerServer, int]]:
    """Run a broker with the Prometheus plugin, and yield it with its metrics port."""
    monkeypatch_module.setattr(rabbit_node, "PLUGINS", "rabbitmq_management,rabbitmq_prometheus")
    with PortLease.take() as lease:
        metrics = {"prometheus.tcp.ip": "127.0.0.1", "prometheus.tcp.port": str(lease.port)}
        with rabbitmq(management=True, config=metrics) as broker:
            yield broker, lease.port


@pytest.fixture(scope="module")
def monkeypatch_module() -> Iterator[pytest.MonkeyPatch]:
    """A monkeypatch for the whole module."""
    with pytest.MonkeyPatch.context() as patch:
        yield patch


@pytest.fixture(scope="module")
def world(
    measured_broker: tuple[BrokerServer, int],
    redis_server: RedisServer,
    registry_file: Path,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Station]:
    """Run a worker with a shadow model on the broker that exports metrics."""
    uri = copied_registry(registry_file, tmp_path_factory.mktemp("dashboard"))
    with fresh_database(redis_server) as redis_url, station(measured_broker[0].url, redis_url, uri) as it:
        shadow = write_model(tmp_path_factory.mktemp("shadow") / "model.onnx", latitude=LATITUDE + 0.01)
        it.registry.register(shadow, alias="shadow")
        it.worker(HEIMDALL_TRUTH_USERS="guest")
        yield it


@pytest.fixture(scope="module")
def server(world: Station, measured_broker: tuple[BrokerServer, int]) -> Iterator[str]:
    """Run Prometheus with the deployed scrape jobs, using local addresses and a short interval."""
    places = {
        "heimdall-worker": f"127.0.0.1:{urlsplit(world.workers[0].http_url).port}",
        "rabbitmq": f"127.0.0.1:{measured_broker[1]}",
        "rabbitmq-alarms": f"127.0.0.1:{measured_broker[1]}",
    }
    jobs = [
        {key: value for key, value in job.items() if not key.endswith("_configs")}
        | {"static_configs": [{"targets": [places[job["job_name"]]]}]}
        for job in DEPLOYED["scrape_configs"]
    ]
    config = {
        "global": {"scrape_interval": "500ms", "scrape_timeout": "500ms", "evaluation_interval": "500ms"},
        "rule_files": [str(RULES)],
        "scrape_configs": jobs,
    }
    with prometheus(config) as url:
        yield url


async def work(world: Station) -> None:
    """Publish the test load, one job at a time."""
    async with publisher(world.amqp_url) as jobs:
        for number in [*range(LOCATED), *range(REPEATED)]:
            latitude, longitude = destination(*expected_position(tone(number), 1), 0.0, 1000 if number < NEAR else 4130)
            truth = {"truth": json.dumps({"type": "Point", "coordinates": [longitude, latitude]})}
            properties = {"user_id": "guest", "timestamp": int(time.time()) - AGE_S}
            await jobs.locate(tone(number), job_id=f"good-{number}", headers=truth, properties=properties)
        for number in range(BAD):
            await jobs.locate(tone(number)[:-3])
    await until(lambda: value(world.workers[0], "heimdall_truth_jobs_total") == LOCATED)
    await until(lambda: value(world.workers[0], "heimdall_jobs_total") == JOBS)
    await until(lambda: value(world.workers[0], "heimdall_in_flight") == 0)  # Failed jobs keep their slots for a while.


def ask(server: str, path: str, **query: str) -> Any:
    """Query the HTTP API, and return the data."""
    with urllib.request.urlopen(f"{server}/api/v1/{path}?{urllib.parse.urlencode(query)}", timeout=10) as answer:
        return json.load(answer)["data"]


def next_scrape(server: str) -> float:
    """Wait until the worker has been scraped again, and return the time of that scrape."""
    query = f"timestamp(heimdall_consuming) > {time.time()}"
    return float(wait_until(lambda: ask(server, "query", query=query)["result"])[0]["value"][1])


def evaluate(server: str, expression: str, start: float, end: float) -> list[Any]:
    """Run a dashboard query with all its range selectors set to the period from `start` to `end`."""
    window = f"[{round(1000 * (end - start)) + 2}ms]"
    query = re.sub(r"\[(\$__rate_interval|\d+m)\]", window, expression).replace("$instance", ".*")
    return ask(server, "query", query=query, time=str(end + 0.001))["result"]


def read_panel(server: str, title: str, start: float, end: float) -> dict[str, float]:
    """Return a panel's values keyed by legend, with the instance address replaced by `worker`."""
    values = {}
    for target in PANELS[title]:
        legend = (target.get("legendFormat") or "").replace("{{", "{").replace("}}", "}")
        for series in evaluate(server, target["expr"], start, end):
            values[legend.format(**series["metric"] | {"instance": "worker"})] = float(series["value"][1])
    return values


@pytest.fixture(scope="module")
def span(world: Station, server: str) -> tuple[float, float]:
    """Run the test load, and return the times of the scrapes before and after it."""
    start = next_scrape(server)
    asyncio.run(work(world))
    return start, next_scrape(server)


def counted_values(seconds: float) -> dict[str, dict[str, float]]:
    """Return the expected values of the counter panels, for a test load that lasted `seconds`."""
    located, bad, repeated, jobs = (count / seconds for count in (LOCATED, BAD, REPEATED, JOBS))
    return {
        "Jobs per second": {"": jobs},
        "Errors": {"": BAD / JOBS},
        "Workers that take jobs": {"": 1},
        "Jobs by outcome": {"result": located + repeated, "error": bad},
        "Errors by code": {"malformed_iq": bad},
        "Dead letters by code": {"malformed_iq": BAD},
        "Repeats, redeliveries, releases": {
            "repeats": repeated,
            "redeliveries": 0,
            "released": 0,
            "undeliverable replies": 0,
        },
        "Jobs per second by worker": {"worker": jobs},
        "In flight": {"worker": 0},
        "Takes jobs, Redis takes writes": {"worker consumes": 1, "worker Redis": 1},
        "Batch size": {"p50": 1, "p95": 1, "p99": 1},
        "Samples per run": {"p50": 1, "p95": 1, "p99": 1, "runs/s": located},
        "Cache look-ups": {"front miss": located, "front hit": repeated},
        "Sessions, failed calls": {"worker sessions": 0, "worker Redis": 0, "worker splits": 0},
        "Versions that serve": {"": 1},
        "Samples by version": {"1": located},
        "Failures by version": {"1": 0, "canary reruns": 0},
        "Swaps and rollbacks": {"swap failed": 0, "rollback canary": 0},
        "Fixes that contradict production's": {"version 2": 0},
        "Truth within the 95 % ellipse": {"version 1": NEAR / LOCATED, "version 1, no fix": 0},
        "Given up": {"": 0},
        "Jobs scored and kept": {"truth: scored": located, "keep: kept": 0, "truth ignored: no_user_id": 0},
    }


ESTIMATED = {
    "Queue age": {"p50": AGE_S, "p95": AGE_S, "p99": AGE_S},
    "Shadow": {"p50": 1111, "p95": 1111},
    "Distance from production": {"version 2, median": 1111},
    "Ellipse area, median": {"version 1": math.pi * 1111 * 789},  # 0.01 degrees north and east.
    "Error against the truth": {"version 1, median": 4130, "version 1, p90": 4130},
}
"""Expected values of the percentile panels, which Prometheus estimates from histogram buckets."""


def measured_values(world: Station) -> dict[str, dict[str, float]]:
    """Return the expected values of the machine-dependent panels, measured without Prometheus."""
    worker = world.workers[0]
    exact, process = page(worker, "/model/performance")[0], psutil.Process(worker.pid)
    latency_s = {name: exact[f"latency_{name}_ms"] / 1000 for name in ("p50", "p95", "p99")}
    return {
        "Latency, p95": {"": latency_s["p95"]},
        "Job latency": latency_s,
        "Stages, p95": {"total": latency_s["p95"]},
        "Latency by version, p95": {"1": latency_s["p95"]},
        "Latency by priority, p95": {"normal": latency_s["p95"]},
        "Memory": {"worker": process.memory_info().rss},
        "Open files": {"worker": process.num_fds()},
    }


QUEUED = {
    "Jobs waiting": {"": 3},
    "Dead letters": {"": 0},
    "Queue lengths": {"heimdall.inference": 3},
    "Result lifetime": {"in force": 3600, "configured": 3600},
    "Queue bytes": {"heimdall.inference": 3 * len(tone())},
}
"""Expected panel values while three jobs are queued."""
ONLY_POSITIVE = ("Event-loop lag", "Processor", "Redis memory")
"""Panels whose values are unpredictable, and are only checked to be positive."""
WAITS = "Store or workers, mean wait"
RECEIVER_PANELS = (
    "Receiver faults",
    "Relative level",
    "Timing residual",
    "Takes part",
    "Detects the signal",
    "Is excluded",
)
"""Panels that need a network of receivers. test_receiver_health.py checks their values."""


def test_each_panel_shows_the_expected_values_for_a_known_load(
    server: str, world: Station, span: tuple[float, float]
) -> None:
    """Each dashboard panel shows the expected values for a known set of jobs.

    Counts must be exact. Percentiles may be off by the width of one histogram bucket.
    """
    by_tolerance = {0.001: counted_values(span[1] - span[0]), 0.14: ESTIMATED, 0.34: measured_values(world)}
    for tolerance, panels in by_tolerance.items():
        for title, expected in panels.items():
            shown = read_panel(server, title, *span)
            assert {legend: shown[legend] for legend in expected} == pytest.approx(expected, rel=tolerance), title
    for title in ONLY_POSITIVE:
        assert min(read_panel(server, title, *span).values()) > 0, title
    assert read_panel(server, WAITS, *span)["queue"] > 0  # No job has a claim, so `fetch` has no mean.
    assert PANELS.keys() == {WAITS, *QUEUED, *ONLY_POSITIVE, *RECEIVER_PANELS}.union(*by_tolerance.values())


@pytest.mark.parametrize("expression", ANNOTATIONS)
def test_annotations_query_metrics_that_exist(expression: str, server: str, span: tuple[float, float]) -> None:
    """The dashboard's annotations query only metrics that exist.

    The test removes the threshold from each query, and checks that Prometheus then returns a time series.
    """
    assert evaluate(server, expression.removesuffix(" > 0"), *span)


@pytest.mark.usefixtures("span")
def test_alert_rules_query_only_existing_metrics(server: str) -> None:
    """The rules load and run without an error, and all their metrics exist."""
    rules = ask(server, "rules")["groups"][0]["rules"]
    assert rules
    known = set(ask(server, "metadata")) | {"up"}
    known |= {f"{name}_{suffix}" for name in known for suffix in ("bucket", "count", "total")}
    for rule in rules:
        assert rule["health"] == "ok", rule.get("lastError")
        assert set(re.findall(r"\b(?:(?:heimdall|rabbitmq|redis)_[a-z_]+|up)\b", rule["query"])) <= known


@pytest.mark.usefixtures("span")
def test_dead_letters_fire_their_alert(server: str) -> None:
    """Dead letters from a real worker trigger the dead-letter alert and no other alert."""
    firing = wait_until(lambda: [a for a in ask(server, "alerts")["alerts"] if a["state"] == "firing"], timeout=120)
    assert {(alert["labels"]["alertname"], alert["labels"].get("code")) for alert in firing} == {
        ("HeimdallDeadLetters", "malformed_iq")
    }


@pytest.mark.usefixtures("span")
async def test_queue_panels_show_waiting_jobs(server: str, world: Station) -> None:
    """The queue panels show three waiting jobs. The byte count is approximate, as it may include headers."""

    def shows(title: str) -> bool:
        shown, expected = read_panel(server, title, 0, time.time()), QUEUED[title]
        return {legend: shown.get(legend, math.nan) for legend in expected} == pytest.approx(expected, rel=0.15)

    async with publisher(world.amqp_url) as jobs:
        await command(jobs, command="drain")
        for _ in range(3):
            await jobs.publish(tone())
        await until(lambda: all(map(shows, QUEUED)))
        await command(jobs, command="resume")


@pytest.mark.usefixtures("span")
def test_dashboard_instance_variable_lists_the_workers(server: str, world: Station) -> None:
    """The dashboard's `label_values(metric, label)` query names a metric and a label that exist."""
    requested = VARIABLES["instance"]["query"]["query"]
    metric, label = re.fullmatch(r"label_values\((\w+), (\w+)\)", requested).groups()
    values = ask(server, f"label/{label}/values", **{"match[]": metric})
    assert values == [f"127.0.0.1:{urlsplit(world.workers[0].http_url).port}"]


def test_grafana_provisioning_matches_the_compose_file_and_dashboard() -> None:
    """Provisioned folder and data source match the compose file and the panels."""
    folder = ROOT / "deploy/grafana/provisioning"
    provider = yaml.safe_load((folder / "dashboards/heimdall.yml").read_text())["providers"][0]
    source = yaml.safe_load((folder / "datasources/prometheus.yml").read_text())["datasources"][0]
    grafana = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]["grafana"]
    mounts = dict(volume.split(":")[:2] for volume in grafana["volumes"])
    assert mounts["./deploy/grafana/dashboards"] == provider["options"]["path"]
    assert mounts["./deploy/grafana/provisioning"] == "/etc/grafana/provisioning"
    sources = {t["datasource"]["uid"] for panel in DASHBOARD["panels"] for t in panel.get("targets", ())}
    assert sources == {"${datasource}"}
    assert VARIABLES["datasource"]["current"]["value"] == source["uid"]


def test_panels_do_not_overlap() -> None:
    """Each grid cell belongs to at most one panel."""
    taken: dict[tuple[int, int], str] = {}
    for panel in DASHBOARD["panels"]:
        place = panel["gridPos"]
        for x in range(place["x"], place["x"] + place["w"]):
            for y in range(place["y"], place["y"] + place["h"]):
                assert taken.setdefault((x, y), panel["title"]) == panel["title"]
                assert x < 24
    assert len({panel["id"] for panel in DASHBOARD["panels"]}) == len(DASHBOARD["panels"])

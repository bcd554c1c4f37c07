import asyncio
from contextlib import asynccontextmanager
from secrets import token_hex

import aiohttp
import numpy as np
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs

from worker.operate.http import HttpServer
from worker.operate.pages import FIGURES, INFO, SNAPSHOT
from worker.operate.processes import front
from worker.operate.processes.front import Front
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance
from worker.telemetry.sums import snapshot


class Process:
    """A fake worker process with its own health probes, metrics and private endpoints."""

    def __init__(self, version="1"):
        self.problems = {"live": [], "ready": [], "startup": []}
        self.metrics = Metrics()
        self.performance = Performance()
        self.serving = [{"version": version, "alias": "production"}] if version else []
        self.pages = {
            "/model/info": lambda: {"model": self.serving[0] if self.serving else None},
            "/model/versions": lambda: self.serving,
            SNAPSHOT: lambda: snapshot(self.metrics.registry),
            FIGURES: self.performance.document,
        }

    def live(self):
        """Return the liveness problems."""
        return self.problems["live"]

    def ready(self):
        """Return the readiness problems."""
        return self.problems["ready"]

    def startup(self):
        """Return the startup problems."""
        return self.problems["startup"]


@asynccontextmanager
async def answered(**processes):
    """Serve the fake processes and yield a `Front` that aggregates them. None stands for a dead process."""
    token = token_hex(4)
    addresses = {name: f"\0heimdall-test-{token}-{name}" for name in processes}
    servers = []
    for name, process in processes.items():
        if process is not None:
            servers.append(HttpServer(process.metrics, process, process.pages))
            await servers[-1].start_privately(addresses[name])
    yield Front(addresses)
    for server in servers:
        await server.close()


async def test_liveness_needs_all_processes_and_readiness_needs_one():
    """The worker is live if all its running processes are live, and ready if at least one is ready.

    A dead process that is being restarted fails neither liveness nor readiness.
    """
    first, second = Process(), Process()
    async with answered(one=first, two=second, dead=None) as aggregator:
        assert (await aggregator.live(), await aggregator.ready()) == ([], [])
        assert await aggregator.startup() == ["dead: starting"]
        second.problems = {"live": ["stuck"], "ready": ["draining"], "startup": []}
        assert (await aggregator.live(), await aggregator.ready()) == (["two: stuck"], [])
        first.problems["ready"] = ["no valid model"]
        assert await aggregator.ready() == ["one: no valid model", "two: draining"]


async def test_unresponsive_process_fails_liveness(monkeypatch):
    """The liveness probe fails if one worker process does not respond.

    A process with a blocked event loop can be detected only by its missing reply.
    """
    monkeypatch.setattr(front, "ANSWER_S", 0.2)
    stuck = Process()
    stuck.live = asyncio.Event().wait
    async with answered(one=Process(), stuck=stuck) as aggregator:
        assert await aggregator.live() == ["stuck: no answer within 0.2 s"]


async def test_http_front_end_without_worker_processes_is_live_but_not_ready():
    """With no process running, the worker is unready and reports no model."""
    async with answered(dead=None) as aggregator:
        assert (await aggregator.live(), await aggregator.ready()) == ([], ["no process has started"])
        assert await aggregator.info() == {"model": None}
        assert (await aggregator.versions(), await aggregator.performance()) == ([], [])


async def test_statistics_are_aggregated_over_all_processes():
    """Percentiles are computed from the pooled latencies, not from each process's percentiles."""
    first, second = Process(), Process()
    for process, seconds in ((first, [0.001] * 98), (second, [1.0] * 2)):
        for latency in seconds:
            process.performance.record("1", [latency], 1)
        process.metrics.cache_result(len(seconds), 0)
    second.metrics.cache_result(0, 100)
    async with answered(one=first, two=second) as aggregator:
        info, (version,) = await aggregator.info(), await aggregator.performance()
    assert info["inference_count"] == version["inference_count"] == 100
    assert (info["latency_p50_ms"], info["latency_p95_ms"]) == (1.0, 1.0)
    assert info["latency_p99_ms"] > 900
    assert info["cache_hit_rate"] == 0.5


async def test_statistics_are_requested_once_per_process():
    """The number of internal requests does not grow with the number of served versions."""
    process, requested = Process(), []
    process.serving = [{"version": "1", "alias": "production"}, {"version": "2", "alias": "canary"}]
    process.performance.record("2", [0.001], 7)

    def recording(path, page):
        def serve():
            requested.append(path)
            return page()

        return serve

    for path in (SNAPSHOT, FIGURES):
        process.pages[path] = recording(path, process.pages[path])
    async with answered(one=process) as aggregator:
        assert [version["inference_count"] for version in await aggregator.performance()] == [0, 7]
    assert sorted(requested) == sorted((SNAPSHOT, FIGURES))


async def test_versions_are_listed_without_duplicates():
    """Processes may briefly serve different versions, and each version is listed once."""
    async with answered(one=Process("1"), two=Process("2"), three=Process("1"), none=Process(None)) as aggregator:
        assert [version["version"] for version in await aggregator.versions()] == ["1", "2"]
        assert (await aggregator.info())["model"]["version"] == "1"


async def test_metrics_are_added_up():
    """Counters are summed over the processes that respond."""
    first, second = Process(), Process()
    for process in (first, second):
        process.metrics.delivered(redelivered=False)
    async with answered(one=first, two=second, dead=None) as aggregator:
        families = text_string_to_metric_families((await aggregator.render()).decode())
    (deliveries,) = (family for family in families if family.name == "heimdall_deliveries")
    assert [sample.value for sample in deliveries.samples] == [2.0]


async def test_restart_between_concurrent_scrapes_is_counted_once(monkeypatch):
    """If a process restarts between two overlapping scrapes, its counters are not added twice."""
    aggregator, late = Front({"a": "\0"}), asyncio.Event()
    before, after = Metrics(), Metrics()
    before.ended(results=5, errors=0)
    after.ended(results=1, errors=0)
    shares = iter([(before, 1), (after, 2), (after, 2)])

    async def ask(_):
        metrics, pid = next(shares)
        if metrics is before:
            await late.wait()
        return {"a": {"pid": pid, "families": snapshot(metrics.registry).families}}

    monkeypatch.setattr(aggregator, "_ask", ask)
    requested = [asyncio.create_task(aggregator.render()) for _ in range(2)]
    for _ in range(10):
        await asyncio.sleep(0)
    late.set()
    await asyncio.gather(*requested)
    assert b'heimdall_jobs_total{outcome="result"} 6.0' in await aggregator.render()


async def test_numpy_values_reach_the_merged_metrics():
    """The comparison of a shadow observes numpy floats."""
    process = Process()
    process.metrics.shadow_mahalanobis.observe(np.sqrt(4))
    async with answered(one=process) as aggregator:
        assert b"heimdall_shadow_mahalanobis_sum 2.0" in await aggregator.render()


async def test_processes_that_are_left_out_show_in_the_scrape():
    """Both a dead process and one whose snapshot fails are marked. The second is also logged, once."""
    working, failing = Process(), Process()
    working.metrics.process_up.labels("working").set(1)
    failing.pages[SNAPSHOT] = object
    async with answered(working=working, failing=failing, dead=None) as aggregator:
        with capture_logs() as logs:
            await aggregator.render()
            families = text_string_to_metric_families((await aggregator.render()).decode())
    (up,) = (family for family in families if family.name == "heimdall_process_up")
    assert {sample.labels["worker"]: sample.value for sample in up.samples} == {"working": 1, "failing": 0, "dead": 0}
    assert [entry["process"] for entry in logs if entry["event"] == "process.left_out"] == ["failing"]


async def test_scrape_without_any_process_fails():
    """An empty page with status 200 would tell Prometheus that the worker is up."""
    async with answered(dead=None) as aggregator, aiohttp.ClientSession() as http:
        server = HttpServer(aggregator, aggregator, {})
        async with http.get(f"http://127.0.0.1:{await server.start('127.0.0.1', 0)}/metrics") as answer:
            assert (answer.status, "no worker process" in await answer.text()) == (503, True)
        await server.close()


async def test_model_page_fails_if_only_unresponsive_processes_run():
    """Status 200 would say that no model serves."""
    failing = Process()
    failing.pages[INFO] = object
    async with answered(failing=failing) as aggregator, aiohttp.ClientSession() as http:
        server = HttpServer(aggregator, aggregator, {INFO: aggregator.info})
        async with http.get(f"http://127.0.0.1:{await server.start('127.0.0.1', 0)}{INFO}") as answer:
            assert (answer.status, "failing: no answer" in await answer.text()) == (503, True)
        await server.close()

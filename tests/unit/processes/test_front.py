import asyncio
from contextlib import asynccontextmanager
from secrets import token_hex

from prometheus_client.parser import text_string_to_metric_families

from worker.operate.http import HttpServer
from worker.operate.pages import FIGURES, SNAPSHOT
from worker.processes import front
from worker.processes.front import Front
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance
from worker.telemetry.sums import snapshot


class Process:
    """What one process serves privately."""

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
        """As a worker's own check."""
        return self.problems["live"]

    def ready(self):
        """As a worker's own check."""
        return self.problems["ready"]

    def startup(self):
        """As a worker's own check."""
        return self.problems["startup"]


@asynccontextmanager
async def answered(**processes):
    """What answers for these; None is a process that does not run."""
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


async def test_each_must_live_and_one_must_take_jobs():
    """The others go on where one has died, and it is being started again."""
    one, two = Process(), Process()
    async with answered(one=one, two=two, dead=None) as them:
        assert (await them.live(), await them.ready()) == ([], [])
        assert await them.startup() == ["dead: starting"]
        two.problems = {"live": ["stuck"], "ready": ["draining"], "startup": []}
        assert (await them.live(), await them.ready()) == (["two: stuck"], [])
        one.problems["ready"] = ["no valid model"]
        assert await them.ready() == ["one: no valid model", "two: draining"]


async def test_one_that_does_not_answer_is_not_alive(monkeypatch):
    """Its event loop may be blocked: nobody else can tell."""
    monkeypatch.setattr(front, "ANSWER_S", 0.2)
    stuck = Process()
    stuck.live = asyncio.Event().wait
    async with answered(one=Process(), stuck=stuck) as them:
        assert await them.live() == ["stuck: no answer within 0.2 s"]


async def test_without_any_process():
    """Nobody takes jobs, and nothing serves."""
    async with answered(dead=None) as them:
        assert (await them.live(), await them.ready()) == ([], ["no process has started"])
        assert await them.info() == {"model": None}
        assert (await them.versions(), await them.performance()) == ([], [])


async def test_figures_are_those_of_all():
    """Percentiles are taken over the latencies of all, not over percentiles."""
    one, two = Process(), Process()
    for process, seconds in ((one, [0.001] * 98), (two, [1.0] * 2)):
        for latency in seconds:
            process.performance.record("1", [latency], 1)
        process.metrics.cache_result(len(seconds), 0)
    two.metrics.cache_result(0, 100)
    async with answered(one=one, two=two) as them:
        info, (version,) = await them.info(), await them.performance()
    assert info["inference_count"] == version["inference_count"] == 100
    assert (info["latency_p50_ms"], info["latency_p95_ms"]) == (1.0, 1.0)
    assert info["latency_p99_ms"] > 900
    assert info["cache_hit_rate"] == 0.5


async def test_each_process_is_asked_once_for_the_figures_of_all_versions():
    """However many versions serve."""
    process, requested = Process(), []
    process.serving = [{"version": "1", "alias": "production"}, {"version": "2", "alias": "canary"}]
    process.performance.record("2", [0.001], 7)
    for path in (SNAPSHOT, FIGURES):
        page = process.pages[path]
        process.pages[path] = lambda path=path, page=page: requested.append(path) or page()
    async with answered(one=process) as them:
        assert [version["inference_count"] for version in await them.performance()] == [0, 7]
    assert sorted(requested) == sorted((SNAPSHOT, FIGURES))


async def test_versions_are_shown_once():
    """Two processes may differ for a moment."""
    async with answered(one=Process("1"), two=Process("2"), three=Process("1"), none=Process(None)) as them:
        assert [version["version"] for version in await them.versions()] == ["1", "2"]
        assert (await them.info())["model"]["version"] == "1"


async def test_metrics_are_added_up():
    """Of those that answer."""
    one, two = Process(), Process()
    for process in (one, two):
        process.metrics.delivered(redelivered=False)
    async with answered(one=one, two=two, dead=None) as them:
        families = text_string_to_metric_families((await them.render()).decode())
    (deliveries,) = (family for family in families if family.name == "heimdall_deliveries")
    assert [sample.value for sample in deliveries.samples] == [2.0]


async def test_metrics_that_arrive_late(monkeypatch):
    """Two Prometheus servers ask at the same time, and the process restarts in between: it is counted once."""
    them, late = Front({"a": "\0"}), asyncio.Event()
    before, after = Metrics(), Metrics()
    before.ended(results=5, errors=0)
    after.ended(results=1, errors=0)
    shares = iter([(before, 1), (after, 2), (after, 2)])

    async def ask(_):
        metrics, pid = next(shares)
        if metrics is before:
            await late.wait()
        return {"a": {"pid": pid, "families": snapshot(metrics.registry).families}}

    monkeypatch.setattr(them, "_ask", ask)
    requested = [asyncio.create_task(them.render()) for _ in range(2)]
    for _ in range(10):
        await asyncio.sleep(0)
    late.set()
    await asyncio.gather(*requested)
    assert b'heimdall_jobs_total{outcome="result"} 6.0' in await them.render()

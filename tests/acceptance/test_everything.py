"""Every feature at once, on `heimdall up`: each passes its own tests, but they must also work in company."""

import asyncio
import json
import os
from itertools import count
from unittest.mock import patch
from urllib.parse import urlsplit

import httpx
import numpy as np
import pytest
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

import heimdall
from heimdall.client.outcomes import Outcomes
from heimdall_apps.cli.main import app
from tests.integration.worker.telemetry.test_tracing import collector  # noqa: F401
from tests.support.checkout import ROOT
from tests.support.children import children_in_process  # noqa: F401
from tests.support.own_servers import given_by_url
from tests.support.station import Station
from tests.support.up import heimdall_up, terminal
from tests.support.waiting import until, wait_until
from worker.rollout.registry.mlflow_library import load_mlflow

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(given_by_url(), reason="`up` starts its own"),
]

SCENE = ROOT / "examples/scene.sigmf-meta"
TRANSMITTER = (45.11, 7.53)
BACKLOG = 40
PATIENCE_S = 300.0
ONE_ATTEMPT = {"timeout": PATIENCE_S, "attempt_timeout": PATIENCE_S}
"""A job that was sent twice would be counted twice."""
VHF_KEY = "localize.vhf"
MODEL_PAGES = ("/model/info", "/model/versions", "/model/performance")
HEALTH = ("/health/live", "/health/ready", "/health/startup")
PAGES = {
    "worker": ("/metrics", *HEALTH, *MODEL_PAGES),
    "gateway": ("/metrics", "/docs", "/health", *HEALTH, *MODEL_PAGES),
    "map": ("/", "/health/ready"),
}


class Site:
    """A user of `heimdall up`, who keeps account of the jobs.

    Attributes:
        jobs: the ids of all jobs for the first model.
        before_restart: how many of them the workers had finished before they were last started.
    """

    def __init__(self, folder):
        self.folder = folder
        self.jobs, self.before_restart = [], 0
        self._scene, self._seeds = heimdall.load(SCENE).capture, count()

    @property
    def urls(self):
        """The addresses of the servers and the services."""
        return json.loads((self.folder / "up/state.json").read_text())["urls"]

    @property
    def token(self):
        """The token of the gateway and the map."""
        return json.loads((self.folder / "up/state.json").read_text())["variables"]["HEIMDALL_GATEWAY_TOKEN"]

    def get(self, url):
        """Request a page with the token, in the way that its server takes it."""
        link = {"token": self.token} if url.startswith(self.urls["map"]) else None
        return httpx.get(url, params=link, headers=self.bearer, timeout=PATIENCE_S, trust_env=False)

    @property
    def bearer(self):
        """The header that the gateway needs."""
        return {"Authorization": f"Bearer {self.token}"}

    async def command(self, *words):
        """Run a `heimdall` command, which must succeed, and return its output."""
        patience = ["--timeout", str(PATIENCE_S)] if words[0] == "ctl" else []  # Workers load models at low priority.
        load_mlflow()  # It sets MLflow's variables only once, so they must not be removed below.
        with patch.dict(os.environ, terminal(self.folder)):  # This also removes the addresses that the command adds.
            done = await asyncio.to_thread(CliRunner().invoke, app, [*words, *patience])
        assert done.exit_code == 0, done.output
        return done.stdout

    def capture(self):
        """Return the example scene with a little new noise, so that no cache has it."""
        samples = self._scene.array()
        noise = np.random.default_rng(next(self._seeds)).normal(1, 0.01, samples.shape)
        return heimdall.Capture(
            samples=(samples * noise).astype(np.complex64),
            sample_rate=self._scene.sample_rate,
            center_frequency=self._scene.center_frequency,
            receivers=self._scene.receivers,
        )

    def metric(self, name, **labels):
        """Return the values of the worker's series that have this name and these labels."""

        def scrape():
            page = httpx.get(f"{self.urls['worker']}/metrics", timeout=PATIENCE_S, trust_env=False)
            return page.is_success and page

        page = wait_until(scrape, "status 200 from /metrics")
        samples = (sample for family in text_string_to_metric_families(page.text) for sample in family.samples)
        return [sample.value for sample in samples if sample.name == name and labels.items() <= sample.labels.items()]

    async def counted(self, name, **labels):
        """Wait until a counter of the worker has risen above zero."""
        await until(lambda: sum(self.metric(name, **labels)), f"{name} {labels}", timeout=PATIENCE_S)

    async def publish_backlog(self, client):
        """Publish ordinary jobs, a beacon's jobs, and a claim check."""
        self.jobs += await client.publish_many([self.capture() for _ in range(BACKLOG)])
        self.jobs += await client.publish_many([self.capture() for _ in range(3)], truth=TRANSMITTER)
        store = heimdall.ClaimStore(f"file://{self.folder}/claims", above_bytes=0)
        self.jobs.append(await client.publish(self.capture(), store=store))

    async def call(self, client):
        """Make urgent calls: one, the same again for the cache, and one through the gateway."""
        capture = self.capture()
        for _ in range(2):
            self.jobs.append((await client.locate(capture, session_id="caller", **ONE_ATTEMPT)).job_id)
        files = {"metadata": SCENE.read_bytes(), "dataset": SCENE.with_suffix(".sigmf-data").read_bytes()}
        async with httpx.AsyncClient(timeout=PATIENCE_S, trust_env=False) as http:
            answer = await http.post(f"{self.urls['gateway']}/predict", files=files, headers=self.bearer)
        assert answer.status_code == 200, answer.text
        self.jobs.append(answer.json()["job_id"])

    async def work(self):
        """Send every kind of job, check the whole site, and return the versions that have answered."""
        first = len(self.jobs)
        async with heimdall.HeimdallClient(self.urls["rabbitmq"]) as client:
            await self.publish_backlog(client)
            await self.call(client)
        return {result.model.version for result in (await self.check())[first:]}

    async def check(self):
        """Check that every job has its fix, that all pages answer, and that the metrics are whole."""
        async with Outcomes(self.urls["redis"]) as outcomes:
            results = [await outcomes.get(job, wait_s=PATIENCE_S) for job in self.jobs]
        for job, result in zip(self.jobs, results, strict=True):
            assert isinstance(result, heimdall.LocalizationResult), (job, result)
            assert (result.position.latitude, result.position.longitude) == pytest.approx(TRANSMITTER, abs=0.02)
            assert result.model.name == "heimdall"
        for service, paths in PAGES.items():
            for url in (self.urls[service] + path for path in paths):
                await until(lambda url=url: self.get(url).is_success, url)
        await until(lambda: self.metric("heimdall_process_up") == [1, 1], "the metrics of both processes")
        finished = len(self.jobs) - self.before_restart
        await until(lambda: sum(self.metric("heimdall_jobs_total", outcome="result")) >= finished, "the jobs' count")
        assert sum(self.metric("heimdall_jobs_total")) - sum(self.metric("heimdall_repeats_total")) == finished
        return results

    def second_worker(self):
        """Return a worker of the model `vhf`, which is not yet started."""
        environment = Station(self.urls["rabbitmq"], self.urls["redis"], f"sqlite:///{self.folder}/up/data/mlflow.db")
        return environment.unready_worker(
            HEIMDALL_MODEL_NAME="vhf",
            HEIMDALL_QUEUE="heimdall.inference.vhf",
            HEIMDALL_ROUTING_KEY=VHF_KEY,
            HEIMDALL_PROCESSES="1",
            HEIMDALL_CONTROL_USERS=urlsplit(self.urls["rabbitmq"]).username,
            HEIMDALL_STATE_DIR=str(self.folder / "vhf"),
            HEIMDALL_REGISTRY_TIMEOUT_S=str(PATIENCE_S),
        )

    async def check_second_model(self):
        """Check that the second model answers its own jobs."""
        async with heimdall.HeimdallClient(self.urls["rabbitmq"], routing_key=VHF_KEY) as client:
            assert (await client.locate(self.capture(), **ONE_ATTEMPT)).model.name == "vhf"


@pytest.fixture
def site(tmp_path, monkeypatch, collector):  # noqa: F811
    """Return a site whose settings switch on what `heimdall up` leaves off."""
    (tmp_path / "claims").mkdir()
    settings = {
        "HEIMDALL_PROCESSES": "2",  # As on any machine with two cores.
        "HEIMDALL_CLAIM_SOURCES": f"file://{tmp_path}/claims",
        "HEIMDALL_MEMORY_BUDGET_BYTES": str(3 * 2**29),  # Claim checks need more than the default.
        "HEIMDALL_KEEP_TO": f"file://{tmp_path}/kept",
        "HEIMDALL_KEEP_SHARE": "0.5",
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
    }
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    return Site(tmp_path)


async def check_features(site, collector):  # noqa: F811
    """Check that each feature has really been at work since the workers were started."""
    await site.counted("heimdall_shadow_samples_total", result="compared")
    await site.counted("heimdall_truth_jobs_total", result="scored")
    await site.counted("heimdall_kept_jobs_total", result="kept")
    await site.counted("heimdall_cache_lookups_total", result="hit")
    await site.counted("heimdall_priority_job_seconds_count", priority="urgent")
    await until(lambda: collector.named("inference"), "a trace")
    collector.spans.clear()
    await site.check()  # Again, now that the work after the replies has shown in the metrics.


async def test_all_features_work_together_through_a_rollout_and_a_restart(site, collector, request):  # noqa: F811
    """In each phase, every job is accounted for, every page answers, and `/metrics` has both processes' figures."""
    with heimdall_up(site.folder):
        vhf = site.second_worker()
        request.addfinalizer(vhf.close)
        vhf.start()
        await until(lambda: "broker.connected" in vhf.log_text(), "the second worker", timeout=PATIENCE_S)
        assert await site.work() == {"1"}

        # The second model is not yet registered. Its worker must not stand in the way of the first model's roll-out.
        for _ in range(2):
            await site.command("model", "register", "builtin")
        await site.command("ctl", "canary", "2", "--weight", "50")
        await site.command("ctl", "shadow", "3")
        assert await site.work() == {"1", "2"}
        await check_features(site, collector)

        await site.command("ctl", "promote", "2")
        await site.command("model", "register", "builtin", "--name", "vhf", "--alias", "production")
        await site.command("ctl", "reload", "--name", "vhf")
        assert await site.work() == {"2"}
        await site.check_second_model()

        await site.command("ctl", "pause")
        site.before_restart = len(site.jobs)
        async with heimdall.HeimdallClient(site.urls["rabbitmq"]) as client:
            await site.publish_backlog(client)

    with heimdall_up(site.folder):  # The second worker has kept running, and must find the servers again.
        async with heimdall.HeimdallClient(site.urls["rabbitmq"]) as client:
            await asyncio.gather(site.call(client), site.command("ctl", "resume"))
        await check_features(site, collector)
        await site.check_second_model()
        view = json.loads(await site.command("top", "--once", "--json"))
        assert [worker["state"] for worker in view["workers"]] == ["serving"] * 3
        assert [queue["ready"] for queue in view["queues"]] == [0, 0, 0, 0]

"""Tests that a faulty canary makes no valid job fail, and that the operator sees why it was rolled back.

The tests use two worker processes and real servers.
"""

import asyncio
import json
import re
from contextlib import closing
from dataclasses import dataclass
from itertools import count

import numpy as np
import pytest
from mlflow import MlflowClient
from typer.testing import CliRunner

from heimdall.wire.urls import MODEL_PAGES_KEY
from heimdall_apps.cli.main import app
from tests.support.faulty_models import (
    LOUD,
    cutting,
    failing_in_batches,
    giving,
    hanging,
    raising,
    worker_that_on_failure,
)
from tests.support.metrics import page, value
from tests.support.models import LATITUDE, LONGITUDE, metadata, tone, write_model
from tests.support.secured import shipped_redis, with_login
from tests.support.stack import fresh_vhost
from tests.support.station import RELOAD_ONLY, Station, publisher, station
from tests.support.waiting import until
from tests.support.worlds import copied_registry
from worker.rollout.plan import FAILED_TAG, WEIGHT_TAG

pytestmark = pytest.mark.slow

SEEDS = count()


def lacking_a_receiver(path):
    """Write a model whose contract misspells the id of the third receiver."""
    slots = metadata(4)["global"]["heimdall:receivers"]
    slots[2]["id"] = "RX2"
    return write_model(path, receivers={"slots": slots})


FAULTS = {
    "raises": (raising, "", "inference_failed: the model failed"),
    "NaN": (giving("position", 0.0, 0.0), "", "inference_failed: the model's position is not finite"),
    "off the globe": (giving("position", 123.0), "", "has an invalid latitude"),
    "negative variance": (giving("sigma", -1.0, kind="variance"), "", "not positive definite"),
    "infinite variance": (giving("sigma", 1.0, 0.0), "", "inference_failed"),
    "missing row": (cutting(axis=0), "", "inference_failed: the model failed: the outputs position"),
    "missing column": (cutting(axis=1), "", "inference_failed: the model failed: the outputs position"),
    "hangs": (hanging, "", "no answer within 3 s"),
    "receivers": (lacking_a_receiver, "receivers other than RX2, rx0", "receiver_mismatch"),
    "rate": (lambda path: write_model(path, sample_rate=96_000), "sample rate 48000 Hz", "sample_rate_mismatch"),
    "length": (lambda path: write_model(path, min_samples=1024), "length below 1024", "too_few_samples"),
}
"""Canary faults, each as (model writer, expected `ctl canary` warning, expected rollback reason)."""


@dataclass
class Operator:
    """Helper that runs operator commands against a fleet of workers."""

    fleet: Station

    async def run(self, *words):
        """Run a `heimdall` command, check that it succeeds, and return its output."""
        env = {"HEIMDALL_AMQP_URL": self.fleet.amqp_url, "HEIMDALL_MLFLOW_TRACKING_URI": self.fleet.tracking_uri}
        ran = await asyncio.to_thread(CliRunner().invoke, app, list(map(str, words)), env=env)
        assert ran.exit_code == 0, ran.output
        return ran.stdout

    async def start_canary(self, model, weight=100):
        """Deploy a model as the canary, and return its version and the output of `ctl canary`."""
        version = self.fleet.registry.register(model, alias=None)
        return version, await self.run("ctl", "canary", version, "--weight", weight, "--timeout", 240)

    async def listed(self, version):
        """Return a version's entry in the output of `model list --json`."""
        versions = json.loads(await self.run("model", "list", "--json"))["versions"]
        return next(listed for listed in versions if listed["version"] == version)

    def serving(self, version):
        """Return the number of worker processes that serve a version."""
        pages = [page(worker, "/model/versions") for worker in self.fleet.workers]
        return sum(served["version"] == version for versions in pages for served in versions)

    def total(self, metric, **labels):
        """Return the sum of a metric over all workers."""
        return sum(value(worker, metric, **labels) for worker in self.fleet.workers)


@pytest.fixture(scope="module")
def operator(broker, registry_file, tmp_path_factory):
    """Start two workers that never poll the registry and that use the deployment's restricted Redis user."""
    uri = copied_registry(registry_file, tmp_path_factory.mktemp("canaries"))
    with (
        shipped_redis() as store,
        fresh_vhost(broker) as amqp_url,
        station(amqp_url, with_login(store.url, "worker"), uri) as fleet,
    ):
        fleet.settings = RELOAD_ONLY | {"HEIMDALL_REGISTRY_TIMEOUT_S": "120", "HEIMDALL_TRUTH_USERS": "guest"}
        for name in ("first", "second"):
            fleet.worker(HEIMDALL_INSTANCE=name)
        yield Operator(fleet)


async def good_job(jobs, **options):
    """Send a new job that the production model can handle, and return the reply."""
    body = tone(next(SEEDS), n=800, channels=3, amplitude=LOUD)
    return (await jobs.locate(body, sigmf=metadata(3), **options)).json


async def fail_in_one_process(operator, version):
    """Send valid jobs until one worker rolls the canary back, and return the replies.

    Before returning, wait until the second worker has also dropped the canary.
    """
    answers, before = [], operator.total("heimdall_model_rollbacks_total")
    async with publisher(operator.fleet.amqp_url) as jobs:
        while operator.serving(version) == 2:
            assert len(answers) < 20
            answers.append(await good_job(jobs))
        await until(lambda: operator.serving(version) == 0)
        assert jobs.dead == []
    assert operator.total("heimdall_model_rollbacks_total") == before + 1
    await until(lambda: operator.fleet.registry.find(version=version).failed, timeout=240)
    return answers


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.expects_log("model.failed")
async def test_faulty_canary_is_rolled_back_without_failing_any_job(operator, tmp_path, fault):
    """When a canary is faulty, the production model answers its jobs.

    Both workers stop serving the canary, and `model list` shows the reason.
    """
    write, warning, reason = FAULTS[fault]
    version, printed = await operator.start_canary(write(tmp_path / "canary.onnx"))
    assert warning in printed if warning else "warning" not in printed
    answers = await fail_in_one_process(operator, version)
    assert {(answer.get("code"), answer.get("model_version")) for answer in answers} == {(None, "1")}
    listed = await operator.listed(version)
    assert (listed["role"], listed["verdict"]) == (None, "rolled back")
    assert reason in listed["rollback"]["reason"]


@pytest.mark.parametrize("write", [hanging, failing_in_batches, cutting(axis=0)], ids=["hangs", "raises", "rows"])
@pytest.mark.expects_log("model.failed")
async def test_no_job_fails_under_load_when_the_canary_is_faulty(operator, tmp_path, write):
    """No job fails when a faulty canary's jobs share micro-batches with production jobs."""
    await operator.start_canary(write(tmp_path / "canary.onnx"), weight=50)
    async with publisher(operator.fleet.amqp_url) as jobs:
        answers = await asyncio.gather(*(good_job(jobs) for _ in range(200)))
    assert {answer.get("code") for answer in answers} == {None}


@pytest.mark.expects_log("model.failed")
async def test_no_job_fails_when_the_canary_crashes_the_worker(own_station, tmp_path):
    """A canary model that crashes the worker is rolled back, and the production model answers its jobs.

    The rollback happens after the third crash. By then, the worker is running the affected job in isolation.
    """
    registry = MlflowClient(own_station.tracking_uri, registry_uri=own_station.tracking_uri)
    version = own_station.registry.register(raising(tmp_path / "canary.onnx"), alias="canary")
    registry.set_model_version_tag("heimdall", version, WEIGHT_TAG, "100")
    own_station.argv = worker_that_on_failure("os._exit(139)")
    own_station.settings = {"HEIMDALL_STATE_DIR": str(tmp_path / "kept")}
    first = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        answers = asyncio.gather(*(good_job(jobs) for _ in range(10)))
        assert await asyncio.to_thread(first.wait, 120) == 139
        for _ in range(2):
            with closing(own_station.unready_worker()) as restarted:
                restarted.start()
                assert await asyncio.to_thread(restarted.wait, 120) == 139
        await asyncio.to_thread(own_station.worker)
        assert {answer.get("model_version") for answer in await answers} == {"1"}
    await until(lambda: "crashed" in registry.get_model_version("heimdall", version).tags.get(FAILED_TAG, ""))


@pytest.mark.expects_log("model.failed")
async def test_status_commands_show_a_rollback_until_the_canary_is_redeployed(operator, tmp_path):
    """All status commands show when and why a canary was rolled back.

    The command that redeploys the canary also prints this information. Both workers then serve the canary again.
    """
    version, _ = await operator.start_canary(raising(tmp_path / "canary.onnx"))
    await fail_in_one_process(operator, version)
    verdict = "rolled back at {at}: {reason}".format(**(await operator.listed(version))["rollback"])
    for command in ("model list", "ctl info", "top --once --interval 0.2", "doctor --only models"):
        assert verdict in await operator.run(*command.split()), command
    assert verdict in await operator.run("ctl", "canary", version, "--weight", 10, "--timeout", 240)
    assert operator.serving(version) == 2
    assert "rolled back" not in await operator.run("ctl", "info")


async def test_fallback_to_production_is_counted_in_canary_statistics(operator, tmp_path):
    """A canary's statistics count the jobs that fell back to the production model, even before any rollback."""
    version, _ = await operator.start_canary(raising(tmp_path / "canary.onnx"))
    async with publisher(operator.fleet.amqp_url) as jobs:
        await good_job(jobs)
    await until(lambda: any(page(worker, "/model/performance")[-1]["job_count"] for worker in operator.fleet.workers))
    figures = (await operator.listed(version))["figures"]
    assert (figures["job_count"], figures["error_count"], figures["rescued_count"]) == (1, 0, 1)


async def test_invalid_jobs_are_counted_but_do_not_roll_back_a_healthy_canary(operator, tmp_path):
    """Invalid jobs do not cause a healthy canary model to be rolled back.

    Both `model list` and the gateway report the canary's job counts, summed over the two workers.
    """
    version, _ = await operator.start_canary(write_model(tmp_path / "canary.onnx"))
    async with publisher(operator.fleet.amqp_url) as jobs:
        truth = {"truth": json.dumps({"coordinates": [LONGITUDE + 1, LATITUDE]})}
        beacon = {"headers": truth, "properties": {"user_id": "guest"}}
        for _ in range(12):
            assert (await jobs.locate(tone(next(SEEDS), n=100), **beacon)).code == "too_few_samples"
            assert (await jobs.locate(tone(next(SEEDS), amplitude=np.nan))).code == "non_finite_iq"
            assert (await good_job(jobs, **beacon))["model_version"] == version
        await jobs.until(lambda: len(jobs.dead) == 24)
    expected = {"job_count": 36, "error_count": 24, "rescued_count": 0, "truth_count": 12, "truth_no_fix_count": 12}

    def gateway_figures():
        return json.loads(operator.fleet.redis.get(MODEL_PAGES_KEY))["/model/performance"][-1]

    await until(lambda: expected.items() <= gateway_figures().items())
    listed = await operator.listed(version)
    assert (expected | {"processes": 2, "truth_coverage95": 0}).items() <= listed["figures"].items()
    assert listed["verdict"] == "serving"
    assert all(page(worker, "/model/performance")[-1]["job_count"] < 36 for worker in operator.fleet.workers)
    assert re.search(r"^jobs( +\d+){1,2} +36$", await operator.run("model", "list"), re.MULTILINE)

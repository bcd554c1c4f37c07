"""Test of the sharding procedure in docs/scaling.md, applied to a running broker."""

import shutil
import subprocess
import sys
from contextlib import closing

import httpx
import pytest

import heimdall
from tests.chaos.cluster import Member
from tests.chaos.workers import Worker
from tests.support.models import SAMPLE_RATE, tone
from tests.support.own_servers import needs_own_servers
from tests.support.pages import blocks
from tests.support.secured import DEFINITIONS, with_login
from tests.support.station import PATIENCE_S, station
from tests.support.waiting import wait_until
from tests.support.worlds import copied_registry

pytestmark = [pytest.mark.slow, needs_own_servers]

QUEUES = ("heimdall.inference", "heimdall.inference-2", "heimdall.inference-3")
JOBS = 90


def test_each_job_reaches_one_of_three_shards(redis_url, registry_file, tmp_path):
    """After sharding, a client needs no changes to get all its replies, and every shard processes some jobs."""
    (script,) = blocks("docs/scaling.md")
    shutil.copy(DEFINITIONS, tmp_path)
    subprocess.run([sys.executable, "-c", script.text], cwd=tmp_path, check=True)
    receivers = [heimdall.receiver("a", latitude=45, longitude=7.5)]
    capture = heimdall.Capture(samples=tone(), sample_rate=SAMPLE_RATE, receivers=receivers)
    with closing(Member(management=True)) as node:
        node.configure(f"load_definitions = {DEFINITIONS}\n")
        node.start()
        node.execute(["rabbitmq-plugins", "enable", "rabbitmq_consistent_hash_exchange"])
        node.execute(["rabbitmqctl", "import_definitions", str(tmp_path / "sharded.json")])
        with station(with_login(node.url, "worker"), redis_url, copied_registry(registry_file, tmp_path)) as site:
            workers = [
                Worker(site.worker(HEIMDALL_QUEUE=queue, HEIMDALL_DECLARE_TOPOLOGY="false"), queue) for queue in QUEUES
            ]
            direct = f"/api/bindings/%2F/e/heimdall.iq/q/{QUEUES[0]}/localize"
            httpx.delete(
                with_login(node.management_url, "heimdall") + direct, trust_env=False, timeout=PATIENCE_S
            ).raise_for_status()
            with heimdall.BlockingClient(with_login(node.url, "client")) as client:
                answers = client.locate_many([capture] * JOBS, timeout=PATIENCE_S, attempt_timeout=PATIENCE_S)
            assert all(isinstance(answer, heimdall.LocalizationResult) for answer in answers)

            def counts():
                return [worker.metric("heimdall_jobs_total") for worker in workers]

            wait_until(lambda: sum(counts()) >= JOBS)
            assert sum(counts()) == JOBS
            assert min(counts()) > 0

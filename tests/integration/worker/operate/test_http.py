"""Tests of the HTTP endpoints and control commands of a running worker."""

import json

from heimdall.wire.control import CommandReply
from tests.support.metrics import get, page, value
from tests.support.models import tone
from tests.support.station import Publisher, Station, command


async def test_model_endpoints_describe_the_served_version(jobs: Publisher, shared_station: Station) -> None:
    """The info, versions and performance endpoints show the served version and its statistics."""
    await jobs.locate(tone(1))
    worker = shared_station.workers[0]
    assert page(worker, "/model/info")["model"]["version"] == "1"
    assert page(worker, "/model/info")["sample_rate"] == 48_000
    (version,) = page(worker, "/model/versions")
    assert version["alias"] == "production"
    (figures,) = page(worker, "/model/performance")
    assert figures["inference_count"] >= 1
    assert figures["latency_p50_ms"] <= figures["latency_p95_ms"] <= figures["latency_p99_ms"]
    assert figures["mlflow_run_id"]
    assert figures["accuracy"] == 100.0


async def test_ready_worker_passes_all_health_probes(shared_station: Station, jobs: Publisher) -> None:
    """The liveness, readiness and startup endpoints all return 200."""
    for path in ("/health/live", "/health/ready", "/health/startup"):
        status, body = get(shared_station.workers[0], path)
        assert (status, json.loads(body)) == (200, {"status": "ok", "problems": []})


async def test_located_job_increments_each_counter_once(jobs: Publisher, shared_station: Station) -> None:
    """A job is counted in both the `heimdall_*` metrics and their unprefixed counterparts."""
    worker = shared_station.workers[0]
    names = (
        "heimdall_deliveries_total",
        "heimdall_onnx_runs_total",
        "inference_requests_total",
        "onnx_latency_ms_count",
    )
    before = [value(worker, name) for name in names]
    await jobs.locate(tone(77))
    assert [value(worker, name) for name in names] == [count + 1 for count in before]
    assert value(worker, "heimdall_model_info", name="heimdall", version="1", alias="production") == 1
    assert value(worker, "model_loaded") == 1


async def test_metrics_include_the_workers_instance_name(jobs: Publisher, shared_station: Station) -> None:
    """Metrics and replies have the same instance name, so that they can be matched."""
    answer = CommandReply.model_validate(await command(jobs, command="ping"))
    assert value(shared_station.workers[0], "heimdall_worker_info", worker=answer.instance) == 1


async def test_ping_and_info_report_the_workers_state(jobs: Publisher) -> None:
    """An authorised operator gets the worker's state from `ping` and its model versions from `info`."""
    ping = CommandReply.model_validate(await command(jobs, command="ping"))
    assert (ping.ok, ping.detail, ping.state) == (True, "pong", "serving")
    info = CommandReply.model_validate(await command(jobs, command="info"))
    assert [served.version for served in info.serving] == ["1"]


async def test_command_with_an_unknown_field_is_rejected(jobs: Publisher) -> None:
    """A reload command is rejected if it has an unknown field, such as a model URL."""
    reply = await command(jobs, command="reload", source="http://example.invalid/model.onnx")
    assert reply["ok"] is False
    assert "not a valid command" in str(reply["detail"])

"""Tests of the traces that a real worker exports to an OTLP/HTTP collector."""

import gzip
import json
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from tests.support.models import tone
from tests.support.services import NOBODY
from tests.support.station import Station, command, publisher
from tests.support.waiting import until

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
PARENT = "00f067aa0ba902b7"
JOBS = 5
STAGES = {"read", "features", "inference", "geometry", "store", "reply"}


class Collector:
    """An OTLP/HTTP collector that stores the spans it receives in memory."""

    def __init__(self) -> None:
        self.spans: list[Any] = []
        self.resources: list[dict[str, str]] = []
        collector = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                plain = gzip.decompress(body) if self.headers.get("content-encoding") == "gzip" else body
                collector.take(ExportTraceServiceRequest.FromString(plain))
                self.send_response(200)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                """Do nothing."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"

    def take(self, request: ExportTraceServiceRequest) -> None:
        """Store the spans and resource attributes of an export request."""
        for group in request.resource_spans:
            self.resources.append({a.key: a.value.string_value for a in group.resource.attributes})
            self.spans += [span for scope in group.scope_spans for span in scope.spans]

    def named(self, *names: str) -> list[Any]:
        """Return the spans that have one of the given names."""
        return [span for span in self.spans if span.name in names]


@pytest.fixture
def collector() -> Iterator[Collector]:
    """Start a collector."""
    it = Collector()
    thread = Thread(target=it.server.serve_forever)
    thread.start()
    yield it
    it.server.shutdown()
    thread.join()
    it.server.server_close()


async def test_worker_exports_job_batch_and_stage_spans(own_station: Station, collector: Collector) -> None:
    """The worker exports a tracing span for each job, batch and processing stage.

    A job's span continues the publisher's trace. A batch's span links to its jobs, and has a child span for each stage.
    """
    worker = own_station.worker(OTEL_EXPORTER_OTLP_ENDPOINT=collector.url, HEIMDALL_INSTANCE="traced")
    async with publisher(own_station.amqp_url) as jobs:
        await command(jobs, command="pause")
        traced = {"traceparent": f"00-{TRACE}-{PARENT}-01"}
        sent = [await jobs.publish(tone(n), job_id=f"traced-{n}", headers=traced) for n in range(JOBS)]
        sent.append(await jobs.publish(tone(1)[:-3], job_id="failing"))
        await command(jobs, command="resume")
        await jobs.until(lambda: all(jobs.replies[c] for c in sent))
    worker.close()  # What is not sent yet is sent at the end.
    check_jobs(collector)
    check_batches(collector)
    assert collector.resources[0]["service.instance.id"] == "traced"


def check_jobs(collector: Collector) -> None:
    """Assert that each job has one span with its outcome, within the publisher's trace if there is one."""
    spans = {attributes(span)["messaging.message.id"]: span for span in collector.named("job")}
    assert set(spans) == {f"traced-{n}" for n in range(JOBS)} | {"failing"}
    failing = spans.pop("failing")
    assert attributes(failing)["error.type"] == "malformed_iq"
    assert failing.parent_span_id == b""
    assert failing.trace_id.hex() != TRACE
    for span in spans.values():
        assert (span.trace_id.hex(), span.parent_span_id.hex()) == (TRACE, PARENT)
        assert attributes(span)["messaging.destination.name"] == "heimdall.inference"
        assert attributes(span)["messaging.operation.name"] == "process"
        assert attributes(span)["heimdall.outcome"] == "result"
        assert attributes(span)["heimdall.model_version"] == "1"
        assert span.end_time_unix_nano > span.start_time_unix_nano


def check_batches(collector: Collector) -> None:
    """Assert that batch spans link to each job once, and enclose the spans of their stages."""
    batches = {span.span_id: span for span in collector.named("micro-batch")}
    linked = [link.span_id for batch in batches.values() for link in batch.links]
    assert sorted(linked) == sorted(span.span_id for span in collector.named("job"))
    stages = [span for span in collector.spans if span.name not in {"job", "micro-batch"}]
    assert {span.name for span in stages} == STAGES
    for span in stages:
        batch = batches[span.parent_span_id]
        assert span.trace_id == batch.trace_id
        assert batch.start_time_unix_nano <= span.start_time_unix_nano
        assert span.end_time_unix_nano <= batch.end_time_unix_nano


def attributes(span: Any) -> dict[str, Any]:
    """Return the attributes of a span as a dict."""
    return {a.key: a.value.string_value or a.value.int_value for a in span.attributes}


@pytest.mark.slow
@pytest.mark.expects_log("Transient error", "Failed to export span")
async def test_unreachable_collector_does_not_affect_the_worker(own_station: Station) -> None:
    """Jobs are located, and the worker exits in time, without a collector."""
    worker = own_station.worker(OTEL_EXPORTER_OTLP_ENDPOINT=f"http://{NOBODY}", OTEL_EXPORTER_OTLP_TIMEOUT="1")
    async with publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1))).code is None
    worker.terminate()
    assert worker.wait(30) == 0


async def test_job_with_a_claim_has_a_span_for_its_fetch(own_station: Station, collector: Collector, tmp_path) -> None:
    """The span is a child of the job's span, and lies within it. A job with a body has none."""
    (tmp_path / "iq").write_bytes(tone())
    sources = dict.fromkeys(("HEIMDALL_CLAIM_SOURCES", "HEIMDALL_CLAIM_IMMUTABLE_SOURCES"), tmp_path.as_uri())
    own_station.worker(OTEL_EXPORTER_OTLP_ENDPOINT=collector.url, OTEL_BSP_SCHEDULE_DELAY="50", **sources)
    async with publisher(own_station.amqp_url) as jobs:
        await jobs.locate()
        await jobs.locate(b"", headers={"claim": json.dumps({"url": (tmp_path / "iq").as_uri()})})
    await until(lambda: len(collector.named("job")) == 2)
    (fetch,), job = collector.named("fetch"), collector.named("job")[1]
    assert fetch.parent_span_id == job.span_id
    assert job.start_time_unix_nano < fetch.end_time_unix_nano < job.end_time_unix_nano

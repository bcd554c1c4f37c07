import sys

import pytest
from structlog.testing import capture_logs

from tests.support.services import NOBODY
from worker.telemetry import tracing


@pytest.mark.parametrize(
    ("service_name", "attributes", "expected"),
    [
        ("", "", "heimdall-worker"),
        ("", "service.name=radio,team=x", "radio"),
        ("iq", "service.name=radio", "iq"),
    ],
)
def test_traces_bear_the_service_name_of_the_environment(monkeypatch, service_name, attributes, expected):
    """Both of the SDK's variables count, in its order; the worker's own name is the default."""
    monkeypatch.setenv("OTEL_SERVICE_NAME", service_name)
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", attributes)
    provider = tracing._provider("w-1")
    provider.shutdown()
    found = provider.resource.attributes
    assert (found["service.name"], found["service.instance.id"]) == (expected, "w-1")


@pytest.mark.parametrize(
    ("variables", "event", "text"),
    [
        ({"OTEL_TRACES_EXPORTER": "none"}, None, ""),
        ({"OTEL_EXPORTER_OTLP_ENDPOINT": ""}, None, ""),
        ({"OTEL_TRACES_EXPORTER": "zipkin"}, "tracing.unavailable", "OTEL_TRACES_EXPORTER is zipkin"),
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, "tracing.unavailable", "OTEL_EXPORTER_OTLP_PROTOCOL is grpc"),
        (
            {"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc", "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL": "http/protobuf"},
            "tracing.enabled",
            "",
        ),
        ({"OTEL_EXPORTER_OTLP_ENDPOINT": "http://me:1/secret@collector"}, "tracing.unavailable", "percent-encoded"),
    ],
)
def test_the_environment_is_obeyed_or_refused(monkeypatch, variables, event, text):
    """Off, all spans are one object that does nothing. No password is logged."""
    for name, value in ({"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://me:secret@{NOBODY}"} | variables).items():
        monkeypatch.setenv(name, value)
    with capture_logs() as log:
        tracing.configure("w", "heimdall.inference")
    off = tracing.stage("features") is tracing.batch([])
    tracing.shutdown(10)
    assert ([line["event"] for line in log], off) == ([event] if event else [], event != "tracing.enabled")
    assert text in str(log)
    assert "secret" not in str(log)


def test_without_the_extra_the_worker_says_what_to_install(monkeypatch):
    """It is a warning: the worker serves without traces."""
    monkeypatch.setitem(sys.modules, "opentelemetry.exporter.otlp.proto.http.trace_exporter", None)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://{NOBODY}")
    with capture_logs() as log:
        tracing.configure("w", "heimdall.inference")
    assert [(line["event"], line["remedy"]) for line in log] == [("tracing.unavailable", 'pip install ".[tracing]"')]

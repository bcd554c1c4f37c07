import sys
from contextlib import nullcontext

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
def test_service_name_is_taken_from_the_environment(monkeypatch, service_name, attributes, expected):
    """OTEL_SERVICE_NAME overrides OTEL_RESOURCE_ATTRIBUTES, and the default is `heimdall-worker`."""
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
def test_tracing_is_enabled_only_for_supported_otel_settings(monkeypatch, variables, event, text):
    """Unsupported settings are logged without the password, and disabled tracing uses a no-op span."""
    for name, value in ({"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://me:secret@{NOBODY}"} | variables).items():
        monkeypatch.setenv(name, value)
    with capture_logs() as log:
        tracing.configure("w", "heimdall.inference")
    off = all(isinstance(span, nullcontext) for span in (tracing.stage("features"), tracing.batch([])))
    tracing.shutdown(10)
    assert ([line["event"] for line in log], off) == ([event] if event else [], event != "tracing.enabled")
    assert text in str(log)
    assert "secret" not in str(log)


def test_missing_tracing_extra_logs_an_install_hint(monkeypatch):
    """Without the exporter package, the worker logs a warning and runs without traces."""
    monkeypatch.setitem(sys.modules, "opentelemetry.exporter.otlp.proto.http.trace_exporter", None)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://{NOBODY}")
    with capture_logs() as log:
        tracing.configure("w", "heimdall.inference")
    remedy = 'in Heimdall\'s folder, run pip install ".[tracing]"'
    assert [(line["event"], line["remedy"]) for line in log] == [("tracing.unavailable", remedy)]

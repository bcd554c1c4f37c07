"""OpenTelemetry tracing, with a span for each job, each micro-batch and each pipeline stage.

A job's span continues the publisher's trace from the `traceparent` header (W3C Trace Context). A batch contains jobs
from many traces, so it starts its own trace and links to their spans.

Tracing is enabled by `OTEL_EXPORTER_OTLP_ENDPOINT` or `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT`, unless
`OTEL_TRACES_EXPORTER` is `none`. While it is disabled, OpenTelemetry is not imported, and `batch` and `stage` return a
shared no-op. The SDK's variables (`OTEL_SERVICE_NAME`, `OTEL_TRACES_SAMPLER`, …) have their usual effect.
"""

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from threading import Thread
from typing import Any, Final, Protocol

import structlog

from heimdall.wire.time import NANOSECONDS
from heimdall.wire.urls import parse_url

log = structlog.get_logger(__name__)

ENDPOINTS: Final = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
INSTALL_ADVICE: Final = 'in Heimdall\'s folder, run pip install ".[tracing]"'
VARIABLE_ADVICE: Final = "correct or unset that variable"
_PROTOCOLS: Final = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")
_PROTOCOL: Final = "http/protobuf"
_SERVICE: Final = "heimdall-worker"
_CARRIED: Final = ("traceparent", "tracestate")
_MAX_HEADER: Final = 512

_NOTHING: Final[AbstractContextManager[None]] = nullcontext()


class TracedJob(Protocol):
    """The attributes of a job that its span needs."""

    @property
    def message(self) -> Any:
        """The AMQP message that carried the job."""

    @property
    def received(self) -> float:
        """Time of delivery, monotonic seconds."""

    @property
    def job_id(self) -> str | None:
        """Id of the job."""

    @property
    def fetch_time(self) -> tuple[float, float] | None:
        """The duration of the job's fetch and the monotonic time of its end, in seconds. None without a fetch."""


class JobSpans:
    """The spans of a batch's jobs, by the identity of their deliveries. There are none while tracing is disabled."""

    def __init__(self, spans: Mapping[int, Any]) -> None:
        self._spans = spans

    def record(self, answers: Sequence[Any]) -> None:
        """Note in each job's span how it was answered."""
        for answer in answers if self._spans else ():
            _record(answer, self._spans[id(answer.delivery)])


_NO_SPANS: Final = nullcontext(JobSpans({}))


class _Spans:
    """Creates the spans while tracing is enabled. `configure` builds the single instance."""

    def __init__(self, provider: Any, queue: str) -> None:
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator  # noqa: PLC0415

        self.provider = provider
        self._messaging = {
            "messaging.system": "rabbitmq",
            "messaging.destination.name": queue,
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
        }
        self._tracer = provider.get_tracer("heimdall.worker")
        self._propagator = TraceContextTextMapPropagator()

    def stage(self, name: str) -> AbstractContextManager[Any]:
        """Open a child span of the current one."""
        span: AbstractContextManager[Any] = self._tracer.start_as_current_span(name)
        return span

    @contextmanager
    def batch(self, jobs: Sequence[TracedJob]) -> Iterator[JobSpans]:
        """Open a span for each job, and a batch span that links to the job spans."""
        from opentelemetry.trace import Link  # noqa: PLC0415

        spans = {id(job): self._start(job) for job in jobs}
        links = [Link(span.get_span_context()) for span in spans.values()]
        attributes = {**self._messaging, "messaging.batch.message_count": len(jobs)}
        try:
            with self._tracer.start_as_current_span("micro-batch", links=links, attributes=attributes):
                yield JobSpans(spans)
        finally:
            for span in spans.values():
                span.end()

    def _start(self, job: TracedJob) -> Any:
        from opentelemetry.context import Context  # noqa: PLC0415
        from opentelemetry.trace import SpanKind, set_span_in_context  # noqa: PLC0415

        # With an empty context, because a concurrent batch is not the parent of this job.
        parent = self._propagator.extract(_carrier(job.message.headers), Context())
        attributes = {
            **self._messaging,
            "messaging.rabbitmq.destination.routing_key": job.message.routing_key,
            "messaging.message.id": job.job_id,
            "messaging.message.conversation_id": job.message.correlation_id,
            "messaging.message.body.size": len(job.message.body),
            "heimdall.outcome": "kept or released",  # Until the job is answered.
        }
        span = self._tracer.start_span(
            "job",
            parent,
            kind=SpanKind.CONSUMER,
            attributes={name: value for name, value in attributes.items() if value is not None},
            start_time=_unix_ns(job.received),
        )
        if job.fetch_time is not None:
            seconds, ended = job.fetch_time
            fetch = self._tracer.start_span("fetch", set_span_in_context(span), start_time=_unix_ns(ended - seconds))
            fetch.end(_unix_ns(ended))
        return span


def _unix_ns(monotonic_s: float) -> int:
    return time.time_ns() - int((time.monotonic() - monotonic_s) * NANOSECONDS)


def _record(answer: Any, span: Any) -> None:
    from opentelemetry.trace import StatusCode  # noqa: PLC0415

    span.set_attribute("heimdall.outcome", "error" if answer.error else "result")
    if answer.version is not None:
        span.set_attribute("heimdall.model_version", answer.version.label)
    if answer.error:
        span.set_attribute("error.type", answer.error)
        span.set_status(StatusCode.ERROR, answer.detail[:_MAX_HEADER])


def _carrier(headers: Mapping[str, Any]) -> dict[str, str]:
    """Return the trace headers as text, because some clients send bytes."""
    found = {name: headers[name] for name in _CARRIED if name in headers}
    text = {name: v.decode(errors="replace") if isinstance(v, bytes) else v for name, v in found.items()}
    return {name: v for name, v in text.items() if isinstance(v, str) and len(v) <= _MAX_HEADER}


_spans: _Spans | None = None


def batch(jobs: Sequence[TracedJob]) -> AbstractContextManager[JobSpans]:
    """Trace a micro-batch and its jobs."""
    return _NO_SPANS if _spans is None else _spans.batch(jobs)


def stage(name: str) -> AbstractContextManager[Any]:
    """Trace a stage of the current micro-batch."""
    return _NOTHING if _spans is None else _spans.stage(name)


def traces_url(environment: Mapping[str, str]) -> str | None:
    """Return the URL that traces are sent to, or None if tracing is disabled.

    Raises:
        ValueError: the environment asks for what the worker cannot do. The message names the variable.
    """
    base, traces_endpoint = (environment.get(name) for name in ENDPOINTS)
    url = traces_endpoint or (base and f"{base.rstrip('/')}/v1/traces")
    exporters = [name.strip() for name in (environment.get("OTEL_TRACES_EXPORTER") or "otlp").lower().split(",")]
    if not url or "none" in exporters:
        return None
    if "otlp" not in exporters:
        raise ValueError(f"OTEL_TRACES_EXPORTER is {','.join(exporters)}, but only otlp and none are supported")
    variable = next((name for name in _PROTOCOLS if environment.get(name)), None)
    if variable and environment[variable].strip().lower() != _PROTOCOL:
        raise ValueError(f"{variable} is {environment[variable]}, but only {_PROTOCOL} is supported")
    try:
        parse_url(url)
    except ValueError as error:
        endpoint_variable = ENDPOINTS[1] if traces_endpoint else ENDPOINTS[0]
        raise ValueError(f"{endpoint_variable} {error}") from None
    return url


def configure(instance: str, queue: str) -> None:
    """Enable tracing if the environment requests it. Errors are only logged, since tracing is optional.

    Args:
        queue: name of the job queue, recorded in the spans.
    """
    global _spans  # noqa: PLW0603 - one per process, like the SDK's provider
    try:
        if (url := traces_url(os.environ)) is not None:
            _spans = _Spans(_provider(instance), queue)
            log.info("tracing.enabled", endpoint=str(parse_url(url).with_user(None)))
    except (ImportError, ValueError) as error:
        remedy = INSTALL_ADVICE if isinstance(error, ImportError) else VARIABLE_ADVICE
        log.warning("tracing.unavailable", error=str(error), remedy=remedy)


def shutdown(limit_s: float) -> None:
    """Send the remaining spans, and disable tracing. Blocking.

    Args:
        limit_s: time limit, seconds; the exporter's own limit is far too long for the end of a process.
    """
    global _spans  # noqa: PLW0603 - see configure
    if _spans is None:
        return
    sending = Thread(target=_spans.provider.shutdown, daemon=True)  # A daemon thread does not keep the process alive.
    sending.start()
    sending.join(limit_s)
    if sending.is_alive():
        log.warning("tracing.unsent", seconds=limit_s)
    _spans = None


def _provider(instance: str) -> Any:
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter  # noqa: PLC0415
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource  # noqa: PLC0415
    from opentelemetry.sdk.trace import TracerProvider  # noqa: PLC0415
    from opentelemetry.sdk.trace.export import BatchSpanProcessor  # noqa: PLC0415

    # Read here, because the arguments of `Resource.create` override the environment.
    configured = OTELResourceDetector().detect().attributes
    resource = Resource.create({"service.name": _SERVICE, **configured, "service.instance.id": instance})
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    return provider

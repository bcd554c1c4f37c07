"""Read a worker's metrics, as Prometheus does."""

import http.client
import json
from typing import Any
from urllib.parse import urlsplit

from prometheus_client.parser import text_string_to_metric_families

from heimdall_apps.stack.service import ServiceProcess

UPSTREAM = [
    "inference_latency_ms",
    "preprocessing_latency_ms",
    "onnx_latency_ms",
    "cache_hits_total",
    "cache_misses_total",
    "cache_hit_rate",
    "redis_memory_bytes",
    "inference_requests_total",
    "inference_errors_total",
    "inference_active_requests",
    "model_reloads_total",
    "model_loaded",
    "model_inference_count_total",
    "model_accuracy_meters",
]
"""Metric names that existing dashboards of the Heimdall system use. They must not change."""


def get(worker: ServiceProcess, path: str) -> tuple[int, str]:
    """Request one of the worker's HTTP endpoints, and return the status and body."""
    where = urlsplit(worker.http_url)
    connection = http.client.HTTPConnection(where.hostname or "", where.port, timeout=10)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def page(worker: ServiceProcess, path: str) -> Any:
    """Request one of the worker's HTTP endpoints, and return the parsed JSON."""
    return json.loads(get(worker, path)[1])


def value(worker: ServiceProcess, name: str, /, **labels: str) -> float:
    """Scrape the worker's metrics and sum the samples with the given name and labels."""
    total = 0.0
    for family in text_string_to_metric_families(get(worker, "/metrics")[1]):
        for sample in family.samples:
            if sample.name == name and labels.items() <= sample.labels.items():
                total += sample.value
    return total

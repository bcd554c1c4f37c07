"""The configuration files are consistent with each other and with the wire format."""

import json
import re

import yaml

from tests.support.checkout import ROOT
from tests.support.composed import mounts
from tests.support.site_files import compose_project

DEFINITIONS = json.loads((ROOT / "deploy/rabbitmq/definitions.json").read_text())
COMPOSE = yaml.safe_load((ROOT / "docker-compose.yml").read_text())


def test_bindings_refer_only_to_declared_exchanges_and_queues() -> None:
    """Every exchange and queue that the RabbitMQ definitions refer to is also declared in them."""
    exchanges = {exchange["name"] for exchange in DEFINITIONS["exchanges"]}
    queues = {queue["name"] for queue in DEFINITIONS["queues"]}
    assert {binding["source"] for binding in DEFINITIONS["bindings"]} <= exchanges
    assert {binding["destination"] for binding in DEFINITIONS["bindings"]} == queues
    for item in [*DEFINITIONS["exchanges"], *DEFINITIONS["queues"]]:
        arguments = item["arguments"]
        assert arguments.get("alternate-exchange", "heimdall.iq") in exchanges
        assert arguments.get("x-dead-letter-exchange", "heimdall.dead") in exchanges


def test_every_queue_is_bounded_and_replicated() -> None:
    """Every queue is replicated and has a size limit.

    A full job queue rejects new jobs, while the other queues drop their oldest messages.
    """
    overflow = {queue["name"]: queue["arguments"]["x-overflow"] for queue in DEFINITIONS["queues"]}
    assert overflow.pop("heimdall.inference") == "reject-publish"
    assert set(overflow.values()) == {"drop-head"}
    for queue in DEFINITIONS["queues"]:
        assert queue["arguments"]["x-queue-type"] == "quorum"
        assert 0 < queue["arguments"]["x-max-length-bytes"] <= 2**30


def test_no_port_is_published_beyond_loopback() -> None:
    """The Compose stack is not reachable from other machines on the network."""
    ports = [port for service in COMPOSE["services"].values() for port in service.get("ports", [])]
    assert ports
    assert all(port.startswith("127.0.0.1:") for port in ports)


def test_every_image_is_pinned_and_every_mount_exists() -> None:
    """Image tags include a minor version, and bind-mount sources exist so that Docker does not create them."""
    for service in COMPOSE["services"].values():
        assert re.search(r":v?\d+\.\d+", service.get("image", ":1.0"))
        for source, _ in mounts(service):
            assert source in COMPOSE["volumes"] or (compose_project() / source).exists(), source


def test_dashboard_and_alerts_use_only_defined_metrics() -> None:
    """Each `heimdall_*` name in a query is in the worker's catalogue."""
    catalogue = set(re.findall(r'"(heimdall_\w+)"', (ROOT / "worker/telemetry/metrics.py").read_text()))
    for file in ("deploy/grafana/dashboards/worker.json", "deploy/prometheus/alerts.yml"):
        requested = set(re.findall(r"heimdall_[a-z_]+", (ROOT / file).read_text()))
        assert {re.sub(r"_(total|bucket|count|sum)$", "", name) for name in requested} <= catalogue

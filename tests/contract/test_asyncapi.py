"""Tests that schemas/asyncapi.yaml is well formed and matches the broker topology."""

from collections.abc import Iterator
from typing import Any

import yaml

from heimdall.wire import control, events, job
from heimdall.wire.job import UNROUTED
from tests.support.checkout import ROOT
from worker.amqp.topology import DEAD, TOO_LARGE

DOCUMENT = yaml.safe_load((ROOT / "schemas/asyncapi.yaml").read_text(encoding="utf-8"))


def references(node: Any) -> Iterator[str]:
    """Find every `$ref` below a node."""
    if isinstance(node, dict):
        if "$ref" in node:
            yield node["$ref"]
        for value in node.values():
            yield from references(value)
    elif isinstance(node, list):
        for value in node:
            yield from references(value)


def test_document_has_the_fields_that_asyncapi_3_requires() -> None:
    """The document has a title and version, and each operation has an action and a channel."""
    assert DOCUMENT["asyncapi"] == "3.0.0"
    assert DOCUMENT["info"].keys() >= {"title", "version"}
    for operation in DOCUMENT["operations"].values():
        assert operation["action"] in {"send", "receive"}
        assert operation["channel"]["$ref"].startswith("#/channels/")


def test_every_reference_resolves() -> None:
    """References point into the document or to a schema file next to it."""
    for reference in references(DOCUMENT):
        if not reference.startswith("#/"):
            assert (ROOT / "schemas" / reference).is_file(), reference
            continue
        node = DOCUMENT
        for step in reference.removeprefix("#/").split("/"):
            assert step in node, reference
            node = node[step]


def test_every_message_is_in_a_channel() -> None:
    """Every message defined in the AsyncAPI document is used by a channel."""
    sent = {name for channel in DOCUMENT["channels"].values() for name in channel["messages"]}
    assert sent == set(DOCUMENT["components"]["messages"])


def test_amqp_binding_names_either_a_queue_or_an_exchange() -> None:
    """Each channel's AMQP binding names either a queue or an exchange.

    Version 0.3.0 of the binding specification requires a queue for channels of type `queue`, and an exchange for
    channels of type `routingKey`.
    """
    for channel in DOCUMENT["channels"].values():
        if channel["address"] is None:
            continue
        binding = channel["bindings"]["amqp"]
        named, other = ("queue", "exchange") if binding["is"] == "queue" else ("exchange", "queue")
        assert binding[named]["name"]
        assert other not in binding


def test_exchange_and_queue_names_match_the_code() -> None:
    """The AsyncAPI document names the same exchanges and queues that the worker uses."""
    bindings = [c["bindings"]["amqp"] for c in DOCUMENT["channels"].values() if "bindings" in c]
    exchanges = {binding["exchange"]["name"] for binding in bindings if "exchange" in binding}
    queues = {binding["queue"]["name"] for binding in bindings if "queue" in binding}
    assert exchanges == {job.EXCHANGE, events.EXCHANGE, control.EXCHANGE, DEAD}
    assert queues == {"heimdall.inference", DEAD, TOO_LARGE, UNROUTED}

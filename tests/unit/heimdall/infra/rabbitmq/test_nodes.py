"""Tests of the choice among a cluster's nodes."""

import asyncio

import pytest

from heimdall.infra.rabbitmq.nodes import Rotation
from tests.support.waiting import until


class Cluster:
    """Nodes that answer once the test lets them, or that refuse."""

    def __init__(self, *, refusing=""):
        self.rotation = Rotation("abc")
        self.answering = {node: asyncio.Event() for node in "abc"}
        self.refusing = refusing
        self.tried, self.cancelled, self.discarded = [], [], []

    async def attempt(self, node):
        """Connect to a node."""
        self.tried.append(node)
        if node in self.refusing:
            raise ConnectionRefusedError(node)
        try:
            await self.answering[node].wait()
        except asyncio.CancelledError:
            self.cancelled.append(node)
            raise
        return node

    async def discard(self, node):
        """Close a connection."""
        self.discarded.append(node)

    def first(self, head_start_s=0.001):
        """Start connecting."""
        options = {"head_start_s": head_start_s, "discard": self.discard, "failed": LookupError}
        return asyncio.ensure_future(self.rotation.first(self.attempt, **options))


async def test_slow_node_still_connects_after_the_others_have_been_tried():
    """A list connects wherever its single URL does: trying the next node does not end the earlier attempt."""
    cluster = Cluster(refusing="c")
    connecting = cluster.first()
    await until(lambda: cluster.tried[:3] == ["a", "b", "c"])
    cluster.answering["a"].set()
    assert await connecting == "a"
    await until(lambda: cluster.cancelled == ["b"])


async def test_failed_node_is_tried_again_while_a_silent_one_is_awaited():
    """A silent node must not keep the client from a node that comes back."""
    cluster = Cluster(refusing="bc")
    connecting = cluster.first()
    await until(lambda: cluster.rotation.errors.keys() == {"b", "c"})
    cluster.refusing = "c"
    cluster.answering["b"].set()
    assert await connecting == "b"


async def test_second_success_is_closed():
    """No connection leaks if two nodes answer at the same moment."""
    cluster = Cluster()
    connecting = cluster.first()
    await until(lambda: len(cluster.tried) == 3)
    cluster.answering["a"].set()
    cluster.answering["b"].set()
    assert await connecting == "a"
    await until(lambda: (cluster.discarded, cluster.cancelled) == (["b"], ["c"]))


async def test_node_that_was_used_last_is_tried_last():
    """A refusal moves on at once, and a healthy node is the only one that is asked."""
    cluster = Cluster(refusing="a")
    for event in cluster.answering.values():
        event.set()
    assert [await cluster.first(3600) for _ in range(3)] == ["b", "c", "b"]
    assert cluster.tried == ["a", "b", "c", "a", "b"]


async def test_failure_has_the_error_of_every_node():
    """The caller builds its exception from all errors."""
    with pytest.raises(LookupError) as raised:
        await Cluster(refusing="abc").first(3600)
    assert list(raised.value.args[0]) == ["a", "b", "c"]

import asyncio

import pytest
from aiormq.exceptions import ConnectionInternalError

from tests.support.addresses import direct_address
from tests.support.waiting import until
from worker.amqp import outbox
from worker.amqp.direct_reply import ReplyNodes, node_of
from worker.amqp.protocol.publishing import Confirm, Publication
from worker.amqp.session import AmqpSession

MADE_BY_RABBITMQ = {
    "3.10.8": "amq.rabbitmq.reply-to.g1h2AA9yZXBseUAxMTY4MjY4ODQAAAMsAAAAAGss9KQ=.VfYIvBgwpQRiveAPB9xahg==",
    "4.0.5": "amq.rabbitmq.reply-to.g1h2AA5yZXBseUA1OTU0ODU2NAAAAu8AAAAAayz1OA==.NhsVSAmKLb28wA5aHfQoxg==",
}


@pytest.mark.parametrize("address", MADE_BY_RABBITMQ.values(), ids=MADE_BY_RABBITMQ)
def test_node_name_is_decoded_from_a_direct_reply_address(address):
    """The broker node's name is decoded from the Erlang process id in a direct reply-to address."""
    assert (node_of(address) or "").startswith("reply@")


@pytest.mark.parametrize(
    "address",
    [
        "amq.rabbitmq.reply-to",
        "amq.rabbitmq.reply-to.x",
        "amq.rabbitmq.reply-to.eA==.x",
        "amq.rabbitmq.reply-to.eA=.x",
        "amq.rabbitmq.reply-to.e.x",
        direct_address() + ".x",
        direct_address() + "\n",
        direct_address().replace(".g1h2", ".g1h3"),
        direct_address("rabbit@host"),
        direct_address("reply@1").replace("AAAA", "", 1),
    ],
)
def test_malformed_direct_reply_address_has_no_node(address):
    """No node name is returned for a malformed direct reply-to address.

    Such an address must be detected, because replying to it makes RabbitMQ close the connection.
    """
    assert node_of(address) is None


class Cluster:
    """Stands in for a session's publisher and its probes. Node 2 is down, and node 3 answers when `slow` is set."""

    def __init__(self):
        self.slow = asyncio.Event()
        self.probes, self.written = [], []
        self.session = AmqpSession(None, None, ReplyNodes(self.channel), None, 60)
        self.session._publisher = self

    async def channel(self):
        """Open a probe's connection or channel."""
        return self

    get_underlay_channel = close = channel

    async def basic_publish(self, _body, *, routing_key):
        """Take a probe."""
        node = node_of(routing_key.replace(".none", ".bm9u"))
        self.probes.append(node)
        if node == "reply@2":
            raise ConnectionInternalError
        if node == "reply@3":
            await self.slow.wait()

    async def publish(self, publications, confirms, indices):
        """Write and confirm messages."""
        for index in indices:
            self.written.append(publications[index].body)
            confirms[index] = Confirm.ACCEPTED


def reply_to(node):
    """Return a direct reply to a client of this node."""
    return Publication("", direct_address(f"reply@{node}"), b"node %d" % node, "")


async def test_only_replies_to_an_unreachable_node_are_dropped():
    """The other messages of the batch are sent, and a reachable node is probed only once."""
    cluster = Cluster()
    batch = [reply_to(1), reply_to(2), Publication("heimdall.events", "localization.complete", b"", "")]
    for _ in range(2):
        assert await cluster.session.confirmed(batch) == [Confirm.ACCEPTED, Confirm.DROPPED, Confirm.ACCEPTED]
    assert sorted(cluster.probes) == ["reply@1", "reply@2", "reply@2"]


async def test_probe_delays_only_its_own_reply_and_the_acknowledgement(monkeypatch):
    """Other clients' replies are written at once, and the outbox does not return before the probed one is too."""
    monkeypatch.setattr(outbox, "HOLD_S", 0)
    cluster, box = Cluster(), outbox.Outbox(lambda _: None)
    batch = [reply_to(3), reply_to(1), Publication("", "amq.gen-1", b"queue", "")]
    sending = asyncio.create_task(box.send(cluster.session, batch, lambda _: None))
    await until(lambda: {b"node 1", b"queue"} <= set(cluster.written))
    assert not (await asyncio.wait({sending}, timeout=0.05))[0]
    cluster.slow.set()
    await sending
    assert b"node 3" in cluster.written
    await box.drain()

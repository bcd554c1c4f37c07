import pytest
from aiormq.exceptions import ConnectionInternalError

from tests.support.addresses import direct_address
from worker.amqp.direct_reply import ReplyNodes, node_of
from worker.amqp.publishing import Publication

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


async def test_only_replies_to_an_unreachable_node_are_dropped():
    """Replies to an unreachable broker node are dropped, and the other replies in the batch are kept.

    A reachable node is probed only once.
    """
    tried = []

    class Connection:
        async def channel(self):
            return self

        async def get_underlay_channel(self):
            return self

        async def basic_publish(self, _body, *, routing_key):
            tried.append(node_of(routing_key.replace(".none", ".bm9u")))
            if tried[-1] == "reply@2":
                raise ConnectionInternalError

        async def close(self):
            pass

    async def connect():
        return Connection()

    batch = [
        Publication("", direct_address("reply@1"), b"", ""),
        Publication("", direct_address("reply@2"), b"", ""),
        Publication("heimdall.events", "localization.complete", b"", ""),
    ]
    nodes = ReplyNodes(connect)
    for _ in range(2):
        assert await nodes.without_unreachable(batch) == [batch[0], None, batch[2]]
    assert sorted(tried) == ["reply@1", "reply@2", "reply@2"]

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.support.addresses import direct_address
from worker.jobs.reply_to import refuse_reply_to, reply_publication

addresses = st.one_of(
    st.text(max_size=60),
    st.builds(
        "".join,
        st.lists(
            st.sampled_from(
                [
                    "amq.",
                    "AMQ.",
                    "gen-",
                    "dyn-",
                    "rabbitmq.reply-to",
                    "heimdall.",
                    "reply.",
                    "alice",
                    "bob",
                    ".",
                    "\n",
                    "x",
                    "é",
                ]
            ),
            max_size=6,
        ),
    ),
)


@given(addresses, st.none() | st.sampled_from(["alice", "bob", "", "a.b", ".", "*", ".*"]))
@example("heimdall.reply.alice.q", None)
@settings(max_examples=200, deadline=None)
def test_only_private_reply_addresses_are_allowed(address, user):
    """Replies may go only to direct reply-to, broker-named queues and the publisher's own queues."""
    taken = refuse_reply_to(address, user) is None
    unguessable = address.startswith(("amq.gen-", "amq.dyn-")) and len(address) > len("amq.gen-")
    own = bool(user) and address.startswith(f"heimdall.reply.{user}.") and address != f"heimdall.reply.{user}."
    if taken:
        assert not address or unguessable or own
    assert taken or not own or len(address) > 255


def test_reply_queue_of_another_user_is_rejected_even_if_the_user_names_share_a_prefix():
    """`alice` cannot have replies sent to `heimdall.reply.alice.admin.q`, which belongs to the user `alice.admin`."""
    assert refuse_reply_to("heimdall.reply.alice.admin.q", "alice.admin") is None
    assert refuse_reply_to("heimdall.reply.alice.admin.q", "alice") is not None


@pytest.mark.parametrize(
    ("address", "mandatory"),
    [
        (direct_address(), False),
        ("amq.gen-JzTY20BRgKO-HjmUJj0wLg", True),
        ("heimdall.reply.alice.q", True),
        ("heimdall.reply.amq.rabbitmq.reply-to.q", True),
    ],
)
def test_mandatory_flag_is_set_except_on_direct_replies(address, mandatory):
    """Direct replies are not marked mandatory, because RabbitMQ would return them even after delivering them."""
    publication = reply_publication(address, b"{}", "application/json", "c")
    assert (publication.exchange, publication.routing_key, publication.body) == ("", address, b"{}")
    assert (publication.content_type, publication.correlation_id) == ("application/json", "c")
    assert publication.mandatory is mandatory


@pytest.mark.parametrize("address", ["amq.gen-JzTY20BRgKO-HjmUJj0wLg", "amq.dyn-JzTY20BRgKO-HjmUJj0wLg"])
def test_queues_that_the_broker_named_are_accepted(address):
    """Both AMQP 0-9-1 generated names and AMQP 1.0 dynamic names are valid reply addresses."""
    assert refuse_reply_to(address, None) is None
    assert refuse_reply_to(address[:8], None) is not None

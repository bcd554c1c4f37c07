"""Tests of the delivery frame parser, which matches pamqp but tolerates invalid UTF-8."""

import struct
from datetime import UTC, datetime

import pamqp.commands
import pamqp.frame
import pamqp.header
import pytest
from aiormq.exceptions import InvalidFrameError
from hypothesis import given
from hypothesis import strategies as st

from heimdall.infra.rabbitmq.message import read_delivery_frames, read_properties

DELIVER = pamqp.commands.Basic.Deliver("ctag", 7, True, "heimdall.iq", "localize.north")
text = st.text(st.characters(codec="utf-8"), max_size=60).filter(lambda value: len(value.encode()) < 256)
instant = st.datetimes(datetime(1970, 1, 1), datetime(2100, 1, 1)).map(  # noqa: DTZ001 - hypothesis wants them naive
    lambda value: value.replace(microsecond=0, tzinfo=UTC)
)
known = {
    "headers": st.dictionaries(st.sampled_from(["a", "b"]), st.integers(-5, 5) | st.booleans() | text, min_size=1),
    "delivery_mode": st.sampled_from([1, 2]),
    "priority": st.integers(0, 9),
    "timestamp": instant,
}
names = set(pamqp.commands.Basic.Properties.attributes()) - {"cluster_id"}  # Which the library does not write.
properties = st.fixed_dictionaries({}, optional={name: known.get(name, text) for name in sorted(names)})


def payload(**values):
    """Build the payload of a content header."""
    return pamqp.header.ContentHeader(0, 4, pamqp.commands.Basic.Properties(**values)).marshal()


def read(header, method=DELIVER):
    """Parse the message of a delivery."""
    return read_delivery_frames(pamqp.frame.marshal(method, 1)[7:-1], header, b"body")


@given(properties)
def test_parsed_properties_match_pamqp(values):
    """`read_properties` agrees with pamqp for any combination of properties."""
    header = payload(**values)
    theirs = pamqp.header.ContentHeader()
    theirs.unmarshal(header)
    assert {n: v for n, v in read_properties(header).items() if v} == {n: v for n, v in theirs.properties if v}


@given(properties, st.integers(1, 200))
def test_truncated_content_header_raises_an_error(values, cut):
    """A content header that is cut off anywhere within its properties is rejected."""
    header = payload(**values)
    if cut < len(header) - 12:
        with pytest.raises((ValueError, LookupError, struct.error)):
            read_properties(header[:-cut])


def test_extra_property_flag_words_are_skipped():
    """If the lowest bit of a flags word announces another word, the parser skips that word."""
    sound = payload(message_id="job-1")
    (flags,) = struct.unpack_from(">H", sound, 12)
    longer = sound[:12] + struct.pack(">HH", flags | 1, 0) + sound[14:]
    assert read_properties(longer) == {"message_id": "job-1"}


def test_delivery_frames_are_parsed_into_a_message():
    """Tag, routing key and properties are parsed."""
    message = read(payload(message_id="job-1", content_type="application/json", headers={"session_id": "東"}))
    assert (message.delivery_tag, message.redelivered, message.routing_key) == (7, True, "localize.north")
    assert (message.message_id, message.headers, message.body) == ("job-1", {"session_id": "東"}, b"body")
    assert (message.correlation_id, message.user_id, message.timestamp) == (None, None, None)


@pytest.mark.parametrize("name", ["message_id", "correlation_id", "reply_to", "content_type", "user_id"])
def test_invalid_utf8_in_a_property_is_replaced(name):
    """Each invalid UTF-8 byte in a property becomes `?`, so that the text still fits in an AMQP short string."""
    header = payload(**{name: "abc"}).replace(b"\x03abc", b"\x03\xff\xfe\xfd")
    assert getattr(read(header), name) == "???"


@pytest.mark.parametrize(("method", "header"), [(b"\0\x3c\0\x3c\x04ctag", payload()), (None, payload()[:13])])
def test_truncated_delivery_raises_invalid_frame_error(method, header):
    """A truncated method frame and a truncated content header are both rejected."""
    whole = pamqp.frame.marshal(DELIVER, 1)[7:-1]
    with pytest.raises(InvalidFrameError, match="delivery"):
        read_delivery_frames(method or whole, header, b"body")


def test_empty_message_property_is_parsed_as_none():
    """An empty property counts as missing."""
    assert read(payload()[:12] + struct.pack(">H", 1 << 7) + b"\x00").message_id is None

from unittest.mock import AsyncMock, Mock

import pamqp.commands
import pamqp.decode
import pamqp.frame
import pamqp.header
import pytest

from tests.support.incoming_messages import Message
from worker.amqp import connect as connecting
from worker.jobs.delivery import read_delivery


@pytest.fixture(autouse=True)
async def patched_by_connecting(monkeypatch):
    """Restore pamqp's original string decoder, then open a mock connection so that the worker patches the decoder."""
    monkeypatch.setitem(pamqp.decode.METHODS, "shortstr", pamqp.decode.short_str)
    monkeypatch.setattr(connecting, "WatchedConnection", Mock(return_value=AsyncMock()))
    await connecting.connect("amqp://unused/", "test")


def header_frame(**properties):
    """Build the frame of a message's properties, as the broker sends it."""
    return pamqp.frame.marshal(pamqp.header.ContentHeader(0, 1, pamqp.commands.Basic.Properties(**properties)), 1)


def test_valid_utf8_properties_are_decoded_unchanged():
    """Text in any alphabet is decoded unchanged."""
    _, _, header = pamqp.frame.unmarshal(header_frame(message_id="jób", headers={"session_id": "東"}))
    assert (header.properties.message_id, header.properties.headers) == ("jób", {"session_id": "東"})


@pytest.mark.parametrize("name", ["message_id", "correlation_id", "reply_to", "content_type", "user_id"])
def test_invalid_utf8_property_does_not_close_the_connection(name):
    """A message property with invalid UTF-8 is decoded without an error.

    An error would close the connection on every redelivery and interrupt all jobs in progress.
    """
    frame = header_frame(**{name: "abc"}).replace(b"\x03abc", b"\x03\xff\xfe\xfd")
    _, _, header = pamqp.frame.unmarshal(frame)
    value = getattr(header.properties, name)
    assert len(value.encode()) <= 255
    message = Message(**{"message_id": "job-1", "content_type": "application/json", name: value})
    assert read_delivery(object(), message, 1000).dataset == message.body

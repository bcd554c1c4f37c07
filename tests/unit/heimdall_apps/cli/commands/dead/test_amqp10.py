"""Encoding and decoding of AMQP 1.0, as RabbitMQ uses it."""

import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Any, cast

import pytest

from heimdall.errors import BrokerUnreachable
from heimdall_apps.cli.commands.dead.amqp10.connection import Received
from heimdall_apps.cli.commands.dead.amqp10.message import read_message
from heimdall_apps.cli.commands.dead.amqp10.values import Described, Foreign, Reader, Symbol, Ulong, encode
from heimdall_apps.cli.commands.dead.amqp10_fallback import Amqp10Letters, open_amqp10_letters, ranges
from heimdall_apps.cli.commands.dead.letter import UNREADABLE

# As RabbitMQ 4.3.6 delivered it: a job that expired in the queue d-job, with a uuid as property p and 1 as q.
LETTER = bytes.fromhex(
    "00537045005372d10000016e00000012a313782d6c6173742d64656174682d726561736f6ea10765787069726564a312782d6c6173742d6465"
    "6174682d7175657565a105642d6a6f62a315782d6c6173742d64656174682d65786368616e6765a100a314782d66697273742d64656174682d"
    "726561736f6ea10765787069726564a313782d66697273742d64656174682d7175657565a105642d6a6f62a316782d66697273742d64656174"
    "682d65786368616e6765a100a30c782d6f70742d646561746873f00000008b00000001d1000000820000000ea3057175657565a105642d6a6f"
    "62a306726561736f6ea30765787069726564a305636f756e745301a30a66697273742d74696d6583000001a2302c2189a3096c6173742d7469"
    "6d6583000001a2302c2189a30865786368616e6765a100a30c726f7574696e672d6b657973f00000000e00000001b100000005642d6a6f62a3"
    "0d782d726f7574696e672d6b6579a106642d64656164a30a782d65786368616e6765a100005373c00b02a10169a0056775657374005374d100"
    "00001d00000004a101709898dc679fa2804e2ba923025c4c158bc1a101715501005375a00162"
)
UUID = "98dc679f-a280-4e2b-a923-025c4c158bc1"


def test_real_rabbitmq_dead_letter_is_decoded() -> None:
    """Properties, body and death reason are decoded. Types that AMQP 0-9-1 lacks become text headers."""
    message = read_message(LETTER)
    assert (message.message_id, message.user_id, message.content_type, message.body) == ("i", "guest", None, b"b")
    assert message.foreign == {"p": Foreign("uuid", UUID)}
    death = {"queue": "d-job", "reason": "expired", "routing-keys": ["d-job"]}
    when = datetime(2026, 12, 1, 5, 55, 28, 265000, UTC)
    assert message.headers == {"p": UUID, "q": 1, "x-death": [death | {"time": when}]}


def test_x_death_property_set_by_a_publisher_is_ignored() -> None:
    """Only the broker's message annotations are trusted as a source of `x-death`."""
    properties = b"\x00\x53\x74\xc1\x0e\x02\xa1\x07x-death\xa1\x02me"
    assert read_message(properties).headers == {"x-death": [{}]}


FOREIGN = b"\x00\x53\x74\xc1\x15\x02\xa1\x01p\x98" + bytes(16)
"""Encoded application properties that contain a UUID, which forces reading over AMQP 1.0."""


@pytest.mark.parametrize(
    ("body", "readable"),
    [
        (b"\x00\x53\x77\xb1\x00\x00\xff\xff", True),
        (b"\x00\x53\x77" + b"\xd0\0\0\0\0\0\0\0\1" * 2000 + b"\x40", True),
        (b"\x00\x53\x75" + b"\xd0\0\0\0\0\0\0\0\1" * 2000 + b"\x40", False),
        (b"\x00\x53\x75\xf0\0\0\0\x05\xff\xff\xff\xff\x40", False),
    ],
    ids=["truncated", "nested", "nested data", "four billion nulls"],
)
def test_dead_letter_with_a_malformed_body_is_still_listed(body: bytes, readable: bool) -> None:  # noqa: FBT001 - a parameter
    """A truncated or deeply nested body neither aborts the listing nor prevents dropping the message."""
    aside = Amqp10Letters(cast("Any", None), "heimdall.dead")
    assert aside._keep(Received(7, FOREIGN + body))
    ((letter, _, tag),) = aside.letters()
    assert tag == 7
    assert (letter.code != UNREADABLE) == readable


@pytest.mark.parametrize("value", [None, True, False, 7, b"\x00\x01", "ä", [], [1, ["x"], None], Described(0x24, [])])
def test_values_round_trip(value: object) -> None:
    """Decoding inverts encoding, with no bytes left over."""
    reader = Reader(encode(value))
    assert reader.value() == value
    assert not reader.more


@pytest.mark.parametrize(
    ("value", "octets"), [(Ulong(3), b"\x80" + struct.pack(">Q", 3)), (Symbol("a"), b"\xb3\0\0\0\1a")]
)
def test_ulong_and_symbol_use_their_own_type_codes(value: object, octets: bytes) -> None:
    """`Ulong` and `Symbol` are encoded with the exact types that the AMQP 1.0 specification requires."""
    assert encode(value) == octets


@pytest.mark.parametrize(
    ("octets", "value"),
    [
        (b"\x55\xfe", -2),
        (b"\x82" + struct.pack(">d", 1.5), 1.5),
        (b"\x73\x00\x00\x00\x78", Foreign("char", "x")),
        (b"\x94" + b"\x01" * 16, Foreign("decimal128", "01" * 16)),
        (b"\xe0\x04\x02\x50\x01\x02", [1, 2]),
        (b"\xe0\x07\x01\x00\x53\x24\xa1\x01a", [Described(0x24, "a")]),
        (b"\x45", []),
    ],
)
def test_each_kind_of_type_constructor_is_decoded(octets: bytes, value: object) -> None:
    """The reader also decodes types that the encoder never writes, such as floats, chars and arrays."""
    assert Reader(octets).value() == value


@pytest.mark.parametrize("octets", [b"\x70\x00", b"\xa1\x05ab", b"\x99", b"\xff\x00\x00\x00\x01\x00\x00\x00\x00"])
def test_invalid_encoding_is_rejected(octets: bytes) -> None:
    """Truncated values and unknown type codes raise `ValueError`."""
    with pytest.raises(ValueError, match=r"a value announces|not a constructor"):
        Reader(octets).value()


def test_delivery_ids_are_grouped_into_bounded_ranges() -> None:
    """Each range has at most the given number of ids and never spans a gap."""
    assert ranges([1, 2, 3, 5, 6, 9], 2) == [(1, 2), (3, 3), (5, 6), (9, 9)]
    assert ranges([], 32) == []


async def test_error_raised_by_the_caller_keeps_its_message(monkeypatch: pytest.MonkeyPatch) -> None:
    """An error inside the `open_amqp10_letters` block is not reworded as an AMQP 1.0 failure."""

    class EmptyQueue:
        async def take(self, count: int) -> list[object]:
            return []

        async def flush(self) -> None:
            pass

    @asynccontextmanager
    async def opened(*_: object) -> AsyncIterator[EmptyQueue]:
        yield EmptyQueue()

    monkeypatch.setattr("heimdall_apps.cli.commands.dead.amqp10_fallback.open_receiver", opened)
    with pytest.raises(BrokerUnreachable, match=r"^the job is refused$"):
        async with open_amqp10_letters("amqp://broker/", "heimdall.dead", 1):
            raise BrokerUnreachable("the job is refused")

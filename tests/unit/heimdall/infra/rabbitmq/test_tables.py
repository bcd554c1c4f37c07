import struct
from datetime import UTC, datetime
from decimal import Decimal
from random import Random

import pamqp.decode
import pamqp.encode
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.infra.rabbitmq.tables import MAX_DEPTH, read_table
from tests.fuzz import field_tables

FAILURES = (ValueError, TypeError, LookupError, ArithmeticError, OSError, RecursionError, struct.error)


def parse_value(value):
    """Wrap an encoded value in a one-entry field table, parse the table and return the decoded value."""
    table = field_tables.table([(b"k", value)])
    consumed, entries = read_table(table + b"more")
    assert consumed == len(table)
    return entries["k"]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (b"t\x01", True),
        (b"b\xff", -1),
        (b"B\xff", 255),
        (b"s\xff\xff", -1),
        (b"u\xff\xff", 65_535),
        (b"I\xff\xff\xff\xff", -1),
        (b"i\xff\xff\xff\xff", 2**32 - 1),
        (b"l" + b"\xff" * 8, -1),
        (b"L\x7f" + b"\xff" * 7, 2**63 - 1),
        (b"f\x3f\x00\x00\x00", 0.5),
        (b"d\x3f\xe0" + b"\x00" * 6, 0.5),
        (b"D\x02\x00\x00\x00\x7b", Decimal("1.23")),
        (b"S\x00\x00\x00\x02\xc3\xa9", "é"),
        (b"S\x00\x00\x00\x01\xff", b"\xff"),
        (b"x\x00\x00\x00\x01a", b"a"),
        (b"T" + struct.pack(">Q", 1_700_000_000), datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC)),
        (b"T" + struct.pack(">Q", 1_700_000_000_000), datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC)),
        (b"V", None),
        (b"\x00", None),
        (b"A\x00\x00\x00\x03t\x01V", [True, None]),
        (b"F" + field_tables.table([(b"a", b"V")]), {"a": None}),
    ],
)
def test_every_field_type_is_decoded(value, expected):
    """Each AMQP field type decodes to the expected value and consumes the right number of bytes."""
    assert parse_value(value) == expected


def test_last_value_of_a_duplicate_key_wins():
    """If a key occurs twice, the last value counts."""
    assert read_table(field_tables.table([(b"k", b"b\x01"), (b"k", b"b\x02")]))[1] == {"k": 2}


def test_nesting_depth_is_limited():
    """Values nested to `MAX_DEPTH` are accepted, and one more level is rejected."""
    value = b"V"
    for _ in range(MAX_DEPTH):
        value = field_tables.array([value])
    assert parse_value(value)
    with pytest.raises(ValueError, match="nested more than"):
        parse_value(field_tables.array([value]))


@pytest.mark.parametrize(
    "table",
    [
        b"\x00\x00\x00\x05\x01k",
        b"\x00\x00\x00\x02\x01k",
        b"\x00\x00\x00\x03\x01kb",
        b"\x00\x00\x00\x03\x01kb\x01",
        b"\x00\x00\x00\x07\x01kS\xff\xff\xff\xff" + b"x" * 20,
        b"\x00\x00\x00\x07\x01kA\x00\x00\x00\x01V",
        b"\x00\x00\x00\x03\x01kZ",
        b"\x00\x00\x00\x02\xffk",
        b"\x00\x00\x00\x03\x01\xffV",
        b"\x00\x00\x00\x0b\x01kT" + b"\xff" * 8,
    ],
)
def test_malformed_table_is_rejected(table):
    """Wrong lengths, unknown types, non-UTF-8 keys and invalid timestamps raise an error."""
    with pytest.raises(FAILURES):
        read_table(table)


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.text(max_size=9) | st.floats(width=32),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=9), inner, max_size=3),
        max_leaves=9,
    )
)
def test_decoded_table_matches_pamqp(value):
    """For any table that pamqp encodes, the entries and the consumed length agree with pamqp."""
    table = pamqp.encode.field_table({"k": value, "l": value})
    consumed, entries = read_table(table)
    assert (consumed, repr(entries)) == (len(table), repr(pamqp.decode.field_table(table)[1]))


def test_fuzzed_tables_raise_only_expected_errors():
    """Unusual, mutated and random values raise only the documented error."""
    for seed in range(2000):
        rng = Random(seed)
        table = field_tables.table([(b"k", field_tables.value(rng))])
        place = rng.randrange(len(table))
        for data in (table, table[:place] + rng.randbytes(1) + table[place + 1 :], table[:place], rng.randbytes(30)):
            try:
                consumed, entries = read_table(data)
            except FAILURES:
                continue
            assert consumed <= len(data)
            assert isinstance(entries, dict)

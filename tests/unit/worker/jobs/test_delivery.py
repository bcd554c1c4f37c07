import struct
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heimdall.wire.problems import ErrorCode
from tests.support.addresses import direct_address
from tests.support.incoming_messages import Message, sigmf_message
from worker.jobs.delivery import earlier_deliveries, read_delivery

MAX_BODY = 1000
SESSION = object()

# What an AMQP table may hold, as the library decodes it.
scalars = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=True, allow_infinity=True)
    | st.text(max_size=20)
    | st.binary(max_size=20)
    | st.decimals(allow_nan=False, allow_infinity=False)
    | st.datetimes(timezones=st.just(UTC))
)
values = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)
names = st.sampled_from(
    [
        "session_id",
        "capture_time",
        "deadline_ms",
        "confidence",
        "cache_enabled",
        "continue_on_error",
        "sigmf",
        "x-delivery-count",
        "x-death",
        "CC",
        "other",
    ]
)
NOT_TEXT = [5, 1.5, True, Decimal("1.5"), datetime(2026, 1, 1, tzinfo=UTC), [1], {"a": 1}]


def read(message):
    """Read a message."""
    return read_delivery(SESSION, message, MAX_BODY)


def test_valid_envelope_is_read():
    """Properties and headers are read without an error."""
    message = Message(
        message_id="a.B-9_",
        correlation_id="c",
        reply_to="amq.gen-x",
        user_id="alice",
        content_type="application/json",
        headers={"session_id": "s", "confidence": [0.5, 0.9], "deadline_ms": 5, "cache_enabled": False},
    )
    job = read(message)
    assert job.error is None
    assert (job.job_id, job.message.correlation_id, job.reply_to) == ("a.B-9_", "c", "amq.gen-x")
    assert (job.message.user_id, job.content_type, job.dataset) == (
        "alice",
        "application/json",
        b"x",
    )
    assert job.session is SESSION
    assert job.headers.confidences == (0.5, 0.9)
    assert job.headers.session_id == "s"
    assert not job.headers.cache_enabled
    assert not job.suspect


@pytest.mark.parametrize("message_id", [None, "", "a b", "a/b", "a" * 129, "heimdall:result:x", "a\n", "é"])
def test_invalid_job_id_is_rejected(message_id):
    """An invalid job id is rejected with an error that describes the valid format.

    Without a valid id, nothing can be stored in Redis for the job.
    """
    job = read(Message(message_id=message_id))
    assert job.job_id is None
    assert job.error is not None
    assert job.error.code is ErrorCode.MALFORMED_ENVELOPE
    assert "message_id" in job.error.detail


@pytest.mark.parametrize(
    "content_type", [None, "", "text/plain", "application/json; charset=latin-1", "application/json+x"]
)
def test_unsupported_content_type_is_rejected(content_type):
    """Only the JSON and binary content types are accepted. A rejected job keeps its id."""
    job = read(Message(content_type=content_type))
    assert job.job_id == "job-1"
    assert job.error is not None
    assert "content_type" in job.error.detail


@pytest.mark.parametrize(
    "content_type", ["application/json; charset=utf-8", 'application/json;charset="UTF-8"', "Application/JSON"]
)
def test_json_content_type_may_include_a_utf8_charset(content_type):
    """Many HTTP libraries add a charset, so the content type is normalised to `application/json`."""
    stated, plain = read(Message(content_type=content_type)), read(Message(content_type="application/json"))
    assert stated.content_type == plain.content_type == "application/json"
    assert "content_type" not in (stated.error.detail if stated.error else "")


def test_long_values_are_truncated_in_error_messages():
    """The error quotes only the beginning of long values."""
    for name in ("message_id", "content_type", "reply_to"):
        problem = read(sigmf_message(body=b"x", **{name: "!" * 255})).error
        assert problem is not None
        assert len(problem.detail) < 400


def test_overlong_correlation_id_is_rejected():
    """A correlation id may have 255 characters, but not 256."""
    assert read(Message(correlation_id="c" * 255)).error is None
    problem = read(Message(correlation_id="c" * 256)).error
    assert problem is not None
    assert "correlation_id" in problem.detail


def test_oversized_body_is_rejected():
    """A body of exactly the size limit is accepted, and one byte more is rejected."""
    assert read(Message(body=b"x" * MAX_BODY)).error is None
    problem = read(Message(body=b"x" * (MAX_BODY + 1))).error
    assert problem is not None
    assert problem.code is ErrorCode.TOO_LARGE
    assert "1001 bytes; the limit is 1000" in problem.detail


def test_metadata_over_64_kib_is_rejected():
    """A `sigmf` header larger than 64 KiB is rejected with a dedicated error."""
    assert read(Message(headers={"sigmf": "x" * 65_536})).error is None
    for text in ("x" * 65_537, b"x" * 65_537):
        problem = read(Message(headers={"sigmf": text})).error
        assert problem is not None
        assert problem.code is ErrorCode.TOO_LARGE


def test_metadata_size_is_measured_in_bytes():
    """The 64 KiB limit applies to the UTF-8 bytes, not to the number of characters."""
    problem = read(Message(headers={"sigmf": "é" * 40_000})).error
    assert problem is not None


@pytest.mark.parametrize(
    ("headers", "pointer"),
    [
        ({"confidence": 2}, "headers/confidence"),
        ({"confidence": [0.5, 2]}, "headers/confidence"),
        ({"session_id": ""}, "headers/session_id"),
        ({"deadline_ms": "soon"}, "headers/deadline_ms"),
        ({"deadline_ms": datetime(2026, 1, 1, tzinfo=UTC)}, "headers/deadline_ms"),
        ({"capture_time": datetime(2026, 1, 1, tzinfo=UTC)}, "headers/capture_time"),
        ({"capture_time": "yesterday"}, "headers/capture_time"),
        ({"cache_enabled": "perhaps"}, "headers/cache_enabled"),
        ({"sigmf": ["{}"]}, "headers/sigmf"),
        ({"sigmf": {"global": {}}}, "headers/sigmf"),
    ],
)
def test_error_names_the_invalid_header(headers, pointer):
    """The error points to the invalid header, and all header options fall back to their defaults."""
    job = read(Message(headers=headers))
    assert job.error is not None
    assert job.error.code is ErrorCode.MALFORMED_ENVELOPE
    assert any((e.pointer or "").startswith(pointer) for e in job.error.errors)
    assert job.headers.confidences == (0.68, 0.95)


def test_text_headers_may_be_sent_as_bytes():
    """Byte arrays are decoded as UTF-8, and invalid UTF-8 is rejected."""
    job = read(Message(headers={"session_id": "Zürich".encode(), "confidence": b"0.5", "sigmf": b"{}"}))
    assert job.error is None
    assert job.headers.session_id == "Zürich"
    assert job.headers.confidences == (0.5,)
    assert job.sigmf == b"{}"
    problem = read(Message(headers={"session_id": b"\xff"})).error
    assert problem is not None
    assert "session_id is not UTF-8" in problem.detail


def test_float32_header_is_read_as_its_shortest_decimal():
    """0.95 sent as a four-byte float is read as 0.95, not 0.94999998; a double keeps every digit."""
    job = read(Message(headers={"confidence": [0.949999988079071, 0.123456789012345, Decimal("0.5")]}))
    assert job.headers.confidences == (0.95, 0.123456789012345, 0.5)


@pytest.mark.parametrize("deadline_ms", [1_797_828_400_000, 1_797_828_465_537, 2**41 + 1])
def test_float32_deadline_is_rounded_up(deadline_ms):
    """A float32 timestamp has a resolution of about two minutes, so the deadline is rounded up."""
    (received,) = struct.unpack("f", struct.pack("f", deadline_ms))
    job = read(Message(headers={"deadline_ms": received}))
    assert deadline_ms <= job.headers.deadline_ms <= deadline_ms + 2**18
    assert read(Message(headers={"deadline_ms": float(deadline_ms)})).headers.deadline_ms == deadline_ms


@pytest.mark.parametrize(("value", "confidence"), [(0.5, 0.5), ("0.5", 0.5), (Decimal("0.5"), 0.5)])
def test_numeric_header_may_be_a_float_string_or_decimal(value, confidence):
    """A confidence level is accepted in any of the types in which AMQP clients send numbers."""
    assert read(Message(headers={"confidence": value})).headers.confidences == (confidence,)


@given(st.dictionaries(names, values, max_size=5))
@settings(max_examples=60, deadline=None)
def test_arbitrary_headers_never_raise(headers):
    """An invalid header table is reported as the job's error instead of raising an exception."""
    if isinstance(headers.get("sigmf"), str | bytes | list | dict | None):
        job = read(Message(headers=headers))
        assert job.error is None or job.error.code in {
            ErrorCode.MALFORMED_ENVELOPE,
            ErrorCode.TOO_LARGE,
        }
        assert isinstance(earlier_deliveries(job.message), int)


@pytest.mark.parametrize("value", [v for v in NOT_TEXT if not isinstance(v, list | dict)])
def test_non_text_sigmf_header_is_rejected(value):
    """A number, boolean or timestamp as header `sigmf` is a malformed envelope."""
    problem = read(Message(headers={"sigmf": value})).error
    assert problem is not None
    assert problem.code is ErrorCode.MALFORMED_ENVELOPE


def test_message_without_headers_is_valid():
    """All headers are optional at the envelope level."""
    assert read(replace(Message(), headers={})).error is None


HOSTILE = [
    "heimdall.inference",
    "heimdall.dead",
    "heimdall.iq",
    "amq.topic",
    "amq.genx",
    "amq.gen-",
    "amq.rabbitmq.reply-to",
    "amq.rabbitmq.reply-t.x",
    "amq.gen-a b",
    "amq.gen-a\n",
    "amq.gen-é",
    " amq.gen-a",
    "heimdall.reply.bob.q",
    "heimdall.reply.alice",
    "heimdall.reply.alice.",
    "heimdall.reply.alicex.q",
    "heimdall.reply..q",
    "heimdall.reply.None.q",
    "HEIMDALL.reply.alice.q",
    "amq.gen-" + "x" * 201,
    "heimdall.reply.alice." + "x" * 250,
]


@pytest.mark.parametrize("address", HOSTILE)
@pytest.mark.parametrize("user", ["alice", None])
def test_forbidden_reply_addresses_are_rejected(address, user):
    """Service queues, other users' queues and lookalike names cannot be used as `reply_to`."""
    job = read(Message(reply_to=address, user_id=user))
    assert job.reply_to is None
    assert job.error is not None
    assert "is not allowed" in job.error.detail


@pytest.mark.parametrize(
    ("address", "user"),
    [
        (direct_address(), None),
        ("amq.gen-JzTY20BRgKO-HjmUJj0wLg", None),
        ("heimdall.reply.alice.laptop-1", "alice"),
        ("heimdall.reply.alice.q", "alice"),
    ],
)
def test_valid_reply_addresses_are_accepted(address, user):
    """The addresses of real clients are accepted."""
    job = read(Message(reply_to=address, user_id=user))
    assert job.error is None
    assert job.reply_to == address


@pytest.mark.parametrize(
    ("redelivered", "headers", "crashes", "suspect"),
    [
        (False, {}, 0, False),
        (True, {}, 1, False),
        (True, {"x-delivery-count": 1}, 1, False),
        (True, {"x-delivery-count": 2}, 2, True),
        (True, {"x-delivery-count": 90}, 90, True),
        (True, {"x-delivery-count": "many"}, 0, False),
    ],
)
def test_job_delivered_twice_before_is_a_suspected_poison_message(redelivered, headers, crashes, suspect):
    """A job that the broker has delivered twice before is suspected of being a poison message.

    If the broker sends no count, a message with the redelivered flag is taken to have had one earlier delivery.
    """
    job = read(Message(redelivered=redelivered, headers=headers))
    assert (earlier_deliveries(job.message), job.suspect, job.message.redelivered) == (crashes, suspect, redelivered)


def test_delivery_count_set_by_the_publisher_is_ignored():
    """A delivery count that the publisher set itself is ignored.

    A high count marks a suspected poison message, which pauses all other jobs. Publishers must not be able to cause
    this.
    """
    assert not read(Message(redelivered=False, headers={"x-delivery-count": 9})).suspect


def test_typical_sigmf_job_is_accepted():
    """A typical job is read without an error."""
    message = sigmf_message(2)
    job = read_delivery(SESSION, message, 10_000_000)
    assert job.error is None
    assert job.sigmf == message.headers["sigmf"]


def test_one_error_names_all_faults_of_the_envelope():
    """A publisher who follows RabbitMQ's tutorial sets none of Heimdall's properties."""
    message = Message(message_id=None, content_type=None, content_encoding="br", headers={"confidence": 7})
    error = read(message).error
    assert error.code is ErrorCode.MALFORMED_ENVELOPE
    named = ["message_id", "content_type", "confidence", "content_encoding", "`sigmf`"]
    assert [word for word in named if word not in error.detail] == []
    assert len(error.errors) == len(named)


def test_further_faults_of_the_envelope_leave_the_code_of_the_first():
    """Programs act on the code, which earlier releases took from the first fault."""
    error = read(Message(body=b"x" * (MAX_BODY + 1), headers={"confidence": 7})).error
    assert error.code is ErrorCode.TOO_LARGE
    assert "confidence" in error.detail


def test_a_json_job_is_not_asked_for_the_sigmf_header():
    """Its metadata are in its body."""
    assert "sigmf" not in read(Message(message_id=None, content_type="application/json")).error.detail

"""Test that the algorithm described in docs/wire.md reproduces `input_digest`."""

from typing import Any

import pytest
from blake3 import blake3

from heimdall.errors.jobs import Expired
from heimdall.infra.rabbitmq.message import Message
from worker.batch.admission import refuse
from worker.jobs.delivery import read_delivery

BODY = b"\x00\x01" * 8


def recipe(user_id: str, content_type: str, sigmf: str, body: bytes) -> str:
    """Compute the digest as documented, by hashing four parts that are each prefixed with an 8-byte length."""
    parts = (user_id.encode(), content_type.encode(), sigmf.encode(), blake3(body).digest())
    return "blake3:" + blake3(b"".join(len(p).to_bytes(8, "big") + p for p in parts)).hexdigest()


@pytest.mark.parametrize(
    ("delivered", "described"),
    [
        (
            ("guest", "application/octet-stream", '{"global": {}}'),
            ("guest", "application/octet-stream", '{"global": {}}'),
        ),
        ((None, "application/json", None), ("", "application/json", "")),
        ((None, "application/json; charset=utf-8", None), ("", "application/json", "")),
        (("è", "application/octet-stream", b"{}"), ("è", "application/octet-stream", "{}")),
    ],
)
def test_documented_algorithm_reproduces_the_input_digest(
    delivered: tuple[Any, Any, Any], described: tuple[str, str, str]
) -> None:
    """The documented algorithm matches the worker's, including for missing fields and headers sent as bytes."""
    user_id, content_type, sigmf = delivered
    headers = {} if sigmf is None else {"sigmf": sigmf}
    message = Message(1, False, BODY, user_id=user_id, content_type=content_type, headers=headers)
    session: Any = object()
    job = refuse(read_delivery(session, message, len(BODY)), Expired(""))
    assert job.identity.input_digest == recipe(*described, BODY)

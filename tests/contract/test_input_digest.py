"""`input_digest` can be computed by the description in docs/wire.md."""

from typing import Any

import pytest
from blake3 import blake3

from heimdall.job_errors import Expired
from worker.amqp.message import Message
from worker.batch.admission import refuse
from worker.jobs.delivery import read_delivery

BODY = b"\x00\x01" * 8


def recipe(user_id: str, content_type: str, sigmf: str, body: bytes) -> str:
    """Follow the page: hash four parts, each preceded by its length as eight bytes."""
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
def test_the_recipe_gives_the_digest(delivered: tuple[Any, Any, Any], described: tuple[str, str, str]) -> None:
    """Missing parts count as empty, and headers may be bytes."""
    user_id, content_type, sigmf = delivered
    headers = {} if sigmf is None else {"sigmf": sigmf}
    message = Message(1, False, BODY, user_id=user_id, content_type=content_type, headers=headers)
    session: Any = object()
    job = refuse(read_delivery(session, message, len(BODY)), Expired(""))
    assert job.identity.input_digest == recipe(*described, BODY)

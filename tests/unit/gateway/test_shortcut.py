"""Requests for jobs, which bypass FastAPI."""

from types import SimpleNamespace
from typing import Any

import orjson
import pytest

from heimdall.gateway.shortcut import Shortcut


async def test_an_unexpected_error_is_answered_and_passed_on() -> None:
    """The client gets a problem document, and the server the exception for its log."""

    async def endpoint(_: object) -> None:
        raise ZeroDivisionError

    async def send(message: dict[str, Any]) -> None:
        sent.append(message)

    sent: list[dict[str, Any]] = []
    served = Shortcut(None, {"/job": SimpleNamespace(endpoint=endpoint)})  # type: ignore[arg-type, dict-item]
    with pytest.raises(ZeroDivisionError):
        await served({"type": "http", "method": "POST", "path": "/job"}, None, send)  # type: ignore[arg-type]
    start, body = sent
    assert (start["status"], orjson.loads(body["body"])["code"]) == (500, "internal")

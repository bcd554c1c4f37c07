"""Tests for sending live map updates to the browser."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from heimdall_apps.map import page
from heimdall_apps.map.feeds import Feeds
from heimdall_apps.map.state import LiveState, MapLimits


async def test_start_call_is_retried_if_the_browser_loads_slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    """A `start` call that times out is retried, so that the map does not stay empty until it is reloaded."""
    monkeypatch.setattr(page, "ui", SimpleNamespace(timer=lambda _, act: timers.append(act)))
    timers: list[Any] = []
    leaflet = SimpleNamespace(initialized=AsyncMock())
    drawing: Any = _Drawing()
    await page._keep_drawing(leaflet, drawing, Feeds("amqp://localhost/", LiveState(MapLimits())))  # type: ignore[arg-type]
    assert (drawing.requested, len(timers)) == (["start", "start", "start"], 1)


class _Drawing:
    """A fake browser component that times out twice and responds on the third call."""

    is_deleted = False
    parent_slot = None

    def __init__(self) -> None:
        self.requested: list[str] = []

    async def run_method(self, name: str, *, timeout: float) -> bool:
        self.requested.append(name)
        if len(self.requested) < 3:
            raise TimeoutError(timeout)
        return True

    def __enter__(self) -> None:
        """Let this fake be used in a `with` statement, like the real component."""

    def __exit__(self, *_: object) -> None:
        """Do nothing, as there is nothing to clean up."""

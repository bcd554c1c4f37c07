"""Sending updates to a page of the map."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from heimdall.map import page
from heimdall.map.feeds import Feeds
from heimdall.map.state import LiveState, MapLimits


async def test_a_page_that_loads_slowly_is_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it would stay empty until somebody reloads it."""
    monkeypatch.setattr(page, "ui", SimpleNamespace(timer=lambda _, act: timers.append(act)))
    timers: list[Any] = []
    leaflet = SimpleNamespace(initialized=AsyncMock())
    drawing: Any = _Drawing()
    await page._keep_drawing(leaflet, drawing, Feeds("amqp://localhost/", LiveState(MapLimits())))  # type: ignore[arg-type]
    assert (drawing.requested, len(timers)) == (["start", "start", "start"], 1)


class _Drawing:
    """Answers the third time."""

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
        """Timers belong to the page."""

    def __exit__(self, *_: object) -> None:
        """Nothing to end."""

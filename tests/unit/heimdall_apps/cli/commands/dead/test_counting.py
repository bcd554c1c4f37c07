"""A busy quorum queue answers 0 instead of its length."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from heimdall_apps.cli.commands.dead import queue


@pytest.mark.parametrize(("answers", "count"), [([(0.3, 0), (0.3, 0), (0.1, 38)], 38), ([(0.01, 0)], 0)])
async def test_late_zero_is_not_believed(monkeypatch, answers, count):
    """`heimdall dead` would leave the whole queue out. A prompt zero means that it is empty."""
    clock, answers = Mock(**{"monotonic.return_value": 0.0}), iter(answers)

    def declare(*_, **__):
        seconds, length = next(answers)
        clock.monotonic.return_value += seconds
        return Mock(**{"declaration_result.message_count": length})

    monkeypatch.setattr(queue, "time", clock)
    connection = MagicMock()
    connection.channel().__aenter__.return_value.declare_queue = AsyncMock(side_effect=declare)
    assert await queue._count(connection, "heimdall.unrouted", 0) == count

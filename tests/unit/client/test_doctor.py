from unittest.mock import AsyncMock, Mock

import pytest

from heimdall.doctor import checks
from heimdall.doctor.finding import State
from heimdall.errors import BrokerUnreachable, HeimdallError, LocalizationTimeout


@pytest.mark.parametrize(
    ("error", "states", "cure"),
    [
        (LocalizationTimeout("j", "no worker"), [State.WELL, State.WRONG], "start a worker"),
        (LocalizationTimeout("j", "an alarm", confirmed=False), [State.WRONG, State.SKIPPED], "alarms"),
        (BrokerUnreachable("it is gone"), [State.WRONG, State.SKIPPED], "host, port"),
    ],
)
async def test_only_a_confirmed_job_shows_that_the_queue_takes_jobs(
    error: HeimdallError, states: list[State], cure: str
) -> None:
    """A broker with an alarm confirms nothing, and starting a worker would not help."""
    asker = Mock(ask=AsyncMock(side_effect=error))
    found = [finding async for finding in checks._sent(asker, Mock(), Mock(), 1.0)]
    assert [one.state for one in found] == states
    assert cure in next(one.cure for one in found if one.state is State.WRONG)

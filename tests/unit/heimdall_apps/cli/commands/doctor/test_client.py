from unittest.mock import AsyncMock, Mock

import pytest

from heimdall.errors import BrokerUnreachable, HeimdallError, LocalizationTimeout
from heimdall_apps.cli.commands.doctor import client as client_checks
from heimdall_apps.cli.console.finding import State


@pytest.mark.parametrize(
    ("error", "states", "cure"),
    [
        (LocalizationTimeout("j", "no worker"), [State.WELL, State.WRONG], "start a worker"),
        (LocalizationTimeout("j", "held", confirmed=False, blocked=True), [State.WRONG, State.SKIPPED], "alarms"),
        (LocalizationTimeout("j", "cut off", confirmed=False), [State.WRONG, State.SKIPPED], "cluster_status"),
        (BrokerUnreachable("it is gone"), [State.WRONG, State.SKIPPED], "the host, the port"),
    ],
)
async def test_queue_check_passes_only_if_the_broker_confirms_the_job(
    error: HeimdallError, states: list[State], cure: str
) -> None:
    """If the broker does not confirm the test job, the doctor blames the broker rather than a missing worker."""
    asker = Mock(ask=AsyncMock(side_effect=error))
    found = [finding async for finding in client_checks._sent(asker, Mock(), Mock(), 1.0)]
    assert [finding.state for finding in found] == states
    assert cure in next(finding.cure for finding in found if finding.state is State.WRONG)

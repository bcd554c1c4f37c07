"""The queue of unrouted jobs is shared, so its growth must be this client's own before `publish` fails."""

from unittest.mock import AsyncMock

import pytest

from heimdall.client.transport import routing_check


@pytest.mark.parametrize(
    ("lengths", "is_proven"),
    [([7, 8, 10, 10], True), ([7, 8, 8], False), ([7, 8, 12, 60], False)],
    ids=["all three jobs", "one job of another publisher", "a stream of another publisher"],
)
async def test_only_growth_by_the_own_jobs_proves_a_wrong_key(monkeypatch, lengths, is_proven):
    """The length is read before and after the first job, after the last, and after a pause."""
    monkeypatch.setattr(routing_check, "_STILL_S", 0)
    check, link = routing_check.RoutingCheck("localize"), AsyncMock(**{"queue_length.side_effect": lengths})
    for _ in range(3):
        await check.before_publishing(link)
        await check.after_confirm(link)
    assert check.is_suspect
    assert (await check.is_proven_unserved(link), check.is_suspect) == (is_proven, False)

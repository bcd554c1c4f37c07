import asyncio
import math
from itertools import count
from types import SimpleNamespace

import pytest

from worker.feedback.trial.evidence import EvidenceStore


async def test_only_one_concurrent_worker_sees_a_key_as_new(connection, admin):
    """A key is reported as new only once, even if one call repeats it. The Redis entry that records it expires."""
    calls = [EvidenceStore(connection.commands, 60).are_new(["a", "b", "a"]) for _ in range(4)]
    assert sorted(await asyncio.gather(*calls)) == [[False] * 3] * 3 + [[True, True, False]]
    assert [0 < await admin.ttl(key) <= 60 for key in await admin.keys("heimdall:truth:*")] == [True, True]


async def test_concurrent_updates_are_not_lost(connection, monkeypatch):
    """Each concurrent update sees the result of all earlier updates."""
    monkeypatch.setattr("worker.feedback.trial.evidence._RETRYING_S", math.inf)
    store = EvidenceStore(connection.commands, 60)
    seen = await asyncio.gather(*(store.update("a", lambda stored: (stored + b"x", len(stored))) for _ in range(8)))
    assert sorted(seen) == list(range(8))


async def test_a_slow_update_that_collides_is_not_repeated_at_once(connection, admin, monkeypatch):
    """Over a thin link, faster workers would win every time, and the attempts would fill the link."""
    seconds, write, attempts = count(), connection.commands.run_script, []

    async def overtaken(script, keys, arguments):
        attempts.append(await admin.append(keys[0], b"other"))
        return await write(script, keys, arguments)

    monkeypatch.setattr("worker.feedback.trial.evidence.time", SimpleNamespace(monotonic=lambda: next(seconds)))
    monkeypatch.setattr(connection.commands, "run_script", overtaken)
    with pytest.raises(TimeoutError, match="other workers changed the trial record"):
        await EvidenceStore(connection.commands, 60).update("a", lambda stored: (stored + b"x", None))
    assert len(attempts) == 1

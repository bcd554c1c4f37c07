import asyncio

from worker.store.evidence import EvidenceStore


async def test_only_one_concurrent_worker_sees_a_key_as_new(connection, admin):
    """A key is reported as new only once, even if one call repeats it. The Redis entry that records it expires."""
    calls = [EvidenceStore(connection.commands, 60).are_new(["a", "b", "a"]) for _ in range(4)]
    assert sorted(await asyncio.gather(*calls)) == [[False] * 3] * 3 + [[True, True, False]]
    assert [0 < await admin.ttl(key) <= 60 for key in await admin.keys("heimdall:truth:*")] == [True, True]


async def test_concurrent_updates_are_not_lost(connection):
    """Each concurrent update sees the result of all earlier updates."""
    store = EvidenceStore(connection.commands, 60)
    seen = await asyncio.gather(*(store.update("a", lambda stored: (stored + b"x", len(stored))) for _ in range(8)))
    assert sorted(seen) == list(range(8))

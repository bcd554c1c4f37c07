import asyncio

from worker.store.evidence import EvidenceStore


async def test_of_several_workers_one_is_first(connection, admin):
    """Also within one call; the mark expires."""
    calls = [EvidenceStore(connection.commands, 60).are_new(["a", "b", "a"]) for _ in range(4)]
    assert sorted(await asyncio.gather(*calls)) == [[False] * 3] * 3 + [[True, True, False]]
    assert [0 < await admin.ttl(key) <= 60 for key in await admin.keys("heimdall:truth:*")] == [True, True]


async def test_no_update_is_lost(connection):
    """Each of several workers sees the changes of all before it."""
    store = EvidenceStore(connection.commands, 60)
    seen = await asyncio.gather(*(store.update("a", lambda stored: (stored + b"x", len(stored))) for _ in range(8)))
    assert sorted(seen) == list(range(8))

import asyncio

from worker.jobs.memory_budget import MemoryBudget


async def hold(budget, size, begun, over):
    """Reserve `size` bytes, append the size to `begun`, and release them once `over` is set."""
    await budget.take(size)
    begun.append(size)
    await over.wait()
    budget.give(size)


async def settled():
    """Run all callbacks that are ready."""
    for _ in range(5):
        await asyncio.sleep(0)


async def test_memory_requests_are_served_in_order():
    """A small request waits behind a large one, and both proceed once enough memory is free."""
    budget, begun, overs = MemoryBudget(10), [], [asyncio.Event() for _ in range(3)]
    tasks = [asyncio.create_task(hold(budget, size, begun, over)) for size, over in zip((6, 8, 2), overs, strict=True)]
    await settled()
    assert begun == [6]
    assert budget.used == 6
    overs[0].set()
    await settled()
    assert begun == [6, 8, 2]
    assert budget.used == 10
    for over in overs:
        over.set()
    await asyncio.gather(*tasks)
    assert budget.used == 0


async def test_cancelled_request_does_not_block_later_ones():
    """A cancelled request reserves nothing, and the next ones continue."""
    budget, begun, overs = MemoryBudget(10), [], [asyncio.Event() for _ in range(3)]
    tasks = [asyncio.create_task(hold(budget, size, begun, over)) for size, over in zip((6, 8, 4), overs, strict=True)]
    await settled()
    tasks[1].cancel()
    await settled()
    assert begun == [6, 4]
    overs[0].set()
    overs[2].set()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert budget.used == 0

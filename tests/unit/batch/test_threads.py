"""Stages run large work in a thread, and small work at once."""

import asyncio
import threading

import pytest

from worker.batch.threads import LowPriority, Stage


async def test_work_is_done_in_a_thread_of_its_own():
    """Large work leaves the event loop free, and keeps its order."""
    stage = Stage("features")
    done: list[tuple[int, str]] = []
    pieces = (stage.run(lambda n=n: done.append((n, threading.current_thread().name))) for n in range(3))
    await asyncio.gather(*pieces)
    stage.close()
    assert [number for number, _ in done] == [0, 1, 2]
    assert {name for _, name in done} == {"features_0"}


async def test_a_small_piece_is_done_at_once():
    """It runs on the event loop, without switching threads."""
    stage = Stage("features")
    assert await stage.run(threading.current_thread, small=True) is threading.current_thread()
    stage.close()


async def test_the_next_piece_starts_without_the_event_loop():
    """While the loop computes the features of one batch, the session goes on to the run of the next."""
    stage, release, second = Stage("session"), threading.Event(), threading.Event()
    runs = asyncio.gather(stage.run(lambda: release.wait(10)), stage.run(second.set))
    await asyncio.sleep(0)
    release.set()
    started = second.wait(10)  # Blocks the loop.
    await runs
    stage.close()
    assert started


@pytest.mark.parametrize("is_small", [True, False])
async def test_other_work_waits_for_one_piece_of_low_priority_at_most(is_small):
    """It overtakes the waiting pieces of large jobs, but not the one in progress."""
    stage, release, order = Stage("features"), threading.Event(), []
    low = LowPriority(stage)
    larges = [
        asyncio.ensure_future(low.run(lambda n=n: (release.wait(10), order.append(f"large {n}")))) for n in range(3)
    ]
    await asyncio.sleep(0)
    small = asyncio.ensure_future(stage.run(lambda: order.append("small"), small=is_small))
    await asyncio.sleep(0)
    release.set()
    await asyncio.gather(*larges, small)
    stage.close()
    assert order == ["large 0", "small", "large 1", "large 2"]


async def test_no_piece_of_low_priority_is_done_on_the_event_loop():
    """A large job has many small parts, so all of them run in the thread."""
    stage, threads = Stage("features"), set()
    await LowPriority(stage).run_each(lambda _: threads.add(threading.current_thread().name), [1, 1, 9], 2)
    stage.close()
    assert threads == {"features_0"}


async def test_a_small_piece_waits_for_a_large_one():
    """Only one piece runs at a time, so small work waits for the thread."""
    stage, release, order = Stage("features"), threading.Event(), []
    large = asyncio.ensure_future(stage.run(lambda: (release.wait(10), order.append("large"))))
    await asyncio.sleep(0)
    small = asyncio.ensure_future(stage.run(lambda: order.append("small"), small=True))
    await asyncio.sleep(0)
    assert order == []
    release.set()
    await asyncio.gather(large, small)
    stage.close()
    assert order == ["large", "small"]


async def test_pieces_hold_no_more_than_is_small_and_leave_nothing_out():
    """Small items are combined up to the limit, large ones with each other; each item occurs once, in order."""
    stage, cut, main = Stage("features"), [], threading.current_thread()
    for sizes in ([4, 3, 3, 9, 20, 30, 1, 10], []):
        await stage.run_each(lambda part: cut.append((list(part), threading.current_thread() is main)), sizes, 10)
    stage.close()
    assert cut == [([0, 1, 2], True), ([3], True), ([4, 5], False), ([6], True), ([7], True)]


async def test_the_loop_has_a_turn_between_pieces():
    """Work on a batch is split so that other tasks run in between; large pieces run in the thread."""
    stage, done, turns = Stage("features"), [], []

    async def other():
        while len(done) < 3:
            turns.append(len(done))
            await asyncio.sleep(0)

    beside = asyncio.ensure_future(other())
    await stage.run_each(lambda part: done.append((part, threading.current_thread().name)), [6, 6, 60], 10)
    await beside
    stage.close()
    main = threading.current_thread().name
    assert done == [(range(1), main), (range(1, 2), main), (range(2, 3), "features_0")]
    assert {1, 2} <= set(turns)

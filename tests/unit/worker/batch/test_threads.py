"""Tests of pipeline stages, which run large tasks in a thread and small tasks on the event loop."""

import asyncio
import threading

import pytest

from worker.batch.threads import LowPriority, Stage


async def test_large_tasks_run_in_the_stage_thread():
    """Large tasks run off the event loop, in the order in which they were submitted."""
    stage = Stage("features")
    done: list[tuple[int, str]] = []
    pieces = (stage.run(lambda n=n: done.append((n, threading.current_thread().name))) for n in range(3))
    await asyncio.gather(*pieces)
    stage.close()
    assert [number for number, _ in done] == [0, 1, 2]
    assert {name for _, name in done} == {"features_0"}


async def test_small_task_runs_on_the_event_loop():
    """A small task runs immediately, without a thread switch."""
    stage = Stage("features")
    assert await stage.run(threading.current_thread, small=True) is threading.current_thread()
    stage.close()


async def test_next_task_starts_while_the_event_loop_is_blocked():
    """A stage's thread starts its next task even while the event loop is busy.

    Inference can therefore continue while the event loop computes features.
    """
    stage, release, second = Stage("session"), threading.Event(), threading.Event()
    runs = asyncio.gather(stage.run(lambda: release.wait(10)), stage.run(second.set))
    await asyncio.sleep(0)
    release.set()
    started = second.wait(10)  # Blocks the loop.
    await runs
    stage.close()
    assert started


@pytest.mark.parametrize("is_small", [True, False])
async def test_normal_task_waits_for_at_most_one_low_priority_task(is_small):
    """A normal task overtakes queued low-priority tasks, but not the task in progress."""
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


async def test_low_priority_tasks_never_run_on_the_event_loop():
    """Low-priority tasks run in the stage's thread even if they are small.

    Such tasks are the many small parts of one large job.
    """
    stage, threads = Stage("features"), set()
    await LowPriority(stage).run_each(lambda _: threads.add(threading.current_thread().name), [1, 1, 9], 2)
    stage.close()
    assert threads == {"features_0"}


async def test_small_task_waits_for_a_running_large_task():
    """A stage runs one task at a time, so a small task waits while the thread is busy."""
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


async def test_run_each_method_groups_items_into_chunks_by_size():
    """`run_each` groups consecutive items into chunks without reordering them.

    Small items fill a chunk up to the size limit. Consecutive items that each exceed the limit share one chunk, which
    runs in the stage's thread.
    """
    stage, cut, main = Stage("features"), [], threading.current_thread()
    for sizes in ([4, 3, 3, 9, 20, 30, 1, 10], []):
        await stage.run_each(lambda part: cut.append((list(part), threading.current_thread() is main)), sizes, 10)
    stage.close()
    assert cut == [([0, 1, 2], True), ([3], True), ([4, 5], False), ([6], True), ([7], True)]


async def test_run_each_yields_to_the_event_loop_between_chunks():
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

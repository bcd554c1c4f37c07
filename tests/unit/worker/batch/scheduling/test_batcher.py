import asyncio
import math
import time
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from tests.support.waiting import until
from worker.batch.plan import BatchPolicy
from worker.batch.scheduling.batcher import MicroBatcher, ProgressTimes
from worker.batch.scheduling.cost_model import RunCost
from worker.batch.scheduling.lanes import Ticket

PATIENCE_S = 60.0
NO_STEPS = ProgressTimes(-math.inf, -math.inf, -math.inf)


class Batcher(MicroBatcher):
    """A batcher of strings. Those that start with `!` are suspects, and capitals are urgent."""

    def put(self, item, left_s=math.inf):
        """Queue a string, which expires after so many seconds."""
        now = time.monotonic()
        super().put(Ticket(item, now, len(item), item.isupper(), item.startswith("!"), deadline=now + left_s))


class Stage:
    """A fake pipeline that finishes batches on request and records how many ran concurrently."""

    def __init__(self, *, hold=False):
        self.batches = []
        self.beside = []
        self.running = 0
        self.leaves = []
        self.flight_exits = []
        self.crashes = []
        self.error = None
        self._changed = asyncio.Event()
        self._gates = asyncio.Semaphore(0)
        self._hold = hold

    async def run_batch(self, batch, slot):
        """Record a batch, and hold it or raise an error if the test has asked for that."""
        self.batches.append(batch)
        slot.record_run(RunCost(len(batch), 0.001), time.monotonic())
        self.leaves.append(slot.free_features_stage)
        self.flight_exits.append(slot.move_to_background)
        self.beside.append(self.running)
        self.running += 1
        self._changed.set()
        try:
            if self._hold:
                await self._gates.acquire()
            if self.error is not None:
                error, self.error = self.error, None
                raise error
        finally:
            self.running -= 1
            self._changed.set()

    def let_go(self, batches=1):
        """Allow the given number of held batches to finish."""
        for _ in range(batches):
            self._gates.release()

    async def until(self, condition):
        """Wait for a condition, which is checked when a batch starts or ends."""
        async with asyncio.timeout(PATIENCE_S):
            while not condition():
                self._changed.clear()
                await self._changed.wait()


async def settle():
    """Run all callbacks that are ready."""
    for _ in range(10):
        await asyncio.sleep(0)


@asynccontextmanager
async def running(stage, policy, *, max_in_flight=2):
    """Run a batcher on a fake pipeline."""
    batcher = Batcher(replace(policy, max_in_flight=max_in_flight), stage.run_batch, on_crash=stage.crashes.append)
    task = asyncio.create_task(batcher.run())
    try:
        yield batcher
    finally:
        stage.let_go(100)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


FOREVER = BatchPolicy(max_batch_size=4, max_wait=3600.0, eager=False)


async def test_full_batch_starts_immediately():
    """With a batch size of four, the first four items start at once and the fifth waits."""
    stage = Stage()
    async with running(stage, FOREVER) as batcher:
        for arrival in "abcde":
            batcher.put(arrival)
        await stage.until(lambda: stage.batches and not stage.running)
        await settle()
        assert stage.batches == [list("abcd")]
        assert batcher.waiting == 1


async def test_partial_batch_starts_after_max_wait():
    """A partial batch starts once its first item has waited for the maximum time."""
    stage = Stage()
    async with running(stage, BatchPolicy(4, 0.05, eager=False)) as batcher:
        batcher.put("a")
        batcher.put("b")
        await settle()
        assert stage.batches == []
        await stage.until(lambda: stage.batches)
        assert stage.batches == [["a", "b"]]


async def test_eager_batcher_starts_a_single_item_immediately():
    """With eager batching, a single item starts at once if the feature extraction stage is free."""
    stage = Stage()
    async with running(stage, BatchPolicy(4, 3600.0, eager=True)) as batcher:
        batcher.put("a")
        await stage.until(lambda: stage.batches)
        assert stage.batches == [["a"]]


async def test_items_accumulate_while_the_feature_stage_is_busy():
    """Items that arrive while the feature extraction stage is busy form the next batch."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True)) as batcher:
        batcher.put("a")
        await stage.until(lambda: stage.running == 1)
        for arrival in "bcd":
            batcher.put(arrival)
            await settle()
        assert stage.batches == [["a"]]
        stage.leaves[-1]()
        await stage.until(lambda: len(stage.batches) == 2)
        assert stage.batches[1] == ["b", "c", "d"]
        assert stage.beside == [0, 1]


async def test_batch_releases_the_feature_stage_only_once():
    """If a batch releases the feature extraction stage twice, the second release has no effect.

    By then, another batch may be using the stage.
    """
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(1, 0.0, eager=True), max_in_flight=4) as batcher:
        for arrival in "abc":
            batcher.put(arrival)
        await stage.until(lambda: len(stage.batches) == 1)
        stage.leaves[0]()
        await stage.until(lambda: len(stage.batches) == 2)
        stage.leaves[0]()
        stage.let_go()
        await stage.until(lambda: stage.running == 1)
        await settle()
        assert len(stage.batches) == 2, "the second batch is still in the stage"
        stage.leaves[1]()
        await stage.until(lambda: len(stage.batches) == 3)


async def test_finished_batch_releases_the_feature_stage_implicitly():
    """A batch frees the feature extraction stage when it ends, even if it never released the stage explicitly."""
    stage = Stage()
    async with running(stage, BatchPolicy(1, 0.0, eager=True)) as batcher:
        batcher.put("a")
        batcher.put("b")
        await stage.until(lambda: len(stage.batches) == 2)


async def test_concurrent_batches_are_limited_to_max_in_flight():
    """With a limit of two concurrent batches, a third batch does not start even if the feature stage is free."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(1, 0.0, eager=True), max_in_flight=2) as batcher:
        for arrival in "abc":
            batcher.put(arrival)
        for started in (1, 2):
            await stage.until(lambda n=started: len(stage.batches) == n)
            stage.leaves[-1]()
        await settle()
        assert batcher.in_flight == 2
        assert batcher.waiting == 1
        stage.let_go()
        await stage.until(lambda: stage.running == 1)
        stage.leaves[-1]()
        await stage.until(lambda: len(stage.batches) == 3)


async def test_suspected_poison_message_runs_in_isolation():
    """A suspected poison message waits for running batches, and nothing else starts until it finishes."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True), max_in_flight=4) as batcher:
        batcher.put("a")
        await stage.until(lambda: stage.running == 1)
        stage.leaves[-1]()
        batcher.put("!1")
        batcher.put("b")
        await settle()
        batcher.put("!2")
        await settle()
        assert stage.batches == [["a"]], "a suspect started beside a batch"
        stage.let_go()
        await stage.until(lambda: len(stage.batches) == 2)
        stage.leaves[-1]()
        await settle()
        assert stage.batches[1:] == [["!1"]], "something started beside a suspect"
        stage.let_go()
        await stage.until(lambda: len(stage.batches) == 3)
        await settle()
        assert stage.batches[2:] == [["!2"]]
        stage.let_go()
        await stage.until(lambda: len(stage.batches) == 4)
        assert stage.batches[3] == ["b"]
        assert stage.beside == [0, 0, 0, 0]


async def test_batcher_continues_after_a_batch_raises():
    """If a batch raises an exception, the batcher reports it and runs the next batch."""
    stage = Stage()
    async with running(stage, BatchPolicy(1, 0.0, eager=True)) as batcher:
        stage.error = ValueError("a bug")
        batcher.put("a")
        await stage.until(lambda: len(stage.batches) == 1 and not stage.running)
        await settle()
        assert [str(error) for error in stage.crashes] == ["a bug"]
        batcher.put("b")
        await stage.until(lambda: len(stage.batches) == 2)
        assert stage.batches == [["a"], ["b"]]


async def test_batcher_continues_after_a_suspected_poison_message_raises():
    """The batcher keeps running if a job that runs in isolation raises an exception.

    This is a separate case because the dispatcher awaits such a job directly.
    """
    stage = Stage()
    async with running(stage, BatchPolicy(1, 0.0, eager=True)) as batcher:
        stage.error = ValueError("a bug")
        batcher.put("!a")
        batcher.put("b")
        await stage.until(lambda: len(stage.batches) == 2)
        assert len(stage.crashes) == 1


async def test_drain_waits_for_all_queued_and_running_items():
    """A drain completes every item, including queued suspected poison messages."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(2, 0.0, eager=True)) as batcher:
        for arrival in ("a", "b", "c", "!d"):
            batcher.put(arrival)
        draining = asyncio.create_task(batcher.drain())
        await stage.until(lambda: stage.running)
        await settle()
        assert not draining.done()
        stage.let_go(10)
        async with asyncio.timeout(PATIENCE_S):
            await draining
        assert batcher.idle
        assert sorted(arrival for batch in stage.batches for arrival in batch) == ["!d", "a", "b", "c"]


async def test_draining_an_idle_batcher_ends_at_once():
    """`drain` returns immediately if no item is queued or running."""
    stage = Stage()
    async with running(stage, FOREVER) as batcher, asyncio.timeout(PATIENCE_S):
        await batcher.drain()


async def test_queued_suspected_poison_message_can_be_withdrawn():
    """A suspected poison message can be withdrawn from the batcher as long as it has not started to run."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True)) as batcher:
        batcher.put("a")
        await stage.until(lambda: stage.running == 1)
        batcher.put("!b")
        await settle()
        assert batcher.waiting == 1
        assert batcher.withdraw() == ["!b"]


async def test_drain_waits_for_a_late_suspected_poison_message():
    """A suspected poison message that arrives during a drain is run before the drain ends."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True)) as batcher:
        batcher.put("a")
        await stage.until(lambda: stage.running == 1)
        draining = asyncio.create_task(batcher.drain())
        await settle()
        batcher.put("!b")
        await settle()
        stage.let_go(2)
        async with asyncio.timeout(PATIENCE_S):
            await draining
        assert stage.batches == [["a"], ["!b"]]


async def test_waiting_items_can_be_withdrawn():
    """`withdraw` returns the waiting items in order and leaves running batches alone."""
    stage = Stage(hold=True)
    async with running(stage, FOREVER) as batcher:
        for arrival in "abcd":
            batcher.put(arrival)
        await stage.until(lambda: stage.running == 1)
        batcher.put("e")
        batcher.put("f")
        assert batcher.withdraw() == ["e", "f"]
        assert batcher.waiting == 0
        assert batcher.withdraw() == []
        assert batcher.in_flight == 1
        assert not batcher.idle


async def test_all_items_can_be_withdrawn_before_the_batcher_starts():
    """An unstarted batcher returns all its items, with suspected poison messages first."""
    batcher = Batcher(FOREVER, Stage().run_batch, on_crash=lambda _: None)
    for arrival in ("a", "!", "b"):
        batcher.put(arrival)
    assert batcher.waiting == 3
    assert batcher.withdraw() == ["!", "a", "b"]


async def test_last_progress_time_is_updated_when_a_batch_starts_or_ends():
    """The time of last progress, which the liveness check reads, is updated when a batch starts or ends."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True)) as batcher:
        before = time.monotonic()
        batcher.put("a")
        await stage.until(lambda: stage.running == 1)
        started = batcher.progress_at(NO_STEPS)
        stage.let_go()
        await stage.until(lambda: not stage.running)
        await settle()
        assert before < started < batcher.progress_at(NO_STEPS)


@pytest.mark.parametrize(("hung", "other", "stepping"), [("A", "b", "normal"), ("a", "B", "urgent")])
async def test_one_lane_does_not_hide_a_hang_in_the_other(hung, other, stepping):
    """Neither the other lane's batches nor its threads count as progress, and nor do expired jobs that pass."""
    ran = []

    async def run_batch(batch, slot):
        ran.extend(batch)
        slot.free_features_stage()
        if batch == [hung]:
            await asyncio.Event().wait()

    batcher = Batcher(BatchPolicy(), run_batch, on_crash=ran.append)
    task = asyncio.create_task(batcher.run())
    batcher.put(hung)
    await settle()
    hung_since = batcher.progress_at(NO_STEPS)
    batcher.put(other)
    batcher.put(2 * hung, left_s=-1)
    await until(lambda: 2 * hung in ran)

    assert sorted(ran) == sorted([hung, other, 2 * hung])
    assert batcher.progress_at(replace(NO_STEPS, **{stepping: time.monotonic()})) == hung_since
    task.cancel()
    await batcher.cancel()


async def test_small_items_overtake_those_that_exceed_the_batch_byte_limit():
    """A batch takes the first waiting item, plus any later items that fit within its byte limit.

    Items that do not fit keep their place in the queue.
    """
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True, max_bytes=16)) as batcher:
        for arrival in ("a", "b" * 12, "c" * 10, "d" * 11, "e", "f"):
            batcher.put(arrival)
        await stage.until(lambda: stage.running == 1)
        stage.leaves[0]()
        await stage.until(lambda: len(stage.batches) == 2)
        assert stage.batches == [["a", "b" * 12, "e", "f"], ["c" * 10]]


async def test_low_priority_batch_lets_other_batches_start_but_still_counts_as_running():
    """A large job that drops to low priority no longer counts towards the limit on concurrent batches.

    A drain, or a job that must run in isolation, still waits for the large job to finish.
    """
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(1, 0.0, eager=True), max_in_flight=1) as batcher:
        for arrival in ("a", "b"):
            batcher.put(arrival)
        await stage.until(lambda: stage.running == 1)
        stage.flight_exits[0]()
        await stage.until(lambda: stage.running == 2)
        assert batcher.in_flight == 2
        stage.flight_exits[1]()
        batcher.put("!c")
        await settle()
        assert not batcher.idle
        assert len(stage.batches) == 2
        stage.let_go(2)
        await stage.until(lambda: stage.batches[2:] == [["!c"]])


async def test_drop_method_removes_the_waiting_items_that_match_a_predicate():
    """`drop` discards the waiting items that match a predicate, such as those of a lost session."""
    stage = Stage(hold=True)
    async with running(stage, FOREVER) as batcher:
        for arrival in ("a", "b", "c"):
            batcher.put(arrival)
        batcher.withdraw(lambda arrival: arrival != "b")
        assert batcher.withdraw() == ["b"]


async def test_first_item_after_an_idle_period_resets_the_progress_time():
    """The first item after an idle period resets the time of last progress, but later items do not.

    Without the reset, a worker that had been idle would look stalled while its next batch fills.
    """
    async with running(Stage(), FOREVER) as batcher:
        before = time.monotonic()
        batcher.put("a")
        first = batcher.progress_at(NO_STEPS)
        batcher.put("b")
        assert batcher.progress_at(NO_STEPS) == first > before


async def test_urgent_batch_starts_beside_the_normal_ones():
    """It waits neither for the features stage nor for a place in flight, and holds up no normal batch either."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(max_batch_size=4), max_in_flight=1) as batcher:
        for arrival in "abcdef":
            batcher.put(arrival)
        await stage.until(lambda: stage.batches)
        for arrival in "ABCDE":
            batcher.put(arrival)
        await stage.until(lambda: len(stage.batches) == 2)
        stage.let_go()
        await stage.until(lambda: len(stage.batches) == 3)
        assert stage.batches[:2] == [list("abcd"), list("ABCD")]
        assert stage.batches[2][0] == "e"


@pytest.mark.parametrize(("first", "sizes"), [("a", [8, 8]), ("A", [2, 2])])
async def test_slow_batches_are_shortened_only_while_callers_are_near(monkeypatch, first, sizes):
    """Without urgent jobs, a backlog drains in full batches."""
    monkeypatch.setattr("worker.batch.plan.SHORT_BATCH_S", 1e-9)
    stage = Stage()
    async with running(stage, BatchPolicy(max_batch_size=8), max_in_flight=1) as batcher:
        for arrival in first * 8 + "b" * 16:
            batcher.put(arrival)
        await batcher.drain()
        assert [len(batch) for batch in stage.batches if "b" in batch][:2] == sizes


async def test_a_batching_window_is_filled_by_items_of_both_priorities():
    """They make one batch."""
    stage = Stage()
    async with running(stage, FOREVER) as batcher:
        for arrival in "abAc":
            batcher.put(arrival)
        await stage.until(lambda: stage.batches)
        assert stage.batches == [list("Aabc")]

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

from worker.batch.batcher import MicroBatcher
from worker.batch.plan import BatchPolicy

PATIENCE_S = 60.0


class Stage:
    """Batches that end on request, with a record of which ran at the same time."""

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
        """Run a batch like the pipeline."""
        self.batches.append(batch)
        self.leaves.append(slot.leave_features)
        self.flight_exits.append(slot.leave_flight)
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
        """Let batches end."""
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
    """A batcher with a fake stage; items that start with `!` are suspects."""
    batcher = MicroBatcher(
        replace(policy, max_in_flight=max_in_flight),
        stage.run_batch,
        is_suspect=lambda arrival: str(arrival).startswith("!"),
        size_of=len,
        on_crash=stage.crashes.append,
    )
    task = asyncio.create_task(batcher.run())
    try:
        yield batcher
    finally:
        stage.let_go(100)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


FOREVER = BatchPolicy(max_batch_size=4, max_wait=3600.0, eager=False)


async def test_a_full_batch_goes_at_once():
    """Four of four items do not wait; the fifth does."""
    stage = Stage()
    async with running(stage, FOREVER) as batcher:
        for arrival in "abcde":
            batcher.put(arrival)
        await stage.until(lambda: stage.batches and not stage.running)
        await settle()
        assert stage.batches == [list("abcd")]
        assert batcher.waiting == 1


async def test_an_incomplete_batch_goes_after_max_wait():
    """The batch starts when its first item has waited long enough."""
    stage = Stage()
    async with running(stage, BatchPolicy(4, 0.05, eager=False)) as batcher:
        batcher.put("a")
        batcher.put("b")
        await settle()
        assert stage.batches == []
        await stage.until(lambda: stage.batches)
        assert stage.batches == [["a", "b"]]


async def test_an_eager_batcher_makes_a_lone_arrival_wait_for_nothing():
    """If the stage is free, a single item starts at once."""
    stage = Stage()
    async with running(stage, BatchPolicy(4, 3600.0, eager=True)) as batcher:
        batcher.put("a")
        await stage.until(lambda: stage.batches)
        assert stage.batches == [["a"]]


async def test_arrivals_gather_while_the_stage_is_busy():
    """Under load batches fill up: items that arrived while the stage was busy go together."""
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


async def test_a_batch_frees_the_stage_for_itself_alone():
    """Leaving the stage twice, or after the end, does not free it for a third batch."""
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


async def test_a_batch_that_never_says_so_frees_the_stage_by_its_end():
    """A batch that ends early does not block the stage."""
    stage = Stage()
    async with running(stage, BatchPolicy(1, 0.0, eager=True)) as batcher:
        batcher.put("a")
        batcher.put("b")
        await stage.until(lambda: len(stage.batches) == 2)


async def test_no_more_batches_run_than_may():
    """A free stage does not start a third batch if two are allowed."""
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


async def test_a_suspect_runs_alone_with_nothing_beside():
    """A suspect waits for running batches, and nothing starts until it has ended."""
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


async def test_a_crash_of_a_batch_stops_nothing():
    """The exception is reported, and the next batch runs."""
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


async def test_a_crash_of_a_suspect_stops_nothing():
    """The same for a suspect, which the dispatcher itself waits for."""
    stage = Stage()
    async with running(stage, BatchPolicy(1, 0.0, eager=True)) as batcher:
        stage.error = ValueError("a bug")
        batcher.put("!a")
        batcher.put("b")
        await stage.until(lambda: len(stage.batches) == 2)
        assert len(stage.crashes) == 1


async def test_drain_waits_for_all_that_waits_and_runs():
    """After a drain nothing is left; waiting suspects are run, too."""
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
    """There is nothing to wait for."""
    stage = Stage()
    async with running(stage, FOREVER) as batcher, asyncio.timeout(PATIENCE_S):
        await batcher.drain()


async def test_a_suspect_that_waits_for_others_is_still_held():
    """A suspect counts as waiting until it runs, for drains and for withdrawals."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True)) as batcher:
        batcher.put("a")
        await stage.until(lambda: stage.running == 1)
        batcher.put("!b")
        await settle()
        assert batcher.waiting == 1
        assert batcher.withdraw() == ["!b"]


async def test_a_drain_does_not_overlook_a_suspect():
    """A drain also waits for a suspect that arrives later."""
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


async def test_what_waits_can_be_withdrawn():
    """Suspects come first, then the others in order; running batches go on."""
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


async def test_before_it_runs_everything_can_be_withdrawn():
    """A batcher that was never started returns everything, suspects first."""
    batcher = MicroBatcher(
        FOREVER, Stage().run_batch, is_suspect=lambda a: a == "!", size_of=len, on_crash=lambda _: None
    )
    for arrival in ("a", "!", "b"):
        batcher.put(arrival)
    assert batcher.waiting == 3
    assert batcher.withdraw() == ["!", "a", "b"]


async def test_progress_is_noted_when_batches_start_and_end():
    """The liveness check sees the start and end of a batch."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True)) as batcher:
        batcher.progress_at = 0.0
        batcher.put("a")
        await stage.until(lambda: stage.running == 1)
        assert batcher.progress_at > 0
        batcher.progress_at = 0.0
        stage.let_go()
        await stage.until(lambda: not stage.running)
        await settle()
        assert batcher.progress_at > 0


async def test_small_arrivals_overtake_what_a_batch_has_no_room_for():
    """A batch takes the first item and later ones that fit its size; skipped items keep their place."""
    stage = Stage(hold=True)
    async with running(stage, BatchPolicy(4, 0.0, eager=True, max_bytes=16)) as batcher:
        for arrival in ("a", "B" * 12, "C" * 10, "D" * 11, "e", "f"):
            batcher.put(arrival)
        await stage.until(lambda: stage.running == 1)
        stage.leaves[0]()
        await stage.until(lambda: len(stage.batches) == 2)
        assert stage.batches == [["a", "B" * 12, "e", "f"], ["C" * 10]]


async def test_a_batch_at_low_priority_holds_up_no_other_but_a_drain():
    """Large jobs that yield do not occupy the stage, but drains and suspects wait for them."""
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


async def test_what_waits_in_vain_is_dropped():
    """Suspects and other items of a lost session are removed."""
    stage = Stage(hold=True)
    async with running(stage, FOREVER) as batcher:
        for arrival in ("a", "b", "c"):
            batcher.put(arrival)
        batcher.drop(lambda arrival: arrival != "b")
        assert batcher.withdraw() == ["b"]


async def test_idle_time_does_not_count_against_a_job_in_the_window():
    """Otherwise the worker would look dead during the window. Later arrivals are no progress."""
    async with running(Stage(), FOREVER) as batcher:
        batcher.progress_at = 0.0
        batcher.put("a")
        first = batcher.progress_at
        batcher.put("b")
        assert batcher.progress_at == first > 0.0

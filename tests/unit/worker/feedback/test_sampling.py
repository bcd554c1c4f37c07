"""Which answered jobs are measured, and when."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.support.waiting import until
from worker.feedback import sampling
from worker.feedback.sampling import Sampler


def answer(size=1000):
    """Return what the sampler reads of an answer."""
    return SimpleNamespace(located=SimpleNamespace(delivery=SimpleNamespace(dataset=bytes(size))))


class Desk:
    """A sampler on a clock that the test sets."""

    def __init__(self, monkeypatch, measuring_s):
        self.now, self.callers_wait, self.measured = 0.0, False, []
        self.sampler = Sampler(self.measured.append, lambda: self.callers_wait, lambda: self.now)
        monkeypatch.setattr(sampling, "time", SimpleNamespace(thread_time=lambda: len(self.measured) * measuring_s))


def test_measuring_keeps_to_its_share_of_the_time(monkeypatch):
    """A worker with 1,000 jobs per second measures 10 of them at 1 ms each. One with few jobs measures nearly all."""
    desk = Desk(monkeypatch, 0.001)

    def count(seconds, per_second):
        before = len(desk.measured)
        for _ in range(seconds * per_second):
            desk.now += 1 / per_second
            desk.sampler.offer([answer()])
        return len(desk.measured) - before

    assert count(1000, 1) > 950
    count(10, 1000)
    assert count(10, 1000) == pytest.approx(100, rel=0.1)


@pytest.mark.parametrize(("batch", "chosen"), [(2, 20), (32, 10)])
async def test_jobs_of_a_busy_worker_are_measured_in_its_next_pause(monkeypatch, batch, chosen):
    """Of each full batch, only one job is measured, even if a rest has saved up time for more."""
    desk = Desk(monkeypatch, 0.0)
    running = asyncio.create_task(desk.sampler.run())
    for _ in range(10):
        desk.now += 0.1
        desk.sampler.offer([answer()] * batch)
    await asyncio.sleep(0.05)
    assert not desk.measured
    desk.now += 0.3
    await until(lambda: not desk.sampler._put_off, "the pause")
    assert len(desk.measured) == chosen
    running.cancel()


@pytest.mark.parametrize(("size", "held"), [(1 << 20, 16), (1000, 64)])
async def test_a_burst_is_measured_once_no_caller_waits(monkeypatch, size, held):
    """The jobs keep their order. Only 16 MiB of large ones are held, and only 64 small ones."""
    desk, burst = Desk(monkeypatch, 0.001), [answer(size) for _ in range(80)]
    running = asyncio.create_task(desk.sampler.run())
    desk.callers_wait = True
    for each in burst:
        desk.sampler.offer([each])
    desk.now += 1
    await asyncio.sleep(0.05)
    assert not desk.measured
    desk.callers_wait = False
    await until(lambda: not desk.sampler._put_off, "the measurements")
    assert [id(job) for job in desk.measured] == [id(each.located) for each in burst[:held]]
    running.cancel()


async def test_a_worker_that_always_has_callers_still_measures_a_little(monkeypatch):
    """It does not spend the saved time on them."""
    desk = Desk(monkeypatch, 0.004)
    running = asyncio.create_task(desk.sampler.run())
    desk.callers_wait = True
    desk.sampler.offer([answer()] * 20)
    desk.now += 3
    await until(lambda: not desk.sampler._put_off, "the end of the wait")
    assert len(desk.measured) == 3
    running.cancel()


def test_a_worker_whose_batches_never_stop_keeps_measuring_within_its_share(monkeypatch):
    """In 100 s without a pause, measurements of 1 ms take at most 1 % of the time, and at least a third of that."""
    desk = Desk(monkeypatch, 0.001)
    for _ in range(5000):
        desk.now += 0.02
        desk.sampler.offer([answer()] * 10)
        while desk.sampler._put_off and desk.sampler._take_next():
            pass
    assert 333 < len(desk.measured) <= 1000

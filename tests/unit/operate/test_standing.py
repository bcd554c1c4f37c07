"""When a worker stands aside, and when it returns."""

import pytest

from heimdall.wire.control import Slowness
from worker.amqp.delays import Delay, DelayMeter
from worker.operate.standing import Standing

FAST, SLOW = [0.02, 0.03], 0.6


def history(delays, others=FAST):
    """Observe one delay each second. A worker that stands aside has no jobs. Return the seconds when it did."""
    standing, aside = Standing(), []
    for second, delay in enumerate(delays):
        standing.observe(second, None if standing.is_aside else delay, others)
        aside += [second] * standing.is_aside
    return aside


def test_slow_worker_stands_aside_within_seconds_and_seldom_tries_again():
    """Its tries take under 5 % of the time."""
    aside = history([SLOW] * 300)
    assert aside[0] == 2
    assert len(aside) > 0.95 * 300


def test_recovered_worker_returns_by_itself_and_stays():
    """That takes at most a minute, however long it was slow."""
    assert history([SLOW] * 300 + [0.02] * 200)[-1] <= 361


@pytest.mark.parametrize(
    ("delays", "others"),
    [
        pytest.param([SLOW] * 20, [], id="only one"),
        pytest.param([5.0] * 20, [4.0, 3.0], id="all behind"),
        pytest.param([0.1] * 20, [0.002], id="slower, but fast"),
        pytest.param([0.02, SLOW, SLOW, None, None] * 4, FAST, id="bursts"),
        pytest.param([SLOW] * 20, [0.02, SLOW, SLOW], id="one other is much faster"),
    ],
)
def test_worker_keeps_its_share(delays, others):
    """Standing aside would not help here."""
    assert not history(delays, others)


def test_worker_returns_at_once_if_the_others_cannot_carry_its_share():
    """They have become slower than it was."""
    standing = Standing()
    for second in range(3):
        standing.observe(second, SLOW, FAST)
    assert standing.is_aside
    standing.observe(3, None, [1.0, 2.0])
    assert not standing.is_aside


@pytest.mark.parametrize(
    ("second", "delay", "is_slow"), [(32, None, True), (32, SLOW, True), (32, 0.02, False), (45, None, False)]
)
def test_worker_is_still_named_while_it_tries_its_share_again(second, delay, is_slow):
    """That lasts until a job shows its recovery, or until no job has come for a while."""
    standing = Standing()
    for earlier in range(3):
        standing.observe(earlier, SLOW, FAST)
    standing.observe(30, None, FAST)
    assert not standing.is_aside
    standing.observe(second, delay, FAST)
    assert standing.is_slow(second) == is_slow


@pytest.mark.parametrize(
    ("delays", "reported"),
    [
        ([6.0] * 20 + [0.1, 1.0, 2.0], 6.0),
        ([6.0] * 20 + [0.1] * 20, 0.1),
        ([0.1] * 9 + [6.0, 0.1], 0.1),
        ([0.1, 6.0], 6.0),
    ],
    ids=["just emptied", "overload is over", "one burst", "falling behind"],
)
def test_overloaded_worker_that_has_just_emptied_does_not_make_the_others_look_slow(delays, reported):
    """A rise is reported at once, but the end of a long overload only when it has lasted."""
    standing = Standing()
    for second, delay in enumerate(delays):
        standing.observe(second, delay, [6.0, 6.0])
    assert standing.to_report(delays[-1]) == reported


def test_delay_includes_the_wait_on_the_link_and_the_transfer():
    """No publisher's clock is involved."""
    meter = DelayMeter()
    meter.arrived(1, began_at=10.0, now=10.5)
    meter.left([1], now=10.75)
    assert meter.read(11.0, queued_s=2.0) == Delay(total_s=2.75, link_s=2.5)
    assert meter.read(12.0, queued_s=2.0) is None


def test_unfinished_job_is_news_only_once():
    """A worker that finishes nothing is noticed as long as it gets jobs, but one long job is not held against it."""
    meter = DelayMeter()
    meter.arrived(1, began_at=0.5, now=0.5)
    assert [meter.read(second, 0.0) for second in (1, 2, 3)] == [None, Delay(1.5, 0.0), None]
    meter.forget([1])
    meter.arrived(2, began_at=3.5, now=3.5)
    assert [meter.read(second, 0.0) for second in (4, 5)] == [None, Delay(1.5, 0.0)]


@pytest.mark.parametrize(("link_s", "is_named"), [(0.8, True), (0.01, False)])
def test_long_round_trip_is_named_as_the_link(link_s, is_named):
    """A job needs two round trips, of which the link's figure shows one."""
    assert ("on the link" in str(Slowness(delay_s=1.63, link_s=link_s, others_s=0.02))) == is_named

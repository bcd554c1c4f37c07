"""How carefully a new session starts, depending on how the previous ones ended."""

from worker.amqp.broker import MAX_PAUSE_S, ReconnectPolicy, SessionEnd
from worker.amqp.topology import DELIVERY_LIMIT

PREFETCH = 128


def test_a_session_that_did_its_work_makes_nobody_cautious():
    """After a broker restart there is no pause, but there is one if the broker ends each session at once."""
    caution = ReconnectPolicy(PREFETCH)
    assert caution.after(SessionEnd(600, delivered=1000, settled=990)) == 0
    assert caution.after(SessionEnd(600)) == 0
    assert caution.after(SessionEnd(1)) > 0
    assert caution.one_by_one == 0


def test_what_cannot_be_delivered_is_reached_one_by_one():
    """The messages delivered with it are settled one by one, and the delivery limit is reached within seconds."""
    caution = ReconnectPolicy(PREFETCH)
    assert caution.after(SessionEnd(600, delivered=1000, settled=900, undeliverable=True)) < 1
    assert caution.one_by_one == PREFETCH
    assert sum(caution.after(SessionEnd(0.1, undeliverable=True)) for _ in range(DELIVERY_LIMIT)) < 10
    assert caution.one_by_one == PREFETCH


def test_a_limit_that_never_comes_is_not_run_against_for_ever():
    """For a queue without a delivery limit, the worker does not reconnect many times a second."""
    caution = ReconnectPolicy(PREFETCH)
    pauses = [caution.after(SessionEnd(0.1, undeliverable=True)) for _ in range(3 * DELIVERY_LIMIT)]
    assert pauses[-1] == MAX_PAUSE_S


def test_sessions_that_settle_nothing_come_ever_more_rarely():
    """This keeps good jobs below the delivery limit; a settled job ends the pauses."""
    caution = ReconnectPolicy(PREFETCH)
    pauses = [caution.after(SessionEnd(1, delivered=1)) for _ in range(DELIVERY_LIMIT)]
    assert pauses == sorted(pauses)
    assert pauses[0] > 0.5
    assert sum(pauses) > 60 * 10
    assert caution.one_by_one == 1
    assert caution.after(SessionEnd(60, delivered=50, settled=50)) == 0
    assert caution.one_by_one == 0


def test_a_refused_publish_makes_cautious_though_jobs_were_settled():
    """The next session takes one job at a time until one is settled."""
    caution = ReconnectPolicy(PREFETCH)
    assert caution.after(SessionEnd(600, delivered=1000, settled=900, refused=True)) > 0.5
    assert caution.one_by_one == 1

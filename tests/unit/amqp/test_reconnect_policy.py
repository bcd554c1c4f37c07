"""Tests of the reconnect delay and prefetch limit that follow each kind of session failure."""

from worker.amqp.broker import MAX_PAUSE_S, ReconnectPolicy, SessionEnd
from worker.amqp.topology import DELIVERY_LIMIT

PREFETCH = 128


def test_reconnect_after_a_healthy_session_is_immediate():
    """The worker reconnects at once after a long-lived session, but waits if the session ended immediately."""
    caution = ReconnectPolicy(PREFETCH)
    assert caution.after(SessionEnd(600, delivered=1000, settled=990)) == 0
    assert caution.after(SessionEnd(600)) == 0
    assert caution.after(SessionEnd(1)) > 0
    assert caution.one_by_one == 0


def test_undeliverable_message_switches_to_one_job_at_a_time():
    """The worker takes one job at a time, so the undeliverable message reaches its delivery limit within seconds."""
    caution = ReconnectPolicy(PREFETCH)
    assert caution.after(SessionEnd(600, delivered=1000, settled=900, undeliverable=True)) < 1
    assert caution.one_by_one == PREFETCH
    assert sum(caution.after(SessionEnd(0.1, undeliverable=True)) for _ in range(DELIVERY_LIMIT)) < 10
    assert caution.one_by_one == PREFETCH


def test_reconnects_back_off_if_the_queue_has_no_delivery_limit():
    """For a queue without a delivery limit, the worker does not reconnect many times a second."""
    caution = ReconnectPolicy(PREFETCH)
    pauses = [caution.after(SessionEnd(0.1, undeliverable=True)) for _ in range(3 * DELIVERY_LIMIT)]
    assert pauses[-1] == MAX_PAUSE_S


def test_backoff_grows_while_sessions_settle_no_jobs():
    """Reconnect delays grow, so that valid jobs do not reach the delivery limit.

    A successful session resets the delay.
    """
    caution = ReconnectPolicy(PREFETCH)
    pauses = [caution.after(SessionEnd(1, delivered=1)) for _ in range(DELIVERY_LIMIT)]
    assert pauses == sorted(pauses)
    assert pauses[0] > 0.5
    assert sum(pauses) > 60 * 10
    assert caution.one_by_one == 1
    assert caution.after(SessionEnd(60, delivered=50, settled=50)) == 0
    assert caution.one_by_one == 0


def test_rejected_publish_triggers_backoff_even_after_settled_jobs():
    """After a rejected publish, the next session takes jobs one at a time until it has settled a job."""
    caution = ReconnectPolicy(PREFETCH)
    assert caution.after(SessionEnd(600, delivered=1000, settled=900, refused=True)) > 0.5
    assert caution.one_by_one == 1

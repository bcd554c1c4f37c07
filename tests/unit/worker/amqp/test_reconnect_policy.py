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


def test_worker_takes_one_job_at_a_time_after_an_undeliverable_message():
    """After the broker fails to deliver a message, the worker takes one job at a time.

    The undeliverable message then reaches its delivery limit within seconds.
    """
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


def test_reconnect_delay_grows_while_connections_fail_before_any_job_is_settled():
    """The reconnect delay grows as long as each AMQP session fails before it settles a job.

    This keeps valid jobs from reaching the delivery limit. A successful session resets the delay.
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
    """After the broker rejects a publish, the worker waits before reconnecting, even if it had settled jobs.

    The next AMQP session takes jobs one at a time until it has settled a job.
    """
    caution = ReconnectPolicy(PREFETCH)
    assert caution.after(SessionEnd(600, delivered=1000, settled=900, refused=True)) > 0.5
    assert caution.one_by_one == 1

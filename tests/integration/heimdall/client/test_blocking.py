"""Tests of `BlockingClient` with busy callers, multiple threads and forked processes."""

import asyncio
import os
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import heimdall
from heimdall.testing import LocalClient
from tests.promises.answers import CORPUS
from tests.support.services import NOBODY
from tests.support.stack import management
from tests.support.waiting import PATIENCE_S, wait_until

CAPTURE = heimdall.load(CORPUS / "scene.sigmf-meta").capture


@pytest.fixture
def unanswered_url(amqp_url, broker, vhost):
    """Return the URL of a broker that queues jobs but has no worker."""
    management(broker, "PUT", f"/exchanges/{vhost}/heimdall.iq", {"type": "direct", "durable": True})
    management(broker, "PUT", f"/queues/{vhost}/jobs", {"durable": True})
    management(broker, "POST", f"/bindings/{vhost}/e/heimdall.iq/q/jobs", {"routing_key": "localize"})
    return amqp_url


def test_threads_sharing_a_client_each_get_their_own_result():
    """Each thread receives the result of its own job."""
    ids = [f"job-{number}" for number in range(8)]
    with heimdall.BlockingClient(LocalClient()) as client, ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda job_id: client.locate(CAPTURE, job_id=job_id).job_id, ids)) == ids


def test_locate_many_iterates_its_input_in_the_calling_thread():
    """`locate_many` iterates over its input in the calling thread.

    Otherwise a generator that blocks while waiting for a recording would stall the connection thread.
    """
    local = LocalClient()

    def recordings():
        assert threading.current_thread() is caller
        yield CAPTURE
        wait_until(lambda: local.jobs and local.jobs[0].outcome)
        yield CAPTURE

    caller = threading.current_thread()
    with heimdall.BlockingClient(local) as client:
        assert client.locate_many(recordings()) == [job.outcome for job in local.jobs]
    assert len(local.jobs) == 2


@pytest.mark.slow
def test_connection_stays_open_while_the_caller_is_busy(unanswered_url, broker, vhost):
    """Heartbeats continue while the caller sleeps, so the broker does not drop the connection."""

    def connections():
        return [connection["name"] for connection in management(broker, "GET", f"/vhosts/{vhost}/connections")]

    with heimdall.BlockingClient(f"{unanswered_url}?heartbeat=2", connect_timeout=PATIENCE_S) as client:
        before = wait_until(connections)
        time.sleep(9)
        assert client.publish(CAPTURE, job_id="late") == "late"
        assert connections() == before


def test_closing_the_client_aborts_calls_in_other_threads(unanswered_url, broker, vhost):
    """Closing the client makes both pending and later calls raise an error."""
    peek = {"count": 1, "ackmode": "ack_requeue_true", "encoding": "base64", "truncate": 1}
    with ThreadPoolExecutor() as threads:
        with heimdall.BlockingClient(unanswered_url, connect_timeout=PATIENCE_S) as client:
            waiting = threads.submit(client.locate, CAPTURE, timeout=2 * PATIENCE_S)
            wait_until(lambda: management(broker, "POST", f"/queues/{vhost}/jobs/get", peek))
        with pytest.raises(heimdall.HeimdallError, match="closed"):
            waiting.result()
    with pytest.raises(heimdall.HeimdallError, match="closed"):
        client.locate_many([CAPTURE])


def test_a_failed_connection_leaves_no_thread():
    """A failed `open` raises `BrokerUnreachable` and stops the client's background thread."""
    before = set(threading.enumerate())
    with pytest.raises(heimdall.BrokerUnreachable):
        heimdall.BlockingClient(f"amqp://{NOBODY}/", connect_timeout=0.1).open()
    assert "heimdall-client" not in {thread.name for thread in set(threading.enumerate()) - before}


def test_misusing_the_client_raises_a_clear_error_instead_of_hanging(monkeypatch):
    """Calling before `open`, opening twice and calling after a fork each raise a clear error."""
    client = heimdall.BlockingClient(LocalClient())
    with pytest.raises(heimdall.HeimdallError, match="not open"):
        client.locate(CAPTURE)
    with client, monkeypatch.context() as forked:
        with pytest.raises(heimdall.HeimdallError, match="opened only once"):
            client.open()
        forked.setattr(os, "getpid", os.getppid)
        with pytest.raises(heimdall.HeimdallError, match="open a new client in each process"):
            client.locate(CAPTURE)


def test_publish_many_reads_its_input_in_the_calling_thread(unanswered_url):
    """Every job is confirmed, and the ids come back in the order of the input."""
    caller, ids, confirmed = threading.current_thread(), [f"job-{number}" for number in range(5)], []

    def recordings():
        for job_id in ids:
            assert threading.current_thread() is caller
            yield heimdall.Transmission(job_id, CAPTURE, job_id=job_id)

    with heimdall.BlockingClient(unanswered_url, connect_timeout=PATIENCE_S) as client:
        assert client.publish_many(recordings(), outstanding=2, confirmed=confirmed.append, patience_s=None) == ids
    assert sorted(confirmed) == ids


def test_connect_timeout_applies_to_a_given_client():
    """The error names the limit that was in force."""
    patient = heimdall.HeimdallClient(f"amqp://{NOBODY}/", connect_timeout=PATIENCE_S)
    with pytest.raises(heimdall.BrokerUnreachable, match=r"within 0\.\d+ s"):
        heimdall.BlockingClient(patient, connect_timeout=0.2).open()


def test_ctrl_c_cancels_the_call_and_leaves_the_client_usable():
    """After Ctrl-C, the call does not go on in the background."""
    cancelled, interrupted, caller = threading.Event(), threading.Event(), threading.get_ident()

    class Interrupted(LocalClient):
        async def locate(self, *_, **__):
            wait_until(lambda: sys._current_frames()[caller].f_code.co_name == "wait")
            try:
                while True:  # A thread misses a signal that comes just before it blocks.
                    signal.pthread_kill(caller, signal.SIGINT)
                    await asyncio.sleep(0.05)
            finally:
                cancelled.set()

    def interrupt_once(*_):
        if not interrupted.is_set():
            interrupted.set()
            raise KeyboardInterrupt

    usual = signal.signal(signal.SIGINT, interrupt_once)
    try:
        with heimdall.BlockingClient(Interrupted()) as client:
            with pytest.raises(KeyboardInterrupt):
                client.locate(CAPTURE)
            assert cancelled.wait(PATIENCE_S)
            assert client.publish(CAPTURE, job_id="next") == "next"
    finally:
        signal.signal(signal.SIGINT, usual)

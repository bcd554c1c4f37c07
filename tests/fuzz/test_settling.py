"""A state machine that checks that each job is settled once, in any order of deliveries and faults."""

import asyncio
import json
import tempfile
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule
from structlog.testing import capture_logs

from heimdall.wire.problems import ERROR_TABLE, Disposition, ErrorCode
from tests.fuzz.memory import PREFETCH, MemoryBroker, MemoryStore
from tests.support.graphs import Shape, load, tone
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import counter
from worker.amqp import dead_letters
from worker.amqp.flow import Flow
from worker.batch.fallback.fault_check import FaultCheck
from worker.batch.fallback.version_monitor import VersionMonitor
from worker.batch.intake import ticket_of
from worker.batch.pipeline import Pipeline
from worker.batch.plan import BatchPolicy, ComputeLimits
from worker.batch.scheduling.batcher import MicroBatcher
from worker.batch.settle import AnswerPolicy, Settler
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models
from worker.telemetry.metrics import Metrics

MAX_BATCH = 4
IN_FLIGHT = 3
QUIET_S = 60.0
QUIET, LOUD = tone(0), tone(0, amplitude=1000.0)
KINDS = {
    "sound": {"body": QUIET},
    "poison": {"body": LOUD},
    "cut": {"body": QUIET[:-3]},
    "expired": {"body": QUIET, "headers": {"deadline_ms": 1}},
    "bug": {"body": QUIET},
    "gone": {"body": QUIET, "reply_to": "amq.gen-gone"},
    "refused": {"body": QUIET, "reply_to": "heimdall.dead"},
    "nameless": {"body": QUIET, "message_id": "no name"},
}
_versions = {}


@pytest.fixture(autouse=True)
def quiet():
    """Disable logging, as formatting the tracebacks of deliberate bugs takes time."""
    with capture_logs():
        yield


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    """Offer a refused letter again soon, and never give it up, however slow the machine is."""
    monkeypatch.setattr(dead_letters, "_PAUSE_S", 0.005)
    monkeypatch.setattr(dead_letters, "PATIENCE_S", 3600.0)


def versions():
    """Return two cached model versions. The first fails on high-amplitude recordings and the second does not."""
    if not _versions:
        for number, shape in (("7", Shape(fails_above=0.0)), ("8", Shape())):
            with tempfile.TemporaryDirectory() as directory:
                _versions[number] = load(Path(directory), shape, version=number)
    return _versions["7"], _versions["8"]


class Settling(RuleBasedStateMachine):
    """State machine that runs the worker's pipeline against an in-memory broker and store, with random faults."""

    def __init__(self):
        super().__init__()
        self.loop = asyncio.new_event_loop()
        self.sent = {}
        self.loop.run_until_complete(self._build())

    async def _build(self):
        self.fragile, self.sturdy = versions()
        self.broker, self.store, self.flow, metrics = MemoryBroker(), MemoryStore(), Flow(), Metrics()
        self.crashes = []
        check = FaultCheck(self._load_previous, ComputeLimits(MAX_BATCH))
        self.monitor = VersionMonitor(self._replace, check.evidence, metrics)
        self.models = Models(self.monitor.forget)
        self.models.replace(Rollout(self.fragile))
        settler = Settler(self.store, counter(metrics), AnswerPolicy("w-1", "heimdall", True, 10.0))
        self.dead_letters = settler.dead_letters
        self.pipeline = Pipeline(self.models, settler, self.monitor, counter(metrics), ComputeLimits(MAX_BATCH))
        self.batcher = MicroBatcher(
            BatchPolicy(MAX_BATCH, 0.002, eager=True, max_in_flight=IN_FLIGHT),
            self.pipeline.run,
            on_crash=self.crashes.append,
        )
        self.running = self.loop.create_task(self.batcher.run())

    async def _load_previous(self):
        return self.sturdy

    async def _replace(self, version, reason):
        """Roll back a faulty model version, as a real worker would."""
        if version is self.models.current.primary:
            self.models.replace(Rollout(self.sturdy))

    def _let(self, seconds):
        self.loop.run_until_complete(asyncio.sleep(seconds))

    @initialize(kinds=st.lists(st.sampled_from(sorted(KINDS)), max_size=10))
    def arrive(self, kinds):
        """Publish the initial jobs at the start of a test run."""
        for kind in kinds:
            self.publish(kind)

    def publish(self, kind):
        """Publish a job of the given kind with a new id."""
        number = len(self.sent)
        self._send(kind, **({"message_id": f"{kind}-{number}"} | KINDS[kind]))

    @rule(which=st.integers(0, 100), same=st.booleans())
    def publish_again(self, which, same):
        """Publish a job that reuses an earlier id, with either the same or a different body."""
        if self.sent:
            before = list(self.sent.values())[which % len(self.sent)]
            body = before.body if same else tone(which + 1)
            self._send("again", message_id=before.message_id, body=body, headers=dict(before.headers))

    def _send(self, kind, **message):
        correlation_id = f"{kind}-{len(self.sent)}"
        defaults = {"reply_to": "amq.gen-x", "correlation_id": correlation_id, "user_id": "alice"}
        job = sigmf_message(1, **(defaults | message))
        self.sent[correlation_id] = job
        self.broker.publish(job)

    @rule(kinds=st.lists(st.sampled_from(sorted(KINDS)), max_size=6), milliseconds=st.sampled_from([0, 0, 1, 5]))
    def deliver(self, kinds, milliseconds):
        """Publish more jobs and, unless consumption is paused, deliver as many as the prefetch limit allows."""
        for kind in kinds:
            self.publish(kind)
        if self.flow.open:
            for job in self.broker.deliver():
                self.batcher.put(ticket_of(job))
        self._let(milliseconds / 1000)

    @rule(milliseconds=st.sampled_from([0, 1, 20]))
    def work(self, milliseconds):
        """Run the event loop for the given time."""
        self._let(milliseconds / 1000)

    @rule()
    def lose_the_session(self):
        """Drop the broker connection, whatever is in progress."""
        self.broker.session.lose("cut")

    @rule()
    def lose_a_confirm(self):
        """Make the fake broker omit the publisher confirm for the next message."""
        self.broker.confirms_fail = True

    @rule(letters=st.integers(1, 3))
    def refuse_dead_letters(self, letters):
        """Make the dead-letter queue reject the next messages."""
        self.broker.dead_refusals = letters

    @rule(calls=st.integers(1, 3))
    def store_away(self, calls):
        """Simulate a Redis outage by making the given number of upcoming operations fail."""
        self.store.away = calls

    @rule()
    def swap(self):
        """Switch back to the model version that fails on high-amplitude recordings."""
        self.models.replace(Rollout(self.fragile))

    @rule(milliseconds=st.sampled_from([0, 5]))
    def pause_and_resume(self, milliseconds):
        """Pause consumption briefly, then resume it."""
        self.flow.stop("paused")
        self.deliver([], milliseconds)
        self.flow.clear("paused")

    @rule()
    def drain(self):
        """Pause consumption and wait until no job is in progress."""
        self.flow.stop("paused")
        for holder in (self.batcher, self.dead_letters):
            self.loop.run_until_complete(asyncio.wait_for(holder.drain(), QUIET_S))
        assert not self.broker.session.unacked
        assert len(self.broker.session.ledger) == 0
        self.flow.clear("paused")

    @rule()
    def withdraw(self):
        """Requeue the waiting jobs, as a worker does when its shutdown grace period ends."""
        for job in self.batcher.withdraw():
            job.session.release([job.message])

    @invariant()
    def nothing_is_settled_twice(self):
        """Check that no delivery tag is acked or nacked twice, and that no job is acknowledged twice."""
        assert self.broker.unknown_tags == []
        assert max(self.broker.settled.values(), default=1) == 1
        assert max(self.broker.acked.values(), default=1) == 1

    @invariant()
    def the_ledger_and_the_broker_agree(self):
        """Check that worker and broker agree on the unacknowledged messages, and that the prefetch limit holds."""
        session = self.broker.session
        assert {tag for tag in range(1, session.tags + 1) if tag in session.ledger} == set(session.unacked)
        assert len(session.unacked) <= PREFETCH

    @invariant()
    def nothing_is_acknowledged_unanswered(self):
        """Check that every acknowledged job with a valid reply queue has received a reply."""
        for correlation_id in self.broker.acked:
            assert self.sent[correlation_id].reply_to != "amq.gen-x" or self.broker.replies.get(correlation_id)

    def teardown(self):
        """Clear all faults, let the work finish, and check that every job was acknowledged and has an outcome."""
        try:
            self.loop.run_until_complete(asyncio.wait_for(self._until_quiet(), QUIET_S))
            self._check_end()
        finally:
            self.loop.run_until_complete(self._close())
            self.loop.close()

    async def _until_quiet(self):
        self.store.away, self.broker.confirms_fail, self.broker.dead_refusals = 0, False, 0
        while self.broker.queue or self.broker.session.unacked or not self.batcher.idle:
            for job in self.broker.deliver():
                self.batcher.put(ticket_of(job))
            await asyncio.sleep(0.001)

    def _check_end(self):
        self.nothing_is_settled_twice()
        self.nothing_is_acknowledged_unanswered()
        assert self.crashes == []
        for session, tag in self.broker.delivered:
            assert self.broker.settled[session.number, tag] == 1 or session.lost.is_set(), (session.number, tag)
        assert set(self.broker.acked) == set(self.sent)
        self._check_failed()
        named = {message.message_id for message in self.sent.values()} - {"no name"}
        assert set(self.store.outcomes) == named

    def _check_failed(self):
        """Check that every failed job was dead-lettered if its error code requires that."""
        lettered = {self.sent[correlation_id].message_id for correlation_id in self.broker.dead}
        for correlation_id, bodies in self.broker.replies.items():
            code = json.loads(bodies[-1]).get("code")
            if code == ErrorCode.JOB_ID_CONFLICT:
                assert self.broker.dead[correlation_id]
            elif code and ERROR_TABLE[ErrorCode(code)].disposition is Disposition.DEAD:
                assert self.sent[correlation_id].message_id in lettered

    async def _close(self):
        self.running.cancel()
        await asyncio.gather(self.running, return_exceptions=True)
        await self.dead_letters.close()
        await self.monitor.close()
        self.pipeline.close()


TestSettling = Settling.TestCase
TestSettling.settings = settings(max_examples=30, stateful_step_count=30, deadline=None)
TestSettling.__doc__ = "In any order of events, each delivery is acked or nacked once unless its connection is lost."

"""How the settler stores, answers and acknowledges jobs. tests/fuzz/test_settling.py adds faults in any order."""

from unittest.mock import AsyncMock, MagicMock

from heimdall.errors.jobs import Expired, MalformedIq, NoCommonSignal, ReceiverMismatch
from tests.fuzz.memory import MemoryBroker, MemoryStore
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import counter, delivered
from tests.support.waiting import until
from worker.amqp import dead_letters
from worker.amqp.protocol.publishing import Confirm
from worker.batch.admission import refuse
from worker.batch.settle import AnswerPolicy, Settler

POLICY = AnswerPolicy("w", "heimdall", events_enabled=False, stale_after_s=10.0)


def taken(broker, **message):
    """Publish a job that asks for a reply, and return its delivery."""
    broker.publish(sigmf_message(reply_to="amq.gen-x", **message))
    return next(broker.deliver())


async def test_a_job_is_stored_then_dead_lettered_then_answered_then_acknowledged():
    """A crash between any two steps then loses nothing, because the broker delivers the job again."""
    steps = []

    def step(name, result):
        return lambda *arguments, **_: steps.append(name) or result(*arguments)

    session = AsyncMock(ack=MagicMock(side_effect=step("acknowledge", lambda *_: None)))
    session.size_limit_exceeded_by.return_value = None
    session.confirmed.side_effect = step("dead-letter", lambda _: [Confirm.ACCEPTED])
    store = AsyncMock(save=AsyncMock(side_effect=step("store", lambda entries, _: [body for _, body in entries])))
    settler = Settler(store, counter(), POLICY)
    settler.outbox.send = AsyncMock(side_effect=step("reply", lambda *_: None))
    await settler.settle([refuse(delivered(sigmf_message(), session), MalformedIq("cut short"))], [])
    assert steps == ["store", "dead-letter", "reply", "acknowledge"]


async def test_the_first_stored_outcome_is_the_reply_of_both_workers():
    """Both have looked the job up before either stored it, and have come to different answers."""
    broker, store = MemoryBroker(), MemoryStore()
    first = refuse(taken(broker, correlation_id="first"), NoCommonSignal("nothing"))
    second = refuse(taken(broker, correlation_id="second"), Expired("late"))
    for answer in (first, second):
        await Settler(store, counter(), POLICY).settle([answer], [])
    assert broker.replies == {"first": [first.body], "second": [first.body]}
    assert store.outcomes == {"job-1": first.body}


async def test_a_job_is_not_acknowledged_while_its_dead_letter_is_refused(monkeypatch):
    """It is answered meanwhile. If the worker died now, the broker would still have the job."""
    monkeypatch.setattr(dead_letters, "_PAUSE_S", 0.001)
    monkeypatch.setattr(dead_letters, "PATIENCE_S", 3600.0)
    broker, settler = MemoryBroker(), Settler(MemoryStore(), counter(), POLICY)
    broker.dead_refusals = 10**9
    errors = {"bad": MalformedIq("cut short"), "quiet": NoCommonSignal("nothing")}
    answers = [refuse(taken(broker, message_id=name, correlation_id=name), error) for name, error in errors.items()]
    await settler.settle(answers, [])
    assert (set(broker.replies), set(broker.acked), set(broker.dead)) == ({"bad", "quiet"}, {"quiet"}, set())
    broker.dead_refusals = 0
    await until(lambda: "bad" in broker.acked)
    assert broker.dead == {"bad": 1}


async def test_a_quiet_channel_does_not_keep_its_slot():
    """It has the code of a rejection, but is a monitor's ordinary answer, and was computed in full."""
    session = AsyncMock(ack=MagicMock())
    session.confirmed.return_value, session.size_limit_exceeded_by.return_value = [Confirm.ACCEPTED], None
    errors = {"quiet": NoCommonSignal("nothing"), "rejected": ReceiverMismatch("unknown")}
    answers = [refuse(delivered(sigmf_message(message_id=name), session), error) for name, error in errors.items()]
    await Settler(MemoryStore(), counter(), POLICY).settle(answers, [])
    acknowledged, penalised = ([message.message_id for message in each] for each in session.ack.call_args.args)
    assert (acknowledged, penalised) == (["quiet", "rejected"], ["rejected"])

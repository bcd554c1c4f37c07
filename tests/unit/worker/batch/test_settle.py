"""How the settler stores, answers and acknowledges jobs. tests/fuzz/test_settling.py adds faults in any order."""

from unittest.mock import AsyncMock, MagicMock

from heimdall.errors.jobs import MalformedIq, NoCommonSignal, ReceiverMismatch
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import delivered
from worker.amqp.protocol.publishing import Confirm
from worker.batch.admission import refuse
from worker.batch.answers import error_answer
from worker.batch.settle import AnswerPolicy, Settler
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance


async def test_a_job_is_stored_then_dead_lettered_then_answered_then_acknowledged():
    """A crash between any two steps then loses nothing, because the broker delivers the job again."""
    steps = []

    def step(name, result):
        return lambda *arguments, **_: steps.append(name) or result(*arguments)

    session = AsyncMock(ack=MagicMock(side_effect=step("acknowledge", lambda *_: None)))
    session.size_limit_exceeded_by.return_value = None
    session.confirmed.side_effect = step("dead-letter", lambda _: [Confirm.ACCEPTED])
    store = AsyncMock(save=AsyncMock(side_effect=step("store", lambda entries, _: [body for _, body in entries])))
    settler = Settler(store, Metrics(), Performance(), AnswerPolicy("w", events_enabled=False, stale_after_s=10.0))
    settler.outbox.send = AsyncMock(side_effect=step("reply", lambda *_: None))
    job = refuse(delivered(sigmf_message(), session), MalformedIq("cut short"))
    await settler.settle([error_answer(job, job.error)], [job.delivery])
    assert steps == ["store", "dead-letter", "reply", "acknowledge"]


async def test_a_quiet_channel_does_not_keep_its_slot():
    """It has the code of a rejection, but is a monitor's ordinary answer, and was computed in full."""
    session = AsyncMock(ack=MagicMock())
    session.confirmed.return_value, session.size_limit_exceeded_by.return_value = [Confirm.ACCEPTED], None
    store = AsyncMock(save=AsyncMock(side_effect=lambda entries, _: [body for _, body in entries]))
    settler = Settler(store, Metrics(), Performance(), AnswerPolicy("w", events_enabled=False, stale_after_s=10.0))
    errors = {"quiet": NoCommonSignal("nothing"), "rejected": ReceiverMismatch("unknown")}
    jobs = [refuse(delivered(sigmf_message(message_id=name), session), error) for name, error in errors.items()]
    await settler.settle([error_answer(job, job.error) for job in jobs], [job.delivery for job in jobs])
    acknowledged, penalised = ([message.message_id for message in each] for each in session.ack.call_args.args)
    assert (acknowledged, penalised) == (["quiet", "rejected"], ["rejected"])

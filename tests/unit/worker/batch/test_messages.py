import gzip
import json
from dataclasses import replace

import pamqp.commands
import pytest
from pamqp.header import ContentHeader

from heimdall.errors.jobs import Expired, InferenceFailed, MalformedIq, NeedsIq, NoCommonSignal
from tests.support.incoming_messages import Message
from tests.support.runs import delivered
from worker.batch import messages
from worker.batch.admission import refuse
from worker.batch.answers import stored_answer
from worker.batch.messages import diagnostic_headers, event_publications, is_dead, reply

REPLAYED = {
    "session_id": "s",
    "capture_time": "2026-01-01T00:00:00Z",
    "deadline_ms": 5,
    "confidence": [0.5, 0.9],
    "cache_enabled": False,
    "continue_on_error": True,
    "sigmf": "{}",
}
FRAME_MAX = 131_072
RESULT = {"body": b'{"job_id":"job-1"}', "error": None, "detail": ""}


def job_of(error=None, outcome=None, **message):
    """Build an answer with an error, or with the fields of a given outcome."""
    return replace(refuse(delivered(Message(**message)), error or Expired("")), **outcome or {})


def dead_letter(answer, instance):
    """Return the dead letter for a job that was the only one in its batch."""
    return messages.dead_letter(answer, [answer.delivery.job_id], instance)


def stored(outcome):
    """Return a copy of a job's outcome, marked as having been read from Redis."""
    return outcome | {"fresh": False}


def header_bytes(publication):
    """Return the size of a publication's content header frame in bytes."""
    properties = pamqp.commands.Basic.Properties(
        content_type=publication.content_type,
        headers=publication.headers,
        delivery_mode=2,
        correlation_id=publication.correlation_id,
    )
    return len(ContentHeader(0, len(publication.body), properties).marshal()) + 8


def test_reply_sends_the_outcome_to_the_reply_to_address():
    """A reply is sent to the request's `reply_to` address with the AMQP `mandatory` flag.

    It has the request's correlation id, but none of the request's headers.
    """
    job = job_of(outcome=RESULT, reply_to="amq.gen-x", correlation_id="c", headers={"CC": ["heimdall.inference"]})
    publication = reply(job)
    assert publication is not None
    assert (publication.exchange, publication.routing_key) == ("", "amq.gen-x")
    assert (publication.body, publication.content_type) == (RESULT["body"], "application/json")
    assert publication.mandatory
    assert publication.correlation_id == "c"
    assert publication.headers == {}


def test_error_reply_has_the_problem_json_content_type():
    """The content type tells clients that the body is a problem document."""
    publication = reply(job_of(Expired("late"), reply_to="amq.gen-x"))
    assert publication is not None
    assert publication.content_type == "application/problem+json"


@pytest.mark.parametrize("reply_to", [None, "heimdall.inference"])
def test_no_reply_is_sent_to_a_missing_or_forbidden_address(reply_to):
    """`reply` returns None if `reply_to` is absent or not allowed."""
    assert reply(job_of(outcome=RESULT, reply_to=reply_to)) is None


@pytest.mark.parametrize(
    ("error", "fresh", "redelivered", "dead"),
    [
        (None, True, False, False),
        (MalformedIq("x"), True, False, True),
        (MalformedIq("x"), False, False, False),
        (MalformedIq("x"), False, True, True),
        (Expired("x"), True, False, False),
        (Expired("x"), False, True, False),
        (NoCommonSignal("x"), True, False, False),
        (NoCommonSignal("x"), False, True, False),
        (NeedsIq("x"), False, True, True),
    ],
)
def test_error_is_dead_lettered_again_only_after_a_redelivery(error, fresh, redelivered, dead):
    """A failed job is dead-lettered again if the broker redelivers it, but not if a client sends it again.

    After a redelivery, the first dead letter may never have been published.
    """
    job = job_of(error, None if error else RESULT, redelivered=redelivered)
    if not fresh:
        job = stored_answer(job, job.body, "heimdall") if error else replace(job, **stored(RESULT))
    assert is_dead(job) is dead


@pytest.mark.parametrize(
    ("fresh", "redelivered", "count"), [(True, False, 1), (False, False, 0), (False, True, 1), (True, True, 1)]
)
def test_event_is_published_again_only_after_a_redelivery(fresh, redelivered, count):
    """A duplicate job produces no second event, but a redelivered job does."""
    job = job_of(outcome=RESULT if fresh else stored(RESULT), redelivered=redelivered)
    publications = event_publications(job)
    assert len(publications) == count
    for publication in publications:
        assert (publication.exchange, publication.routing_key) == ("heimdall.events", "localization.complete")
        assert not publication.mandatory
        assert json.loads(publication.body)["data"] == {"job_id": "job-1"}


def test_dead_letter_identifies_the_error_publisher_and_worker():
    """A dead letter has the original body, plus headers for the code, reason, publisher and worker."""
    job = job_of(InferenceFailed("no fix"), body=b"iq", user_id="alice", correlation_id="c", headers=dict(REPLAYED))
    letter = dead_letter(job, "worker-1")
    assert (letter.exchange, letter.mandatory, letter.persistent) == ("heimdall.dead", True, True)
    assert (letter.body, letter.content_type, letter.correlation_id) == (b"iq", "application/octet-stream", "c")
    beside = {name: value for name, value in letter.headers.items() if name not in diagnostic_headers(job, [])}
    assert beside == REPLAYED | {
        "heimdall-job-id": "job-1",
        "heimdall-code": "inference_failed",
        "heimdall-reason": "no fix",
        "heimdall-publisher": "alice",
        "heimdall-worker": "worker-1",
    }


@pytest.mark.parametrize("encoding", ["gzip", "br", "x" * 255])
def test_dead_letter_keeps_the_original_compressed_body(encoding):
    """A dead letter keeps the compressed body and its encoding, so it fits the broker and can be replayed."""
    body = gzip.compress(bytes(100))
    job = job_of(InferenceFailed("no fix"), body=body, content_encoding=encoding)
    letter = dead_letter(job, "worker-1")
    assert letter.body == body
    assert encoding.startswith(letter.content_encoding or "none")


def test_stored_error_with_an_unknown_code_is_not_dead_lettered():
    """A redelivered job is not dead-lettered if its stored error has an unknown code from another release."""
    assert not is_dead(job_of(outcome=stored({"error": "later"}), redelivered=True))


def test_dead_letter_includes_an_invalid_job_id():
    """A dead letter includes the job's id even if the id is invalid, so that the job can be looked up."""
    assert dead_letter(job_of(MalformedIq("x"), message_id="a b"), "w").headers["heimdall-job-id"] == "a b"
    assert "heimdall-job-id" not in dead_letter(job_of(MalformedIq("x"), message_id=None), "w").headers


@pytest.mark.parametrize("name", ["CC", "BCC", "x-delay", "x-death", "x-match", "heimdall-code", "user_id", "other"])
def test_dead_letter_omits_unknown_headers(name):
    """A dead letter omits the job's unknown headers.

    CC and BCC would route it to extra queues, and other headers could imitate the worker's diagnostic headers.
    """
    letter = dead_letter(job_of(MalformedIq("x"), headers={name: ["heimdall.inference"]}), "w")
    assert name not in letter.headers or letter.headers[name] == "malformed_iq"


def test_long_dead_letter_reason_is_truncated():
    """The reason header is limited to 1,000 characters, however much input it quotes."""
    assert len(dead_letter(job_of(MalformedIq("x" * 5000)), "w").headers["heimdall-reason"]) == 1000


def test_dead_letter_omits_an_oversized_header():
    """A header that is too large to republish is omitted, so that the job can still be dead-lettered."""
    headers = REPLAYED | {"session_id": "x" * 70_000, "capture_time": ["y"] * 30_000}
    letter = dead_letter(job_of(MalformedIq("x"), headers=headers), "w")
    assert not {"session_id", "capture_time"} & set(letter.headers)
    assert letter.headers["sigmf"] == "{}"


def test_dead_letter_keeps_large_sigmf_metadata():
    """The SigMF header is kept up to its size limit, because a replay needs it."""
    letter = dead_letter(job_of(MalformedIq("x"), headers={"sigmf": "x" * 65_000}), "w")
    assert len(letter.headers["sigmf"]) == 65_000


@pytest.mark.parametrize("text", ["x" * 65_536, "\n" * 40_000, "'\"" * 30_000])
def test_sigmf_size_limit_counts_unescaped_bytes(text):
    """Line feeds and quotes count as one byte each towards the SigMF header's size limit, as on the wire."""
    assert len(text) <= 65_536
    letter = dead_letter(job_of(MalformedIq("x"), headers={"sigmf": text}), "w")
    assert letter.headers.get("sigmf") == text


@pytest.mark.parametrize(
    "headers",
    [
        {"sigmf": "x" * 65_000, "session_id": "y" * 65_000},
        {"sigmf": "é" * 65_000},
        {"sigmf": "x" * 44_000, "session_id": "y" * 43_000, "capture_time": "z" * 43_000},
    ],
)
def test_a_dead_letter_always_fits_a_frame(headers):
    """A dead letter's headers always fit in one AMQP frame.

    An oversized frame would make the broker close the connection each time the job is redelivered.
    """
    assert header_bytes(dead_letter(job_of(MalformedIq("x"), headers=headers), "worker-1")) <= FRAME_MAX


def test_dead_letter_keeps_a_long_non_ascii_session_id():
    """Any valid session id is preserved, so that a replayed job stays in its session."""
    session = "東" * 128
    job = job_of(MalformedIq("x"), headers={"session_id": session})
    assert job.identity.session_id == session
    assert dead_letter(job, "w").headers["session_id"] == session


def test_dead_letter_has_diagnostics_version_and_problem_reason():
    """A dead letter's headers include the version of the diagnostics format and the reason for the error.

    If the dead letter is too large, the version header is the last diagnostic header to be dropped.
    """
    letter = dead_letter(job_of(NeedsIq("x")), "w")
    assert (letter.headers["heimdall-diagnostics-version"], letter.headers["heimdall-problem-reason"]) == (
        1,
        "needs_iq",
    )
    assert letter.sheds.index("heimdall-diagnostics-version") > letter.sheds.index("heimdall-failed-at")

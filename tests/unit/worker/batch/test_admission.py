import gzip
import json
from itertools import combinations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from heimdall.errors.jobs import Expired
from tests.support.graphs import load
from tests.support.incoming_messages import Message, sigmf_message
from tests.support.runs import admitted, delivered
from worker.batch.admission import refuse

TYPE = "application/octet-stream"


@pytest.fixture(scope="module")
def version(tmp_path_factory):
    """A model version."""
    return load(tmp_path_factory.mktemp("linear"))


def job_of(message):
    """Return the identity of the job in a message, which includes its input digest."""
    return refuse(delivered(message), Expired("")).identity


def json_job(version, headers, **members):
    """Admit a JSON job with these headers and body fields, and return its spec."""
    body = json.dumps({"iq_data": [[0.1, 0.2]] * 256} | {name: v for name, v in members.items() if v is not None})
    return admitted(version, Message(body=body.encode(), content_type="application/json", headers=headers))[0].spec


def test_input_digest_is_the_same_for_rejected_and_admitted_jobs(version):
    """A job has the same input digest whether it is admitted or rejected.

    Otherwise a duplicate that arrives too late would conflict with the stored result of the original job.
    """
    plain = sigmf_message()
    packed = sigmf_message(body=gzip.compress(plain.body), content_encoding="gzip")
    assert job_of(packed) == job_of(plain) == admitted(version, packed)[0].identity


def test_the_input_digest_names_its_algorithm():
    """An input digest is `blake3:` followed by 64 hexadecimal digits."""
    digest = job_of(Message()).input_digest
    assert digest.startswith("blake3:")
    assert len(digest) == len("blake3:") + 64


def test_digest_covers_publisher_content_type_metadata_and_body():
    """Changing the publisher, content type, metadata or body changes the input digest."""
    messages = [
        Message(),
        Message(user_id="alice"),
        Message(user_id="bob"),
        Message(content_type="application/json"),
        Message(headers={"sigmf": "{}"}),
        Message(headers={"sigmf": "{} "}),
        Message(body=b"y"),
        Message(body=b""),
    ]
    digests = [job_of(message).input_digest for message in messages]
    assert all(a != b for a, b in combinations(digests, 2))


@given(st.text("ab", max_size=3), st.text("ab", max_size=3), st.text("ab", max_size=3), st.text("ab", max_size=3))
@example("a", TYPE + "b", "a" + TYPE, "b")
def test_moving_bytes_between_fields_changes_the_input_digest(user, sigmf, other_user, other_sigmf):
    """Moving bytes from one hashed field to the next changes the digest."""
    digest = job_of(Message(user_id=user or None, headers={"sigmf": sigmf})).input_digest
    other = job_of(Message(user_id=other_user or None, headers={"sigmf": other_sigmf})).input_digest
    assert (digest == other) == ((user, sigmf) == (other_user, other_sigmf))


def test_the_same_input_delivered_again_has_the_same_digest():
    """A redelivered job has the same input digest, because its reply address and delivery count are not hashed."""
    first = job_of(sigmf_message())
    again = job_of(
        sigmf_message(redelivered=True, correlation_id="c", reply_to="amq.gen-x", headers={"confidence": 0.5})
    )
    assert first.input_digest == again.input_digest


def test_metadata_as_bytes_or_text_gives_the_same_digest():
    """Metadata has the same digest whether it is sent as text or, as some clients do, as a byte array."""
    assert (
        job_of(Message(headers={"sigmf": "é"})).input_digest
        == job_of(Message(headers={"sigmf": "é".encode()})).input_digest
    )


@pytest.mark.parametrize(("header", "body", "expected"), [("h", "b", "h"), (None, "b", "b"), (None, None, None)])
def test_session_header_overrides_the_json_body(version, header, body, expected):
    """A session id in the message header takes precedence over a session id in the JSON body."""
    assert json_job(version, {"session_id": header} if header else {}, session_id=body).session_id == expected


@pytest.mark.parametrize(
    ("header", "body", "expected"),
    [(True, None, True), (False, None, False), (True, False, False), (False, True, True)],
)
def test_cache_flag_in_the_json_body_overrides_the_header(version, header, body, expected):
    """`cache_enabled` is taken from the JSON body if present, and otherwise from the header."""
    assert json_job(version, {"cache_enabled": header}, cache_enabled=body).cache_enabled is expected


def test_sigmf_capture_time_overrides_the_header(version):
    """The capture time in SigMF's `core:datetime` takes precedence over the capture time in the message header."""
    headers = {"capture_time": "2020-01-01T00:00:00Z"}
    assert json_job(version, headers).capture_time == "2020-01-01T00:00:00Z"
    assert json_job(version, {}).capture_time is None
    assert admitted(version, sigmf_message(headers=headers))[0].spec.capture_time.startswith("2026")

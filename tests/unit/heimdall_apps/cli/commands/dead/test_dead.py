"""Reading, filtering and replaying of dead letters."""

import json
import os
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from blake3 import blake3
from hypothesis import given, settings
from hypothesis import strategies as st
from rich.console import Console
from typer.testing import CliRunner

from heimdall.inference.parsing.digests import input_digest
from heimdall_apps.cli.commands.dead.cli import app
from heimdall_apps.cli.commands.dead.explain import Explanation
from heimdall_apps.cli.commands.dead.letter import CODES, Selection, is_job_id, read_letter, since
from heimdall_apps.cli.commands.dead.replay import ReplayOptions, StoredState, judge
from heimdall_apps.cli.commands.dead.view import show_letter, show_list
from heimdall_apps.cli.console.exits import ExitCode
from tests.support.services import NOBODY

NS = 1_000_000_000
HEADERS = {
    "heimdall-job-id": "a",
    "heimdall-code": "internal",
    "heimdall-reason": "a bug",
    "heimdall-publisher": "alice",
}


def letter(body: bytes = b"iq", headers: dict[str, Any] | None = None, **properties: Any) -> Any:
    """Build a dead letter with the given headers and properties."""
    fields = (
        dict.fromkeys(("message_id", "content_type", "content_encoding", "correlation_id", "user_id", "reply_to"))
        | properties
    )
    return read_letter(SimpleNamespace(body=body, headers=HEADERS if headers is None else headers, **fields))


def test_byte_headers_are_decoded_to_text() -> None:
    """Headers that a client sent as byte arrays are decoded to text."""
    read = letter(headers={name: value.encode() for name, value in HEADERS.items()})
    assert (read.job_id, read.code, read.publisher) == ("a", "internal", "alice")


def test_rerun_of_a_claim_check_job_is_undecided() -> None:
    """The rerun stops because it does not fetch the dataset, which says nothing about the job."""
    steps = [{"step": "envelope", "ok": True}, {"step": "metadata", "ok": False, "code": "broken"}]
    explanation = Explanation(letter(headers=HEADERS | {"claim": "{}"}), "1", None, [], steps, None)
    assert explanation.verdict.startswith("undecided: the job's dataset is stored elsewhere")


def test_dead_letter_without_headers_is_readable() -> None:
    """Any message in the queue can be listed, shown and dropped."""
    read = letter(headers={})
    assert (read.job_id, read.code, read.failed_at) == (None, "broker:unknown", None)
    assert json.loads(json.dumps(read.document()))["reason"] == "the letter does not say why"


def test_broker_dead_letter_is_described_by_its_x_death_header() -> None:
    """Reason, time and queue come from `x-death`. `reply_to` is kept, because no reply was ever sent."""
    death = {"reason": "delivery_limit", "queue": "heimdall.inference", "time": datetime(2026, 1, 1, tzinfo=UTC)}
    headers = {"x-death": [death | {"routing-keys": ["localize.other"]}]}
    read = letter(headers=headers, message_id="a", user_id="bob", reply_to="amq.gen-x")
    assert (read.code, read.routing_key, read.publisher, read.reply_to) == (
        "broker:delivery_limit",
        "localize.other",
        "bob",
        "amq.gen-x",
    )
    assert read.failed_at == "2026-01-01T00:00:00.000000000Z"
    assert "heimdall.inference" in read.reason


def test_input_digest_of_a_claim_check_job_uses_the_checksum_of_the_referenced_dataset() -> None:
    """The input digest of a claim-check job is computed from the checksum of the referenced dataset.

    The worker does the same, so the digest matches the job's result or error in Redis.
    """
    sha256 = "0f" * 32
    headers = {"claim": json.dumps({"url": "s3://jobs/iq/x", "size": 8, "sha256": sha256}), "sigmf": "{}"}
    read = letter(b"", headers=headers, message_id="a", user_id="bob", content_type="application/octet-stream")
    assert read.input_digest == input_digest("bob", "application/octet-stream", "{}", bytes.fromhex(sha256))
    for unreadable in ("", "{}", "[", 7):
        broken = letter(b"", headers=headers | {"claim": unreadable}, content_type="x")
        assert broken.input_digest == input_digest(None, "x", "{}", blake3(b"").digest())


@given(st.text(max_size=200), st.binary(max_size=50))
def test_new_job_id_is_valid_and_deterministic(job_id: str, body: bytes) -> None:
    """Any original id yields a valid replay id, which changes if the body changes."""
    first = letter(body, headers=HEADERS | {"heimdall-job-id": job_id}).new_id()
    assert is_job_id(first)
    assert letter(body, headers=HEADERS | {"heimdall-job-id": job_id}).new_id() == first
    assert letter(body + b"!", headers=HEADERS | {"heimdall-job-id": job_id}).new_id() != first


def test_replay_uses_the_requested_routing_key_or_falls_back_to_the_original_or_default_key() -> None:
    """A replay uses the requested routing key if given, then the job's original key, then `localize`."""
    own = letter(headers=HEADERS | {"heimdall-routing-key": "localize.other"})
    assert ReplayOptions(False, "op", "localize.asked").key(own) == "localize.asked"
    assert ReplayOptions(False, "op").key(own) == "localize.other"
    assert ReplayOptions(False, "op").key(letter()) == "localize"


@pytest.mark.parametrize(
    ("new_id", "user", "truth"), [(False, "op", "{}"), (True, "alice", "{}"), (True, "op", "null")]
)
def test_replay_as_another_user_removes_the_ground_truth(*, new_id: bool, user: str, truth: str) -> None:
    """A job loses its ground truth when a different user replays it.

    Workers would otherwise trust the ground truth as if the replaying user had supplied it.
    """
    held = SimpleNamespace(letter=letter(headers=HEADERS | {"truth": "{}"}), body=b"")
    assert ReplayOptions(new_id, user).message(held).headers["truth"] == truth


@pytest.mark.parametrize(
    ("text", "ago_s"), [("90s", 90), ("30m", 1800), ("2h", 7200), ("1.5d", 129_600), ("1970-01-01T00:16:40Z", None)]
)
def test_since_option_accepts_durations_and_timestamps(text: str, ago_s: int | None) -> None:
    """A duration is counted back from now, while a timestamp is used as given."""
    now = 10**6 * NS
    assert since(text, lambda: now) == (1000 * NS if ago_s is None else now - ago_s * NS)


@pytest.mark.parametrize("text", ["", "5", "m", "-5m", "5 m", "yesterday"])
def test_since_option_rejects_invalid_text(text: str) -> None:
    """The error message describes the accepted formats."""
    with pytest.raises(ValueError, match="neither an age"):
        since(text)


def test_selection_requires_all_conditions_to_match() -> None:
    """Id, code and time filters are combined, and an undated dead letter never matches a time filter."""
    dated = letter(headers=HEADERS | {"heimdall-failed-at": "2026-01-01T00:00:00Z"})
    assert dated in Selection(frozenset({"a"}), frozenset({"internal"}), dated.failed_ns)
    assert dated not in Selection(frozenset({"a"}), frozenset({"malformed_iq"}))
    assert dated not in Selection(since_ns=dated.failed_ns + 1)
    assert letter() not in Selection(since_ns=0)
    assert letter() in Selection()


@pytest.mark.parametrize("command", ["list", "replay", "drop"])
@pytest.mark.parametrize("code", ["inference_faild", "expired"])
def test_unknown_error_code_filter_is_rejected(command: str, code: str) -> None:
    """The error lists the valid codes. `expired` is not among them, as such jobs are not dead-lettered."""
    ran = CliRunner().invoke(
        app,
        [command, "--code", "internal", "--code", code],
        env={"HEIMDALL_AMQP_URL": f"amqp://{NOBODY}/", "COLUMNS": "1000"},
    )
    assert ran.exit_code == ExitCode.USAGE
    assert f"no dead letter has the code '{code}'. The codes are malformed_envelope, " in ran.stderr
    assert "inference_failed, internal, broker:expired" in ran.stderr


def test_every_dead_letter_code_is_a_valid_filter() -> None:
    """`CODES` includes the codes of dead letters from both workers and the broker."""
    deaths = [{"x-death": [{"reason": reason}]} for reason in ("expired", "delivery_limit", "maxlen", "rejected")]
    read = [letter(headers=headers) for headers in (HEADERS, {}, *deaths)]
    assert {dead_letter.code for dead_letter in read} <= set(CODES)


OWN = input_digest("alice", None, None, blake3(b"iq").digest())


@pytest.mark.parametrize(
    ("stored", "way"),
    [
        ({"code": "internal", "input_digest": OWN}, StoredState.FREE),
        ({"position": {}, "input_digest": OWN}, StoredState.ANSWERED),
        ({"code": "internal", "input_digest": "sha256:00"}, StoredState.TAKEN),
        ({"position": {}, "input_digest": "sha256:00"}, StoredState.TAKEN),
        ({"code": "malformed_envelope"}, StoredState.FREE),
        ([], StoredState.TAKEN),
    ],
)
def test_replay_deletes_a_redis_entry_only_if_it_is_an_error_for_the_same_input(stored: Any, way: StoredState) -> None:
    """A replay may delete a job's entry in Redis only if that entry is an error.

    The error must have the same input digest as the replayed job, or no digest.
    """
    assert judge(json.dumps(stored).encode(), letter()) is way


def test_unparsable_redis_value_is_not_deleted() -> None:
    """An unparsable value in Redis is not deleted, because it may belong to another program."""
    assert judge(b"\xff", letter()) is StoredState.TAKEN


ANY_VALUE = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary() | st.datetimes(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=6,
)
NAMES = st.sampled_from(["sigmf", "claim", "x-death", "heimdall-failed-at", "heimdall-code", "session_id"]) | st.text()


@given(st.dictionaries(NAMES, ANY_VALUE, max_size=6), st.none() | st.text(max_size=20))
@settings(max_examples=150)
def test_dead_letter_with_arbitrary_headers_can_be_displayed(headers: dict[str, Any], message_id: str | None) -> None:
    """No combination of header values makes reading, listing or showing a dead letter fail."""
    read = letter(headers=headers, message_id=message_id)
    with Path(os.devnull).open("w") as nowhere:
        console = Console(file=nowhere)
        show_list([read], matched=1, in_queue=1, console=console)
        show_letter(read, console)
    assert read in Selection()


def test_non_text_sigmf_header_is_tolerated() -> None:
    """A dead letter can be read even if its `sigmf` header is not text.

    JavaScript clients often send the metadata as an object instead of a JSON string.
    """
    read = letter(headers={"sigmf": {"global": {}}, "x-death": [{"reason": "rejected"}]}, message_id="a", user_id="bob")
    assert (read.job_id, read.code, read.publisher) == ("a", "broker:rejected", "bob")


def test_publisher_cannot_forge_dead_letter_diagnostics() -> None:
    """`heimdall-*` headers are ignored on messages that the broker dead-lettered."""
    death = {"reason": "expired", "queue": "heimdall.inference"}
    forged = {"x-death": [death], "heimdall-publisher": "victim", "heimdall-code": "internal"}
    forged |= {"heimdall-job-id": "victims-job", "heimdall-input-digest": "blake3:0"}
    read = letter(headers=forged, message_id="mine", user_id="mallory", reply_to="heimdall.reply.victim.q")
    assert (read.job_id, read.code, read.publisher) == ("mine", "broker:expired", "mallory")
    assert read.input_digest != "blake3:0"
    assert read.diagnostics == {}
    assert letter(headers=forged, message_id="mine").publisher is None


def test_a_replay_keeps_the_uncertainty_of_a_ground_truth() -> None:
    """A replayed job keeps `heimdall-truth-sigma-m`, the header with the uncertainty of its ground truth.

    That header belongs to the job, although it has the same prefix as the dead-letter diagnostic headers.
    """
    held = SimpleNamespace(letter=letter(headers=HEADERS | {"heimdall-truth-sigma-m": "50"}), body=b"")
    assert ReplayOptions(False, "op").message(held).headers["heimdall-truth-sigma-m"] == "50"
    assert "truth-sigma-m" not in held.letter.diagnostics


@pytest.mark.parametrize("flood", [[None] * 100_000, [[1] * 40] * 40, {str(key): 0 for key in range(2000)}])
def test_a_header_with_very_many_values_is_left_out_and_named(flood) -> None:
    """Showing or replaying it would take tenths of a second. The job's other headers are kept."""
    headers = {"x-death": [{"reason": "expired"}], "confidence": [0.5, 0.9], "frame": flood}
    read = letter(headers=headers, message_id="a")
    assert (read.code, read.headers) == ("broker:expired", {"confidence": [0.5, 0.9]})
    assert read.diagnostics == {"omitted-headers": ["frame"]}

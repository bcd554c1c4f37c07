"""Tests of the oracle that checks delivery guarantees after a fault scenario, using constructed evidence."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.chaos.oracle import COMPLETE, FAILED, Answer, Evidence, judge, recovery_s

RESULT, OTHER = Answer("aa"), Answer("bb")


def evidence(*jobs: str, **found: Any) -> Evidence:
    """Build evidence for the given confirmed jobs.

    Unless overridden, every job with an outcome has a matching stored entry, reply, event and inference count.
    """
    stored = found.setdefault("stored", {job: answers[0] for job, answers in found.get("replies", {}).items()})
    found.setdefault("replies", {job: [answer] for job, answer in stored.items()})
    outcomes = found.get("replies", {}) | {job: [answer] for job, answer in stored.items()}
    codes = {job: answers[0].code for job, answers in outcomes.items()}
    found.setdefault("events", {job: frozenset({FAILED if code else COMPLETE}) for job, code in codes.items()})
    found.setdefault("inferred", sum(code is None for code in codes.values()))
    return Evidence(frozenset(jobs), frozenset(jobs) | found.pop("also_published", frozenset()), **found)


@pytest.mark.parametrize(
    "found",
    [
        {"stored": {"a": RESULT}, "replies": {}},
        {"replies": {"a": [RESULT]}, "stored": {}},
        {"excluded": frozenset("a")},
    ],
    ids=["in Redis", "answered", "excluded"],
)
def test_job_with_any_recorded_outcome_is_not_lost(found: Any) -> None:
    """A job is not lost if it has a stored outcome or a reply, or if the scenario excludes it."""
    assert judge(evidence("a", **found)).lost == ()


def test_job_confirmed_by_the_broker_counts_as_lost_without_a_result_or_error() -> None:
    """A job without a result or error counts as lost, but only if the broker confirmed receiving it."""
    verdict = judge(evidence("a", "b", stored={"a": RESULT}, also_published=frozenset("c")))
    assert verdict.lost == ("b",)
    assert not verdict.clean


def test_job_error_is_flagged_unless_the_fault_scenario_expects_it() -> None:
    """An error outcome is accepted only if the scenario expects that error code for the job."""
    found = evidence("a", stored={"a": Answer("aa", "internal")})
    assert judge(found).unexpected == ("a",)
    assert judge(found, {"a": "internal"}).clean
    assert judge(found, {"a": "expired"}).unexpected == ("a",)


def test_unexpected_dead_letter_is_flagged_but_not_counted_as_a_lost_job() -> None:
    """Dead letters from both the worker and the broker are reported as unexpected."""
    assert judge(evidence("a", dead=[("a", "internal")])).lost == ()
    assert judge(evidence("a", dead=[("a", "internal")])).unexpected == ("a",)
    assert judge(evidence("a", stored={"a": RESULT}, dead=[("a", None)])).unexpected == ("a",)


def test_missing_expected_error_is_reported() -> None:
    """A job that should fail is flagged if it gets a result or no outcome at all."""
    assert judge(evidence("a", stored={"a": RESULT}), {"a": "crashes_worker"}).unexpected == ("a",)
    assert judge(evidence("a"), {"a": "crashes_worker"}).unexpected == ("a",)


def test_reply_for_the_wrong_job_is_unexpected() -> None:
    """A reply is flagged if it does not match its job, or if that job was never published."""
    assert judge(evidence("a", replies={"a": [Answer("aa", fits=False)]})).unexpected == ("a",)
    assert judge(evidence("a", stored={"a": RESULT}, replies={"z": [RESULT]})).unexpected == ("z",)


def test_event_that_contradicts_the_outcome_is_unexpected() -> None:
    """A `failed` event for a job that has a result is flagged."""
    assert judge(evidence("a", stored={"a": RESULT}, events={"a": frozenset({COMPLETE})})).clean
    assert judge(evidence("a", stored={"a": RESULT}, events={"a": frozenset({COMPLETE, FAILED})})).unexpected == ("a",)


def test_duplicate_outcomes_must_be_byte_identical() -> None:
    """A job is flagged if a second reply or the stored outcome differs from its first reply."""
    same = judge(evidence("a", stored={"a": RESULT}, replies={"a": [RESULT, RESULT]}))
    assert same.clean
    assert same.repeated == 1
    assert judge(evidence("a", replies={"a": [RESULT, OTHER]})).differing == ("a",)
    assert judge(evidence("a", stored={"a": OTHER}, replies={"a": [RESULT]})).differing == ("a",)


def test_reply_without_a_stored_outcome_is_a_violation() -> None:
    """Every answered job must have an outcome in Redis, unless the scenario emptied Redis."""
    assert judge(evidence("a", "b", stored={"b": RESULT}, replies={"a": [RESULT]})).unstored == ("a",)
    assert not judge(evidence("a", stored={}, replies={"a": [RESULT]})).clean
    assert judge(evidence("a", stored={}, replies={"a": [RESULT]}, store_emptied=True)).clean


def test_stored_outcome_without_a_reply_is_a_violation() -> None:
    """Every stored outcome needs a reply, unless the scenario loses replies or excludes the job."""
    found: Any = {"stored": {"a": RESULT, "b": RESULT}, "replies": {"b": [RESULT]}}
    assert judge(evidence("a", "b", **found)).unanswered == ("a",)
    assert not judge(evidence("a", "b", **found)).clean
    assert judge(evidence("a", "b", **found, replies_lost=True)).clean
    assert judge(evidence("a", "b", **found, excluded=frozenset("a"))).clean


def test_finished_job_without_a_published_event_is_a_violation() -> None:
    """Every finished job must have published an event, unless the fault scenario is expected to lose events."""
    found = judge(evidence("a", "b", stored={"a": RESULT, "b": RESULT}, events={"a": frozenset({COMPLETE})}))
    assert found.untold == ("b",)
    assert not found.clean
    assert judge(evidence("a", stored={"a": RESULT}, events={}, events_lost=True)).clean


def test_result_without_an_inference_is_a_violation() -> None:
    """There must be at least one inference per result, not counting inferences for unrelated jobs."""
    assert judge(evidence("a", "b", stored={"a": RESULT, "b": RESULT}, inferred=1)).not_inferred == 1
    found = judge(evidence("a", "b", stored={"a": RESULT, "b": RESULT}, inferred=5, foreign=4))
    assert (found.re_inferred, found.not_inferred) == (0, 1)
    assert not found.clean


def test_repeated_inferences_are_counted() -> None:
    """Inferences beyond one per successful job are reported as `re_inferred`."""
    assert judge(evidence("a", "b", stored={"a": RESULT, "b": RESULT}, inferred=5)).re_inferred == 3
    assert judge(evidence("a", stored={"a": Answer("aa", "expired")}, inferred=0), {"a": "expired"}).re_inferred == 0


def test_message_left_in_the_queue_is_a_violation() -> None:
    """A scenario fails if the queue is not empty at the end, even if no job was lost."""
    assert not judge(evidence("a", stored={"a": RESULT}, left=1)).clean


@given(st.sets(st.text("abc", min_size=1, max_size=3)), st.data())
def test_lost_jobs_are_exactly_those_without_any_outcome(jobs: set[str], data: st.DataObject) -> None:
    """For arbitrary evidence, a job is lost only if it is not stored, answered, dead-lettered or excluded."""
    some = st.sets(st.sampled_from(sorted(jobs))) if jobs else st.just(set())
    stored, replied, dead, excluded = (data.draw(some) for _ in range(4))
    found = evidence(
        *jobs,
        stored=dict.fromkeys(stored, RESULT),
        replies={job: [RESULT] for job in replied},
        dead=[(job, "internal") for job in dead],
        excluded=frozenset(excluded),
    )
    assert set(judge(found).lost) == jobs - stored - replied - dead - excluded


def test_recovery_time_is_the_longest_delay_from_the_end_of_a_fault_to_the_next_reply() -> None:
    """Recovery time runs from the end of a fault to the next reply, and is None if no reply follows."""
    answered = [1.0, 5.0, 9.0, 12.5]
    assert recovery_s([(2.0, 4.0), (6.0, 10.0)], answered) == 2.5
    assert recovery_s([(2.0, 13.0)], answered) is None
    assert recovery_s([], []) == 0.0

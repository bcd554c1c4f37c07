"""Test oracle that decides from recorded evidence what happened to every job that the broker confirmed.

A confirmed job counts as lost if it has no result or error in Redis, no reply and no dead letter. A chaos scenario can
exempt specific jobs from this check.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

COMPLETE = "localization.complete"
FAILED = "localization.failed"


@dataclass(frozen=True, slots=True)
class Answer:
    """Summary of a job's result or error, taken from a reply or from Redis.

    Attributes:
        digest: hash of the message body.
        code: the error code, or None for a result.
        fits: whether the job id and position are the ones expected for the job.
    """

    digest: str
    code: str | None = None
    fits: bool = True


@dataclass(frozen=True)
class Evidence:
    """Everything recorded during a scenario.

    Attributes:
        confirmed: jobs that the broker confirmed and did not return.
        published: all jobs that the load generator tried to publish, including `confirmed`.
        stored: outcomes in Redis.
        replies: replies as received, including duplicates.
        events: routing keys of each job's events.
        dead: dead letters as (job id, error code). The code is None if the broker dead-lettered the job.
        inferred: number of job items in all model runs of all workers, including killed workers.
        left: number of messages remaining in the queue.
        excluded: jobs that the scenario itself accounts for, such as those in a deleted queue.
        foreign: number of inferred items expected in addition to one per job, or None if unknown.
        store_emptied: whether outcomes may be missing because the scenario emptied Redis.
        replies_lost: whether replies may be missing because the scenario dropped them or had no reply queue.
        events_lost: whether events may be missing because the scenario lost their queue.
    """

    confirmed: frozenset[str]
    published: frozenset[str]
    stored: Mapping[str, Answer] = field(default_factory=dict)
    replies: Mapping[str, Sequence[Answer]] = field(default_factory=dict)
    events: Mapping[str, frozenset[str]] = field(default_factory=dict)
    dead: Sequence[tuple[str, str | None]] = ()
    inferred: int = 0
    left: int = 0
    excluded: frozenset[str] = frozenset()
    foreign: int | None = 0
    store_emptied: bool = False
    replies_lost: bool = False
    events_lost: bool = False


@dataclass(frozen=True)
class Verdict:
    """The delivery guarantee violations found in one scenario, together with its job counts.

    Attributes:
        lost: confirmed jobs without any outcome.
        unexpected: jobs that failed unexpectedly, did not fail as expected, or got another job's result.
        differing: jobs whose replies and stored outcome are not byte-identical.
        re_inferred: number of repeated inferences, or None if unknown.
        not_inferred: number of results that no model run accounts for, or None if unknown.
        unstored: jobs with a reply but no outcome in Redis.
        unanswered: jobs with an outcome in Redis but no reply.
        untold: jobs with an outcome but no event.
        repeated: number of duplicate replies.
    """

    confirmed: int
    lost: tuple[str, ...]
    unexpected: tuple[str, ...]
    differing: tuple[str, ...]
    re_inferred: int | None
    not_inferred: int | None
    unstored: tuple[str, ...]
    unanswered: tuple[str, ...]
    untold: tuple[str, ...]
    repeated: int
    left: int

    @property
    def clean(self) -> bool:
        """Whether every delivery guarantee held."""
        broken = self.lost or self.unexpected or self.differing or self.left
        return not (broken or self.not_inferred or self.unstored or self.unanswered or self.untold)


def judge(evidence: Evidence, errors: Mapping[str, str] | None = None) -> Verdict:
    """Check a scenario's evidence against the delivery guarantees.

    Args:
        evidence: everything recorded during the scenario.
        errors: the expected error code of each job that should fail. All other jobs must have a result.
    """
    expected = errors or {}
    answered = evidence.stored.keys() | evidence.replies.keys()
    located = {job for job in answered if any(answer.code is None for answer in _answers(evidence, job))}
    surplus = None if evidence.foreign is None else evidence.inferred - evidence.foreign - len(located)
    silent = (evidence.stored.keys() & evidence.confirmed) - evidence.replies.keys() - evidence.excluded
    return Verdict(
        confirmed=len(evidence.confirmed),
        lost=tuple(sorted(evidence.confirmed - answered - {job for job, _ in evidence.dead} - evidence.excluded)),
        unexpected=tuple(sorted(_unexpected(evidence, expected))),
        differing=tuple(sorted(job for job in answered if len({a.digest for a in _answers(evidence, job)}) > 1)),
        re_inferred=None if surplus is None else max(0, surplus),
        not_inferred=None if surplus is None else max(0, -surplus),
        unstored=() if evidence.store_emptied else tuple(sorted(evidence.replies.keys() - evidence.stored.keys())),
        unanswered=() if evidence.replies_lost else tuple(sorted(silent)),
        untold=() if evidence.events_lost else tuple(sorted(_ours(evidence, answered) - evidence.events.keys())),
        repeated=sum(len(replies) - 1 for replies in evidence.replies.values()),
        left=evidence.left,
    )


def recovery_s(disturbances: Iterable[tuple[float, float]], answered: Sequence[float]) -> float | None:
    """Return the longest time in seconds from the end of a fault to the next reply, or None if none followed.

    Args:
        disturbances: the start and end time of each fault.
        answered: reply times in ascending order, on the same clock.
    """
    waits = [0.0]
    for _, end in disturbances:
        at = bisect_left(answered, end)
        if at == len(answered):
            return None
        waits.append(answered[at] - end)
    return max(waits)


def _ours(evidence: Evidence, answered: AbstractSet[str]) -> AbstractSet[str]:
    """Return the load generator's answered jobs, except for those that the scenario excludes."""
    return (answered & evidence.published) - evidence.excluded


def _answers(evidence: Evidence, job: str) -> list[Answer]:
    stored = evidence.stored.get(job)
    return [*([stored] if stored else []), *evidence.replies.get(job, ())]


def _unexpected(evidence: Evidence, expected: Mapping[str, str]) -> set[str]:
    unexpected = (evidence.stored.keys() | evidence.replies.keys()) - evidence.published
    letters: dict[str, list[str | None]] = {}
    for job, code in evidence.dead:
        letters.setdefault(job, []).append(code)
    for job in evidence.stored.keys() | evidence.replies.keys() | letters.keys() | evidence.events.keys():
        wanted = expected.get(job)
        answers = _answers(evidence, job)
        wrong_answer = any(answer.code != wanted or not answer.fits for answer in answers)
        wrong_letter = any(code != wanted for code in letters.get(job, ())) or (wanted is None and job in letters)
        wrong_event = not evidence.events.get(job, frozenset()) <= {FAILED if wanted else COMPLETE}
        if wrong_answer or wrong_letter or wrong_event:
            unexpected.add(job)
    return set(unexpected) | {job for job in expected if not _answers(evidence, job)}

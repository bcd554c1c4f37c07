"""The oracle: decides what became of every confirmed job, from recorded evidence only. Pure.

lost = confirmed, but without an outcome in Redis, a reply or a dead letter, and not in the scenario's `excluded`
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

COMPLETE = "localization.complete"
FAILED = "localization.failed"


@dataclass(frozen=True, slots=True)
class Answer:
    """A result or an error, from any source.

    Attributes:
        digest: digest of its bytes.
        code: error code; None for a result.
        fits: whether it names this job, and has the position that belongs to the job's input.
    """

    digest: str
    code: str | None = None
    fits: bool = True


@dataclass(frozen=True)
class Evidence:
    """Everything recorded about a scenario.

    Attributes:
        confirmed: jobs that the broker confirmed and did not return.
        published: all jobs that the load tried to publish; a superset of `confirmed`.
        stored: outcomes in Redis.
        replies: replies as received, including repeated ones.
        events: routing keys of each job's events.
        dead: dead letters, (job id, code); letters made by the broker have no code.
        inferred: number of job items in all model runs of all workers, including killed ones.
        left: messages remaining in the queue.
        excluded: jobs that the scenario itself accounts for, such as those in a deleted queue.
        foreign: items in `inferred` beyond one for each job of the load; None if that is not known.
        store_emptied: whether outcomes may be missing because the scenario emptied Redis.
        replies_lost: whether replies may be missing because the scenario lost them, or jobs had nobody to reply to.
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
    """The oracle's findings.

    Attributes:
        lost: confirmed jobs without any outcome.
        unexpected: jobs with an error or dead letter that the scenario does not expect, without one that it expects, or
            with another job's result.
        differing: jobs whose replies and stored outcome differ in their bytes.
        re_inferred: items inferred more than once. This and the next are None if inferences cannot be attributed.
        not_inferred: results without a model run; something else produced them.
        unstored: jobs with a reply, but without an outcome in Redis.
        unanswered: jobs with an outcome in Redis, but without a reply.
        untold: jobs with an outcome, but without an event.
        repeated: replies after the first of each job.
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
        """Whether every promise held."""
        broken = self.lost or self.unexpected or self.differing or self.left
        return not (broken or self.not_inferred or self.unstored or self.unanswered or self.untold)


def judge(evidence: Evidence, errors: Mapping[str, str] | None = None) -> Verdict:
    """Compare the evidence with the promises.

    Args:
        evidence: of one scenario.
        errors: jobs that must end with an error, and its code; all others must have a result.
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
    """Longest time from the end of a disturbance to the next reply, seconds; None if there was no further reply.

    Args:
        disturbances: start and end of each.
        answered: times of replies, ascending, on the same clock.
    """
    waits = [0.0]
    for _, end in disturbances:
        at = bisect_left(answered, end)
        if at == len(answered):
            return None
        waits.append(answered[at] - end)
    return max(waits)


def _ours(evidence: Evidence, answered: AbstractSet[str]) -> AbstractSet[str]:
    """The answered jobs that the load published and that are not in `excluded`."""
    return (answered & evidence.published) - evidence.excluded


def _answers(evidence: Evidence, job: str) -> list[Answer]:
    stored = evidence.stored.get(job)
    return [*([stored] if stored else []), *evidence.replies.get(job, ())]


def _unexpected(evidence: Evidence, expected: Mapping[str, str]) -> set[str]:
    found = (evidence.stored.keys() | evidence.replies.keys()) - evidence.published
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
            found.add(job)
    return set(found) | {job for job in expected if not _answers(evidence, job)}

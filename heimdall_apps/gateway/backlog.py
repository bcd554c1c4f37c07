"""Admission control: refuse an urgent request if its answer would come too late.

By Little's law, a new job waits for the gateway's unanswered jobs divided by the rate of replies. That rate is only
measured while jobs are waiting, because idle workers would seem slow. A wrong refusal does more harm than a late
answer, so refusals begin only when even the highest plausible rate is too low. From then on, they leave a margin.

This module does no I/O, and reads no clock. All times are seconds on one monotonic clock.
"""

import math
from bisect import bisect_right
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from itertools import islice
from statistics import median
from typing import Final, NamedTuple

_MARGIN: Final = 0.8
"""Under overload, the backlog is held at this fraction of the callers' patience, as the rate of replies varies."""
_CALM_S: Final = 5.0
"""A caller's overload is over when it has had no refusal for so long, and for as long as it would wait."""
_EVIDENCE_SHARE: Final = 0.25
_EVIDENCE_S: Final = 2.0
"""Refusals begin only when jobs have waited for this share of the patience, and for so many seconds.

Shorter waits may be the latency of workers that have room, whose rate says nothing about a burst.
"""
_RECENT_SHARE: Final = 1 / 6
"""The rate is also measured over this last part of the patience, in which workers may have been added."""
_SILENCE_S: Final = 5.0
_GAPS_KEPT_S: Final = 30.0
"""It is an outage if no reply comes for `_SILENCE_S`, and for twice the longest gap of the last `_GAPS_KEPT_S` seconds.

A slow model leaves long gaps between its batches. The replies before an outage say nothing about those after it.
"""
_OVERTAKEN_S: Final = 5.0
_FORGOTTEN_S: Final = 300.0
"""A job that nobody waits for is lost at this age, or once its caller's job of `_OVERTAKEN_S` later is answered."""

_HANG_UPS: Final = 3
_HANG_UPS_APART_S: Final = 0.25
"""So many hang-ups at different times show a client's own timeout. A program that is stopped hangs up all at once."""
_HANG_UPS_KEPT: Final = 20
"""They count for this multiple of their wait. Finding out again costs about a tenth of the answers in that time."""
_OUTWAITED: Final = 1.2
"""A request that waits for this multiple of their usual wait shows that not all requests are so impatient."""
_PATIENT_VOTES: Final = 4
_VOTES: Final = (-20, 8)
"""Such a request outweighs so many hang-ups. The limits on the balance let a change show within seconds."""
_OLDEST: Final = 32
"""Number of unanswered jobs that vote too. With a slow model, users may cancel before anyone has been answered."""
_PROGRAMS: Final = 64
"""Number of a caller's programs whose hang-ups are remembered."""


class Asker(NamedTuple):
    """Who makes a request.

    Attributes:
        caller: the token or address. Callers have equal shares of the backlog.
        timeout_s, user_agent: together, they tell a caller's programs apart, which may differ in patience.
    """

    caller: str
    timeout_s: float
    user_agent: str = ""


@dataclass(slots=True)
class _Job:
    asker: Asker
    sent_at: float
    is_awaited: bool = True


@dataclass(slots=True)
class _HangUps:
    """Shows whether a program has a timeout of its own.

    Attributes:
        latest: when requests were abandoned, and after how many seconds.
        votes: positive if hang-ups outweigh the answers that took longer.
    """

    latest: deque[tuple[float, float]] = field(default_factory=lambda: deque(maxlen=2 * _HANG_UPS))
    votes: int = 0

    @property
    def longest_s(self) -> float:
        return max(waited_s for _, waited_s in self.latest)

    @property
    def outwaited_s(self) -> float:
        return _OUTWAITED * median(waited_s for _, waited_s in self.latest)

    def hung_up(self, waited_s: float, now: float) -> None:
        self.votes = min(self.votes + 1, _VOTES[1])
        if not self.latest or now > self.latest[-1][0] + _HANG_UPS_APART_S:
            self.latest.append((now, waited_s))

    def answered(self, waited_s: float) -> None:
        if waited_s > self.outwaited_s:
            self.votes = max(self.votes - _PATIENT_VOTES, _VOTES[0])

    def patience_s(self, now: float) -> float:
        if len(self.latest) < _HANG_UPS or self.votes <= 0:
            return math.inf
        return self.longest_s if now < self.latest[-1][0] + _HANG_UPS_KEPT * self.longest_s else math.inf


@dataclass(slots=True)
class _Caller:
    """What is known of one caller since it last had no unanswered job.

    Attributes:
        jobs: the unanswered jobs by correlation id, oldest first.
        answered_sent_at: when the job was sent that was answered last.
        overloaded_until, refused_patience_s: until then, requests of about that patience or less get the margin.
    """

    jobs: OrderedDict[str, _Job] = field(default_factory=OrderedDict)
    answered_sent_at: float = -math.inf
    overloaded_until: float = -math.inf
    refused_patience_s: float = 0.0
    hang_ups: dict[Asker, _HangUps] = field(default_factory=dict)

    @property
    def oldest_sent_at(self) -> float:
        return next(iter(self.jobs.values())).sent_at if self.jobs else math.inf

    def patience_s(self, asker: Asker, now: float) -> float:
        """Return how long a request really waits."""
        hang_ups = self.hang_ups.get(asker)
        if hang_ups is None or (patience_s := hang_ups.patience_s(now)) >= asker.timeout_s:
            return asker.timeout_s
        if not any(job.is_awaited and job.asker == asker for job in reversed(self.jobs.values())):
            return asker.timeout_s  # Only a request that is admitted can show that the hang-ups have ended.
        sent_before = now - hang_ups.outwaited_s
        old = [job for job in islice(self.jobs.values(), _OLDEST) if job.asker == asker and job.sent_at < sent_before]
        if sum(_PATIENT_VOTES if job.is_awaited else -1 for job in old) > 0:
            return asker.timeout_s
        return patience_s

    def forget(self, sent_before: float) -> None:
        while self.oldest_sent_at < sent_before and not next(iter(self.jobs.values())).is_awaited:
            self.jobs.popitem(last=False)


class Backlog:
    """Counts a gateway's urgent jobs until their reply, also if nobody waits for it any more."""

    def __init__(self) -> None:
        self._callers: dict[str, _Caller] = {}
        self._replies_at: list[float] = []
        self._longest_gap_s, self._longest_gap_at = 0.0, -math.inf
        self._resumed_at = -math.inf

    def excess_s(self, asker: Asker, now: float) -> float:
        """Return by how many seconds a caller's next job would be too late, which refuses it. 0 admits it."""
        self._forget(now)
        caller = self._callers.get(asker.caller)
        if caller is None or self._is_outage(now):
            return 0.0
        patience_s = caller.patience_s(asker, now)
        if now < caller.overloaded_until and _MARGIN * patience_s <= caller.refused_patience_s:
            allowed_s, rate = _MARGIN * patience_s, self._rate_since(caller.answered_sent_at)
        else:
            allowed_s, rate = patience_s, self._highest_rate(caller, patience_s, now)
        counts = [len(each.jobs) for each in self._callers.values() if each.jobs]
        excess_s = (sum(counts) + 1) / rate - allowed_s
        # A caller within its equal share does not pay for the flood of another.
        if excess_s <= 0 or len(caller.jobs) * len(counts) < allowed_s * rate - 1 or not caller.jobs:
            return 0.0
        if now >= caller.overloaded_until or patience_s >= _MARGIN * caller.refused_patience_s:
            caller.overloaded_until, caller.refused_patience_s = now + max(_CALM_S, patience_s), patience_s
        return excess_s

    def sent(self, asker: Asker, job: str, now: float) -> None:
        """Count a job."""
        self._callers.setdefault(asker.caller, _Caller()).jobs[job] = _Job(asker, now)

    def unsent(self, asker: Asker, job: str) -> None:
        """Forget a job that has not reached the queue."""
        if caller := self._callers.get(asker.caller):
            caller.jobs.pop(job, None)

    def abandoned(self, asker: Asker, job: str, now: float, *, has_hung_up: bool) -> None:
        """Note that nobody waits for a job any more, because its caller has hung up or its time is over."""
        if (caller := self._callers.get(asker.caller)) and (known := caller.jobs.get(job)):
            known.is_awaited = False
            if has_hung_up:
                caller.hang_ups.setdefault(asker, _HangUps()).hung_up(now - known.sent_at, now)
                if len(caller.hang_ups) > _PROGRAMS:
                    del caller.hang_ups[next(iter(caller.hang_ups))]

    def answered(self, job: str, now: float) -> None:
        """Count a reply. Those to normal jobs, and second ones, are ignored."""
        if (caller := next((each for each in self._callers.values() if job in each.jobs), None)) is None:
            return
        known = caller.jobs.pop(job)
        caller.answered_sent_at = known.sent_at
        caller.forget(known.sent_at - _OVERTAKEN_S)
        if known.is_awaited and (hang_ups := caller.hang_ups.get(known.asker)):
            hang_ups.answered(now - known.sent_at)
        self._count_reply(known, now)

    def _count_reply(self, job: _Job, now: float) -> None:
        gap_s = now - max([job.sent_at, *self._replies_at[-1:]])
        if self._is_outage(now):
            self._replies_at, self._resumed_at = [], now
        elif self._replies_at[0] < now - 2 * _FORGOTTEN_S:
            del self._replies_at[: bisect_right(self._replies_at, now - _FORGOTTEN_S)]
        self._replies_at.append(now)
        if gap_s > self._longest_gap_s or now > self._longest_gap_at + _GAPS_KEPT_S:
            self._longest_gap_s, self._longest_gap_at = gap_s, now

    def _is_outage(self, now: float) -> bool:
        return not self._replies_at or now > self._replies_at[-1] + max(_SILENCE_S, 2 * self._longest_gap_s)

    def _forget(self, now: float) -> None:
        for name, caller in list(self._callers.items()):
            caller.forget(now - _FORGOTTEN_S)
            if not caller.jobs and now > caller.overloaded_until:
                del self._callers[name]

    def _rate_since(self, start: float) -> float:
        """Return the replies per second from `start`, or from the end of an outage, until the last reply."""
        start = max(start, self._resumed_at)
        seconds = self._replies_at[-1] - start
        return (len(self._replies_at) - bisect_right(self._replies_at, start)) / seconds if seconds > 0 else math.inf

    def _highest_rate(self, caller: _Caller, patience_s: float, now: float) -> float:
        """Return the highest rate that the replies allow, or infinity until the caller's jobs have waited a while."""
        waiting_since = max(caller.oldest_sent_at, caller.answered_sent_at, self._resumed_at)
        if self._replies_at[-1] - waiting_since < max(_EVIDENCE_S, _EVIDENCE_SHARE * patience_s):
            return math.inf
        recent = self._replies_at[bisect_right(self._replies_at, now - _RECENT_SHARE * patience_s) :]
        recent_rate = len(recent) / max(now - recent[0], 1e-9) if recent else 0.0
        return max(self._rate_since(waiting_since), recent_rate)

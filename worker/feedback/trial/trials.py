"""Keep each candidate's trial in Redis, and withdraw a canary that its trial condemns."""

import asyncio
import math
import secrets
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import numpy as np
import orjson
import structlog
from blake3 import blake3

from heimdall.infra.redis.client import FAILURES
from heimdall.infra.tasks import shield
from worker.feedback.trial.evidence import EvidenceStore
from worker.feedback.trial.record import Observation, Timing, Trial
from worker.rollout.plan import trial_started_ms
from worker.rollout.versions import Models, ModelVersion
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

_EAGER_S: Final = 0.25
_CALM_S: Final = 5.0
_EAGER_FIXES: Final = 1000
"""A process writes its observations every `_EAGER_S` until the trial has so many fixes, and then every `_CALM_S`.

Each write replaces the whole record, so a large fleet would otherwise get in its own way.
"""
_LINK_SHARE: Final = 0.03
_LONGEST_REST_S: Final = 20.0
"""A process spends at most this share of its time on a record, unless it would then rest for longer than this.

A record can exceed 100 kB, and on a thin link to Redis, jobs wait behind it.
"""
_CATCH_UP_S: Final = 0.5
"""How long a reply to `info` waits for the records. Operators' commands wait for a second."""
_MAX_PENDING: Final = 5000
"""Number of observations that wait while Redis is down. Further ones are dropped."""


@dataclass(slots=True, eq=False)
class _Part:
    """This process's part in one trial.

    Attributes:
        name: the name of the record, which all trials of these two versions use in turn.
        started_ms: when the operator started this trial.
        candidate, production: the versions' labels.
        stored: the record as it was last read or written. It is restored if Redis loses the record.
        pending: what has not been written yet, or without a confirmation.
        writer, confirmed: this part's name in the record, and the number of its confirmed observations.
        fixes, failures: this process's own counts.
        took_s: how long the last two updates took, even failed ones. One slow update alone does not show a thin link.
    """

    name: str
    started_ms: int
    candidate: str
    production: str
    stored: bytes = b""
    pending: list[Observation | Timing] = field(default_factory=list)
    writer: str = field(default_factory=lambda: secrets.token_hex(4))
    confirmed: int = 0
    fixes: int = 0
    failures: int = 0
    is_withdrawn: bool = False
    is_young: bool = True
    has_warned: bool = False
    synced_at: float = -math.inf
    took_s: tuple[float, float] = (0.0, 0.0)

    def is_due(self, now: float) -> bool:
        usual_s = 0.0 if self.is_withdrawn or (self.is_young and self.pending) else _CALM_S
        return now >= self.synced_at + max(usual_s, min(min(self.took_s) / _LINK_SHARE, _LONGEST_REST_S))

    def supersedes(self, trial: Trial, *, is_serving: bool) -> bool:
        """Return whether a stored record belongs to an earlier trial."""
        is_new_here = not self.stored
        if trial.is_withdrawn and is_new_here and is_serving:
            return True
        return (trial.additions.started_ms or 0) < self.started_ms


class Trials:
    """Adds this process's observations to the shared records, and shows their figures.

    Args:
        fail: called with a version and a reason to roll that version back.
    """

    def __init__(
        self,
        models: Models,
        evidence: EvidenceStore,
        performance: Performance,
        fail: Callable[[ModelVersion, str], None],
    ) -> None:
        self._models = models
        self._evidence = evidence
        self._performance = performance
        self._fail = fail
        self._parts: dict[tuple[str, int], _Part] = {}
        self._syncing = asyncio.Lock()
        self._lots = np.random.default_rng()

    def add(self, candidate: ModelVersion, production: ModelVersion, news: Iterable[Observation | Timing]) -> None:
        """Note observations for the next write."""
        pending = self._part(candidate, production).pending
        pending.extend(news)
        del pending[_MAX_PENDING:]

    def note_withdrawal(self, candidate: ModelVersion, production: ModelVersion) -> None:
        """Close a rolled-back candidate's record, so that its trial begins anew if it is deployed again."""
        self._part(candidate, production).is_withdrawn = True

    async def run(self) -> None:
        """Write and read the records until cancelled."""
        while True:
            await asyncio.sleep(_EAGER_S)
            await self.sync(ahead_s=0.0)

    async def catch_up(self, *, ahead_s: float = _CALM_S) -> None:
        """Bring the records and this process's figures up to date, but do not wait for a slow Redis.

        By default, the long rest that a thin link needs goes on, however often an operator asks.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_S):
                await shield(asyncio.ensure_future(self.sync(ahead_s=ahead_s)))

    async def sync(self, *, ahead_s: float = math.inf) -> None:
        """Write and read the records that are due within `ahead_s`. Of a series of failures, the first is logged."""
        async with self._syncing:
            rollout = self._models.current
            serving = [self._part(candidate, rollout.primary) for candidate in rollout.versions[1:]] if rollout else []
            for key, part in list(self._parts.items()):
                if not part.is_due(time.monotonic() + ahead_s):
                    continue
                is_serving = part in serving and not part.is_withdrawn
                if await self._try_sync(part, is_serving=is_serving) and not is_serving:
                    del self._parts[key]

    async def _try_sync(self, part: _Part, *, is_serving: bool) -> bool:
        """Update one record, and return whether that has succeeded."""
        started_at = time.monotonic()
        try:
            await self._sync(part, is_serving=is_serving)
        except (*FAILURES, ValueError, TypeError, LookupError) as error:
            if not part.has_warned:
                log.warning("comparison.failed", version=part.candidate, error=repr(error))
            part.has_warned = True
        else:
            part.has_warned = False
        part.synced_at = time.monotonic()
        part.took_s = part.took_s[1], part.synced_at - started_at
        return not part.has_warned

    def _part(self, candidate: ModelVersion, production: ModelVersion) -> _Part:
        name = _name(_identity(candidate), _identity(production))
        key = name, trial_started_ms(candidate.record.tags)
        if key not in self._parts:
            self._parts[key] = _Part(*key, candidate.label, production.label)
        return self._parts[key]

    async def _sync(self, part: _Part, *, is_serving: bool) -> None:
        news = list(part.pending)
        spare = part.stored or Trial().dump()

        def extend(stored: bytes) -> tuple[bytes, tuple[bytes, Trial]]:
            trial = Trial.read(stored or spare)
            if part.supersedes(trial, is_serving=is_serving):
                trial = Trial()
            trial.additions.started_ms = max(part.started_ms, trial.additions.started_ms or 0)
            if is_serving or trial.additions.started_ms == part.started_ms:  # An ended trial adds nothing to the next.
                trial.add(trial.unwritten(news, part.writer, part.confirmed), self._lots)
                trial.is_withdrawn |= part.is_withdrawn
            extended = trial.dump()
            return extended, (extended, trial)

        part.stored, trial = await self._evidence.update(part.name, extend)
        part.confirmed += len(news)
        del part.pending[: len(news)]
        own = [new for new in news if isinstance(new, Observation)]
        part.fixes += sum(seen.has_both_fixes for seen in own)
        part.failures += sum(seen.is_failure for seen in own)
        part.is_young = trial.fixes < _EAGER_FIXES
        self._performance.show_trial(part.candidate, trial.figures(part.production, part.fixes, part.failures))
        if own and not trial.is_withdrawn:
            await self._judge(part, trial)

    async def _judge(self, part: _Part, trial: Trial) -> None:
        """Roll the candidate back if it is the canary, and fails on beacons or contradicts production."""
        contradiction = trial.places.finding()
        is_excused = contradiction is None or trial.is_favoured
        rollout = self._models.current
        if rollout is None or (canary := rollout.canary) is None or self._part(canary, rollout.primary) is not part:
            return
        if trial.finding is not None:
            self._fail(canary, trial.finding)
        elif not is_excused and not rollout.expects_change:
            self._fail(
                canary,
                f"{contradiction}, by more than their ellipses allow. If this version is meant to give different "
                f"fixes, run `heimdall ctl canary {canary.label} --expect-change --weight PERCENT`",
            )


def _name(candidate: bytes, production: bytes) -> str:
    return blake3(candidate + production).hexdigest(16)


def _identity(version: ModelVersion) -> bytes:
    """Identify a registered version in a way that no upgrade changes."""
    return orjson.dumps([version.record.name, version.label]) + f"{version.digest} {version.record.created_ms}".encode()

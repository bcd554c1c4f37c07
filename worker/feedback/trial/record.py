"""The record of a trial: what a candidate and the production version did on the same jobs.

All workers share one record for each such pair of versions. Every verdict reads it, so no verdict compares different
jobs, or depends on what one process remembers. It holds a bounded selection of the items, spread evenly over the
places and the time of the trial, and a tally of all the others. Its counts and running tests cover every item.

This module does no I/O.
"""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, fields
from statistics import median
from typing import Any, Final, Literal, NamedTuple, Self

import numpy as np
import orjson
from pydantic import BaseModel

from heimdall.wire.control import ComparisonFigures, TrialFigures
from worker.feedback.trial.comparison import Blunders, Comparison, Pair
from worker.feedback.trial.tally import Tally
from worker.rollout.contradiction import CONTRADICTED_PLACES, PLACE_SIGMAS, Contradictions, Difference, count_places

KEPT_SAMPLES: Final = 400
"""Number of items that are kept with a ground truth, and again without one. They give a rate of 2 % to within 0.7."""
_KEPT_TIMINGS: Final = 64
_KEPT_WRITERS: Final = 256
"""Number of writers that are remembered. A write could count twice if more processes wrote before its repetition."""

FixOrError = Sequence[float] | str
"""A fix as latitude, longitude and its covariance (east, cross, north) in square metres, or else an error's code."""


class Observation(NamedTuple):
    """What both versions did on one item.

    Attributes:
        is_failure: whether only production has a fix, and that is the candidate's fault.
        difference: how the fixes differ, if there are two and production does not doubt its own.
        truth: the true latitude and longitude, and their sigma in metres.
        scores: the accuracy of both fixes, if there are two and a truth.
    """

    production: FixOrError
    candidate: FixOrError
    is_failure: bool = False
    difference: Difference | None = None
    truth: Sequence[float] | None = None
    scores: Pair | None = None

    @property
    def has_both_fixes(self) -> bool:
        """Whether both versions located the item."""
        return not isinstance(self.production, str) and not isinstance(self.candidate, str)


class Timing(NamedTuple):
    """The seconds that each version took to compute the same batch of items."""

    samples: int
    production_s: float
    candidate_s: float


class Kept(NamedTuple):
    """An observation as it is stored.

    Attributes:
        lot: a random number. The items with the lowest are kept, which favours no time of the trial.
        place: names where production's fix lies. It is empty if the fixes were not compared.
        accuracy: production's error in metres and whether its ellipse contains the truth; then the candidate's.
    """

    lot: float
    place: str
    production: FixOrError
    candidate: FixOrError
    difference: Difference | None
    truth: Sequence[float] | None
    accuracy: Sequence[float] | None


class Additions(BaseModel):
    """The parts of the record that are stored as the third item of `inherited`. A stored record may lack them.

    Attributes:
        started_ms: the start of the trial that the record belongs to, or None if the record does not say.
        dropped: the tally of the items that are no longer kept.
        written: for each recent writer, how many observations it has added. A repeated write thus counts once.
    """

    format_version: Literal[1] = 1
    started_ms: int | None = None
    dropped: Tally = Tally()
    written: dict[str, int] = {}


@dataclass(slots=True)
class Trial:
    """The record. Workers share it as JSON.

    Attributes:
        fixes, failures: the numbers of items that both located, and on which only the candidate failed.
        production_failures: the number of items that only the candidate located.
        inherited: the numbers of comparisons and of contradictions that are not among `kept`. They were dropped.
        finding: why the tests on beacons have rejected the candidate, if they have.
        is_withdrawn: whether the candidate has been rolled back.
    """

    fixes: int = 0
    failures: int = 0
    production_failures: int = 0
    kept: list[Kept] = field(default_factory=list)
    timings: list[tuple[float, Timing]] = field(default_factory=list)
    places: Contradictions = field(default_factory=Contradictions)
    beacons: Comparison = field(default_factory=Comparison)
    blunders: Blunders = field(default_factory=Blunders)
    inherited: Sequence[float] = (0, 0)
    finding: str | None = None
    is_withdrawn: bool = False
    additions: Additions = field(default_factory=Additions)

    @classmethod
    def read(cls, stored: bytes) -> Self:
        """Parse a stored record."""
        document: dict[str, Any] = orjson.loads(stored)
        kept = [Kept(*row) for row in document["kept"]]
        document["kept"] = [row._replace(difference=row.difference and Difference(*row.difference)) for row in kept]
        document["timings"] = [(lot, Timing(*timing)) for lot, timing in document["timings"]]
        for name, test in (("places", Contradictions), ("beacons", Comparison), ("blunders", Blunders)):
            document[name] = test(**document[name])
        compared, contradictions, *additions = document.pop("inherited", (0, 0))
        document["additions"] = Additions.model_validate(additions[0] if additions else {})
        return cls(**document, inherited=(compared, contradictions))

    def dump(self) -> bytes:
        """Return the record as it is stored."""
        document = {member.name: getattr(self, member.name) for member in fields(self)}
        if document.pop("additions") != Additions():
            document["inherited"] = [*self.inherited, self.additions.model_dump()]
        return orjson.dumps(document, default=list)

    def add(self, news: Iterable[Observation | Timing], lots: np.random.Generator) -> None:
        """Add observations in the order in which they were made."""
        for new in news:
            lot = round(lots.random(), 6)
            if isinstance(new, Timing):
                self.timings.append((lot, new))
            else:
                self._observe(new, lot)
        self.timings = sorted(self.timings)[:_KEPT_TIMINGS]
        others = _spread([kept for kept in self.kept if kept.truth is None])
        beacons = _spread([kept for kept in self.kept if kept.truth is not None])
        self.kept = others[:KEPT_SAMPLES] + beacons[:KEPT_SAMPLES]
        if dropped := others[KEPT_SAMPLES:] + beacons[KEPT_SAMPLES:]:
            self.additions.dropped = _tally(dropped, self.additions.dropped)
            self.inherited = _counted(dropped, self.inherited)

    def unwritten(
        self, news: Sequence[Observation | Timing], writer: str, confirmed: int
    ) -> Sequence[Observation | Timing]:
        """Return those of a writer's observations that the record lacks, and note them as written.

        Args:
            confirmed: the number of the writer's earlier observations, whose writes Redis has confirmed.
        """
        if not news:
            return news
        written = self.additions.written
        unconfirmed = max(0, written.pop(writer, 0) - confirmed)
        self.additions.written = dict([*written.items(), (writer, confirmed + len(news))][-_KEPT_WRITERS:])
        return news[unconfirmed:]

    @property
    def is_favoured(self) -> bool:
        """Whether beacons excuse the candidate's contradictions everywhere.

        They speak only for where they are, so they must favour it at as many places as it takes to accuse it.
        """
        return self.beacons.favours_canary and self._beacon_places() >= CONTRADICTED_PLACES

    def figures(self, production: str, own_fixes: int, own_failures: int) -> ComparisonFigures:
        """Summarise the record, together with the numbers of fixes and failures that this process has added to it."""

        def of(dropped: Tally, inherited: Sequence[float]) -> ComparisonFigures:
            tally = _tally(self.kept, dropped)
            return ComparisonFigures(
                production=production,
                fixes=own_fixes,
                no_fixes=own_failures,
                places=len(self.places.places),
                distances_m=tally.agreement.distances_m,
                distances_sigmas=tally.agreement.distances_sigmas,
                width_ratios=tally.agreement.width_ratios,
                contradictions=tally.agreement.contradictions,
                offset_sigmas=tally.agreement.offset_sigmas,
                trial=self._totals(tally, inherited),
            )

        whole = of(self.additions.dropped, self.inherited)
        return (
            whole if self.additions.dropped == Tally() else whole.model_copy(update={"by_place": of(Tally(), (0, 0))})
        )

    def _totals(self, tally: Tally, inherited: Sequence[float]) -> TrialFigures:
        compared, contradictions = _counted(self.kept, inherited)
        agreement, timings = tally.agreement, [timing for _, timing in self.timings]
        return TrialFigures(
            fixes=self.fixes,
            failures=self.failures,
            production_failures=self.production_failures,
            contradiction_rate=_share(contradictions, compared),
            beacon_contradiction_rate=_share(tally.beacon_contradictions, tally.beacons_compared),
            other_contradiction_rate=_share(
                agreement.contradictions - tally.beacon_contradictions, agreement.compared - tally.beacons_compared
            ),
            finding=self.finding,
            implied_coverage95=_share(agreement.implied_coverage95, agreement.compared),
            beacon_fixes=tally.candidate.fixes,
            beacon_places=self._beacon_places(),
            place_radius_m=_median(PLACE_SIGMAS * each.sigma_m for each in _differences(self.kept)),
            beacons=tally.candidate.figures(),
            production_beacons=tally.production.figures(),
            timed_samples=sum(timing.samples for timing in timings),
            sample_s=_median(timing.candidate_s / timing.samples for timing in timings),
            production_sample_s=_median(timing.production_s / timing.samples for timing in timings),
            batch_p90_s=_upper_decile([timing.candidate_s for timing in timings]),
        )

    def _observe(self, seen: Observation, lot: float) -> None:
        self.fixes += seen.has_both_fixes
        self.failures += seen.is_failure
        self.production_failures += isinstance(seen.production, str) and not isinstance(seen.candidate, str)
        place, accuracy, scores = "", None, seen.scores
        if scores is not None:
            reason, blunders = self.beacons.observe(scores), self.blunders.observe(scores)
            self.finding = self.finding or reason or (blunders and f"{blunders}; {self.beacons.totals}")
            theirs, ours = scores.production, scores.canary
            accuracy = round(theirs.error_m, 2), theirs.covered, round(ours.error_m, 2), ours.covered
        if seen.difference is not None:
            # A beacon shows which of two contradicting fixes is the wrong one.
            is_vindicated = scores is not None and scores.canary.error_m < scores.production.error_m
            place = str(round(sum(self.places.observe(seen.difference, is_excused=is_vindicated)), 1))
        difference = seen.difference and seen.difference.rounded()
        self.kept.append(Kept(lot, place, seen.production, seen.candidate, difference, seen.truth, accuracy))

    def _beacon_places(self) -> int:
        sigma_m = _median(each.sigma_m for each in _differences(self.kept))
        return count_places([position for position, _ in self.beacons.known_m], sigma_m or 0.0)


def _spread(items: Sequence[Kept]) -> list[Kept]:
    """Order items so that the first ones are spread evenly over the places, and no transmitter drowns the others."""
    seen: Counter[str] = Counter()
    ranked = []
    for kept in sorted(items, key=lambda kept: kept.lot):
        seen[kept.place] += 1
        ranked.append((seen[kept.place], kept))
    return [kept for _, kept in sorted(ranked, key=lambda entry: entry[0])]


def _differences(items: Iterable[Kept]) -> list[Difference]:
    return [kept.difference for kept in items if kept.difference]


def _counted(items: Iterable[Kept], before: Sequence[float]) -> tuple[float, float]:
    """Add these items to the numbers of comparisons and of contradictions."""
    differences = _differences(items)
    return before[0] + len(differences), before[1] + sum(each.contradicts for each in differences)


def _tally(items: Sequence[Kept], before: Tally) -> Tally:
    at_beacons = _differences(kept for kept in items if kept.truth is not None)
    accuracies = [kept.accuracy for kept in items if kept.accuracy]
    return Tally(
        agreement=before.agreement.plus(_differences(items)),
        beacons_compared=before.beacons_compared + len(at_beacons),
        beacon_contradictions=before.beacon_contradictions + sum(each.contradicts for each in at_beacons),
        production=before.production.plus([row[:2] for row in accuracies]),
        candidate=before.candidate.plus([row[2:] for row in accuracies]),
    )


def _share(part: float, whole: float) -> float | None:
    return part / whole if whole else None


def _median(values: Iterable[float]) -> float | None:
    listed = list(values)
    return median(listed) if listed else None


def _upper_decile(values: Sequence[float]) -> float | None:
    return sorted(values)[math.floor(0.9 * (len(values) - 1))] if values else None

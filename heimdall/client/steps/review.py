"""Review many timestamps together: their rounding, their residuals, and whether their fixes leave the network."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from heimdall.client.steps.complete import CompletedTransmission, Objection, warn
from heimdall.errors import CaptureError, LocalizationError, option
from heimdall.errors.jobs import FaultyRow
from heimdall.errors.message import Message
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.timestamps.diagnosis.advice import advice_on
from heimdall.inputs.timestamps.diagnosis.residuals import Residuals, birge_factor
from heimdall.inputs.timestamps.diagnosis.scatter import MISLEADING, Contradiction, Scatter
from heimdall.inputs.timestamps.resolution import Rounding
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, centroid
from heimdall.numerics.geo.wgs84 import flat_distance_m
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.warnings import WarningCode, Warnings

_JUDGED_FOR_AREA: Final = 200
"""Number of fixes at the start of the input that decide whether to suggest a search area."""
_MANY_OUTSIDE: Final = (10, 0.1)
"""The least number and share of fixes outside the network for which a search area is suggested."""
_WITHIN_ADVICE: Final = Message(
    "many fixes lie outside the network, where they are imprecise: if you know the area that the transmitters are in, "
    "give it with ",
    option.WITHIN,
)


def as_faulty_row(transmission: Transmission, error: CaptureError) -> Transmission:
    """Mark a transmission as failed, with an error in the same form as a worker's. Other jobs are not affected."""
    problem = Problem.model_validate(FaultyRow(str(error)).problem(transmission.job_id))
    return replace(transmission, job=LocalizationError(problem))


class Review:
    """Accumulates statistics on the timestamps of one input, batch by batch. Recordings pass through unchanged.

    Args:
        report: gets the warnings and the advice.
        by_option: whether the clock sigma came from `--time-sigma`, so that warnings should name that option.
    """

    def __init__(self, report: InputReport, *, by_option: bool = False) -> None:
        self._report, self._by_option = report, by_option
        self._rounding, self._scatter = Rounding(), Scatter()
        self._contradictions: Sequence[Contradiction] = ()
        self._judged = self._outside = 0

    def before(self, batch: list[Transmission]) -> list[Transmission]:
        """Return the transmissions, with increased timing uncertainty if their timestamps appear to be rounded."""
        self._rounding.survey(transmission.job for transmission in batch if isinstance(transmission.job, Arrivals))
        return list(map(self._allowing_for_rounding, batch)) if self._rounding.matters else batch

    def after(self, outcomes: list[CompletedTransmission]) -> list[CompletedTransmission]:
        """Update the diagnosis from a batch of fixes. If the residuals exceed the sigma, widen the fixes."""
        fixes = [
            (outcome, job)
            for outcome in outcomes
            if outcome.error is None and isinstance(job := outcome.transmission.job, Arrivals)
        ]
        self._diagnose(fixes)
        self._suggest_area(fixes[: _JUDGED_FOR_AREA - self._judged])
        if too_small := [each for each in self._contradictions if each.ratio > 1]:
            warnings = [_warning(each, by_option=self._by_option) for each in too_small]
            objections = (_objection(outcome, job, too_small, warnings) for outcome, job in fixes)
            warn([objection for objection in objections if objection.warnings])
        return outcomes

    def _diagnose(self, fixes: Sequence[tuple[CompletedTransmission, Arrivals]]) -> None:
        sampled = False
        for outcome, job in fixes:
            # Pooled timestamps have another sigma, so each transmission's own are judged.
            own = outcome.transmission.unpooled or job
            if self._scatter.wants(own) and (found := Residuals.of(own, outcome.members, None if own is job else job)):
                self._scatter.add(found)
                sampled = True
        if sampled:
            self._contradictions = self._scatter.contradictions()
            advice = {not each.steady: advice_on(each, by_option=self._by_option) for each in self._contradictions}
            self._report.warn("steady_error", advice.get(False))
            self._report.warn("sigma_mismatch", advice.get(True))

    def _suggest_area(self, fixes: Sequence[tuple[CompletedTransmission, Arrivals]]) -> None:
        """Suggest a search area if many fixes lie outside their network, unless something else explains that."""
        self._judged += len(fixes)
        self._outside += sum(_is_astray(outcome, job) for outcome, job in fixes)
        are_many = self._outside >= max(_MANY_OUTSIDE[0], _MANY_OUTSIDE[1] * self._judged)
        if are_many or fixes:
            is_explained = any(contradiction.steady for contradiction in self._contradictions)
            self._report.warn("outside_network", _WITHIN_ADVICE if are_many and not is_explained else None)

    def _allowing_for_rounding(self, transmission: Transmission) -> Transmission:
        if not isinstance(transmission.job, Arrivals):
            return transmission
        try:
            return replace(transmission, job=self._rounding.widened(transmission.job))
        except CaptureError as error:
            return as_faulty_row(transmission, error)


def _warning(found: Contradiction, *, by_option: bool) -> Warnings:
    code = WarningCode.STEADY_ERROR if found.steady else WarningCode.SIGMA_TOO_SMALL
    return {code: advice_on(found, by_option=by_option)}


def _objection(
    outcome: CompletedTransmission, job: Arrivals, found: Sequence[Contradiction], warnings: Sequence[Warnings]
) -> Objection:
    """Return the factor that gives a fix the sigma that the table has measured, and the warnings that say so.

    Locating it again with that sigma would keep outliers that were rightly left out, so only its covariance is scaled.
    A wall, or a clock that fails later, spares some fixes, which then pass their own consistency test. They get no
    flag, but keep the warning, because an error can also cancel in the residuals.
    """
    fix, ratio, is_flagged = outcome.members, 1.0, False
    used, applying = {receiver["id"] for receiver in fix["receivers_used"]}, Warnings()
    for contradiction, warning in zip(found, warnings, strict=True):
        steady = {each.receiver for each in contradiction.steady}
        if contradiction.is_confined and steady.isdisjoint(each.id for each in job.receivers):
            continue
        applying |= warning
        is_tested = len(job.receivers) > FEWEST_RECEIVERS and "inconsistent" not in outcome.flags
        if contradiction.is_uneven and is_tested:
            continue
        is_flagged |= contradiction.ratio > MISLEADING
        if not (contradiction.is_confined and steady.isdisjoint(used)):  # Otherwise, the model has mended the fix.
            ratio = max(ratio, contradiction.ratio)
    return Objection(outcome, applying, with_flags=is_flagged, variance_factor=ratio**2 / birge_factor(fix))


def _is_astray(outcome: CompletedTransmission, job: Arrivals) -> bool:
    """Return whether a fix without a search area has a poor geometry, and lies beyond all of its receivers."""
    if "poor_geometry" not in outcome.flags:
        return False
    fix, places = outcome.members, [arrival.geolocation for arrival in job.receivers]
    if fix.get("within") or (fix.get("path") or {}).get("propagation") == "sky":
        return False
    middle = centroid(places)
    radius_m = max(flat_distance_m(*middle, place.latitude, place.longitude) for place in places)
    return flat_distance_m(*middle, fix["position"]["latitude"], fix["position"]["longitude"]) > radius_m

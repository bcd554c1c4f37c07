"""Detect arrival timestamps that are rounded, or whose scatter does not match their specified uncertainty."""

from dataclasses import replace
from typing import Final

from heimdall.errors import CaptureError, LocalizationError
from heimdall.omissions import InputReport
from heimdall.stamps.resolution import Rounding, duration
from heimdall.stamps.scatter import Contradiction, Scatter
from heimdall.steps.complete import Outcome
from heimdall.support.job_errors import FaultyRow
from heimdall.transmission import Transmission
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import LocalizationResult

_MISLEADING: Final = 3.0
"""Ratio of observed timing scatter to specified timing sigma above which every fix gets a warning.

At this ratio, a 95 % error ellipse contains the true position only 28 % of the time. At lower ratios the fixes are not
all flagged, so that the `inconsistent` flag can still single out the fixes with bad timestamps.
"""


def as_faulty_row(transmission: Transmission, error: CaptureError) -> Transmission:
    """Mark a transmission as failed, with an error in the same form as a worker's. Other jobs are not affected."""
    problem = Problem.model_validate(FaultyRow(str(error)).problem(transmission.job_id))
    return replace(transmission, job=LocalizationError(problem))


class Review:
    """Accumulates statistics on the timestamps of one input, batch by batch. Recordings pass through unchanged.

    Args:
        report: gets the warning about the sigma.
        by_option: whether the clock sigma came from `--time-sigma`, so that warnings should name that option.
    """

    def __init__(self, report: InputReport, *, by_option: bool = False) -> None:
        self._report, self._by_option = report, by_option
        self._rounding, self._scatter = Rounding(), Scatter()
        self._contradiction: Contradiction | None = None

    def before(self, batch: list[Transmission]) -> list[Transmission]:
        """Return the transmissions, with increased timing uncertainty if their timestamps appear to be rounded."""
        self._rounding.survey(transmission.job for transmission in batch if isinstance(transmission.job, Arrivals))
        return list(map(self._allowing_for_rounding, batch)) if self._rounding.matters else batch

    def after(self, outcomes: list[Outcome]) -> list[Outcome]:
        """Update the estimate of timing scatter from a batch of fixes.

        If the scatter far exceeds the specified timing sigma, add a warning to each fix in the batch.
        """
        fixes = [
            outcome for outcome in outcomes if outcome.error is None and isinstance(outcome.transmission.job, Arrivals)
        ]
        sampled = False
        for outcome in fixes:
            job = outcome.transmission.job
            assert isinstance(job, Arrivals)
            # Pooled stamps have another sigma, and the residuals that missing altitudes cause say nothing about it.
            is_single = (outcome.transmission.pooled or 1) == 1
            if is_single and "altitudes_assumed" not in outcome.warnings() and self._scatter.wants(job):
                assert isinstance(outcome.result, LocalizationResult)
                self._scatter.add(job, outcome.result)
                sampled = True
        if sampled:
            self._contradiction = self._scatter.contradiction()
            advice = self._sigma_warning(self._contradiction) if self._contradiction else None
            self._report.warn("sigma_mismatch", advice)
        if self._contradiction and self._contradiction.ratio > _MISLEADING:
            warnings = {"sigma_too_small": self._sigma_warning(self._contradiction)}
            for outcome in fixes:
                outcome.doubt(warnings)
        return outcomes

    def _allowing_for_rounding(self, transmission: Transmission) -> Transmission:
        if not isinstance(transmission.job, Arrivals):
            return transmission
        try:
            return replace(transmission, job=self._rounding.widened(transmission.job))
        except CaptureError as error:
            return as_faulty_row(transmission, error)

    def _sigma_warning(self, mismatch: Contradiction) -> str:
        sigma = duration(mismatch.time_sigma_ns, 2)
        size = (
            f"{mismatch.ratio:.1f} times too small"
            if mismatch.ratio > 1
            else f"{1 / mismatch.ratio:.1f} times too large"
        )
        remedy = f"give --time-sigma {sigma.replace(' ', '').replace('µ', 'u')}"
        if not self._by_option:
            remedy = "correct the receivers' time_sigma_ns"
        return (
            f"the ellipses are {size}: in {mismatch.transmissions} transmissions with redundant receivers, the "
            f"timestamps scatter by about {sigma}; {remedy}"
        )

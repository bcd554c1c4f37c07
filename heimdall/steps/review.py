"""Check what only many stamps together can show: that they are rounded, or scatter more than their sigma says."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from heimdall.errors import CaptureError, LocalizationError
from heimdall.job_errors import FaultyRow
from heimdall.omissions import Omissions
from heimdall.stamps.resolution import Rounding, duration
from heimdall.stamps.scatter import Contradiction, Scatter
from heimdall.steps.complete import Outcome
from heimdall.transmission import Transmission
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import LocalizationResult

_MISLEADING: Final = 3.0
"""With a sigma that is too small by this factor, a 95 % ellipse holds 28 %, and every fix is doubted. Chosen so that
below it, the flag still tells the fixes whose own stamps disagree from the others."""


def as_faulty_row(one: Transmission, error: CaptureError) -> Transmission:
    """A transmission with an error that fails it alone, as if from a worker."""
    return replace(one, job=LocalizationError(Problem.model_validate(FaultyRow(str(error)).problem(one.job_id))))


class Review:
    """Follows the stamps of one input, batch by batch. Recordings pass unchanged.

    Args:
        by_option: whether the clocks' sigma is that of `--time-sigma`, which is then the place to correct it.
    """

    def __init__(self, *, by_option: bool = False) -> None:
        self._by_option = by_option
        self._rounding, self._scatter = Rounding(), Scatter()
        self._contradiction: Contradiction | None = None
        self._doubts: dict[str, str] = {}
        self._omissions = Omissions()

    def before(self, batch: list[Transmission]) -> list[Transmission]:
        """The transmissions, with the error of rounding in their stamps' sigmas."""
        self._rounding.survey(one.job for one in batch if isinstance(one.job, Arrivals))
        return list(map(self._allowing_for_rounding, batch)) if self._rounding.matters else batch

    def after(self, outcomes: list[Outcome]) -> list[Outcome]:
        """Learn from a batch's outcomes, and add the doubt about the sigma to them."""
        fixes = [one for one in outcomes if one.error is None and isinstance(one.transmission.job, Arrivals)]
        sampled = False
        for one in fixes:
            job = one.transmission.job
            assert isinstance(job, Arrivals)
            if self._scatter.wants(job):
                assert isinstance(one.result, LocalizationResult)
                self._scatter.add(job, one.result)
                sampled = True
        if sampled:
            self._contradiction = self._scatter.contradiction()
        if self._contradiction and self._contradiction.ratio > _MISLEADING:
            doubt = {"sigma_too_small": self._about_sigma(self._contradiction)}
            for one in fixes:
                one.doubt(doubt)
        self._count(one.transmission for one in outcomes)
        return outcomes

    def notes(self) -> list[str]:
        """Warnings about the input as a whole."""
        notes = [*self._omissions.notes(), *self._doubts.values()]
        return [*notes, self._about_sigma(self._contradiction)] if self._contradiction else notes

    def _allowing_for_rounding(self, one: Transmission) -> Transmission:
        try:
            return replace(one, job=self._rounding.widened(one.job)) if isinstance(one.job, Arrivals) else one
        except CaptureError as error:
            return as_faulty_row(one, error)

    def _count(self, transmissions: Iterable[Transmission]) -> None:
        for one in transmissions:
            if one.doubts:
                self._doubts.update(one.doubts)
            if one.ignored and isinstance(one.job, Arrivals):
                first = one.ignored[0]
                self._omissions.add("receptions", f"{first.id} in {one.name} ({first.reason})", len(one.ignored))

    def _about_sigma(self, found: Contradiction) -> str:
        sigma = duration(found.time_sigma_ns, 2)
        size = f"{found.ratio:.1f} times too small" if found.ratio > 1 else f"{1 / found.ratio:.1f} times too large"
        remedy = f"give --time-sigma {sigma.replace(' ', '').replace('µ', 'u')}"
        if not self._by_option:
            remedy = "correct the receivers' time_sigma_ns"
        return (
            f"the ellipses are {size}: in {found.transmissions} transmissions with a stamp to spare, the stamps "
            f"scatter by about {sigma}; {remedy}"
        )

"""Widen the ellipses of doubtful fixes until they cover every likely position, and list those positions."""

from collections.abc import Sequence
from typing import Final

import numpy as np

from heimdall.inference.fields.ellipses import candidate_members
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.assessment import Assessment
from heimdall.inference.quality.hypotheses import Doubt
from heimdall.numerics.geo.covering import Alternatives, Candidate, alternatives, around, covering, covers, distinct
from heimdall.numerics.geo.range_fit import Fits, fit_hypotheses
from heimdall.numerics.geo.wgs84 import destination
from heimdall.wire.warnings import WARNING_TABLE, WIDENED, Handling, WarningCode, Warnings

_ON_A_CEILING: Final = (
    "the receivers state no heights, so the transmitter was taken to be level with them. They may be on a ceiling: "
    "give their heights (in a table, as z_m), or set the propagation to `ground`"
)


def widen(assessed: Sequence[tuple[Assessment, float]]) -> list[Estimate]:
    """Return the estimate to deliver for each fix. A widened fix's assessment gets its `candidates`, and says why.

    Args:
        assessed: each fix, with the confidence level of its candidates' ellipses.
    """
    doubts = (assessment.doubt for assessment, _ in assessed)
    fitted = iter(fit_hypotheses([doubt.problem for doubt in doubts if doubt and doubt.problem]))
    return [
        _widened(assessment, _alternatives(doubt, next(fitted) if doubt.problem else None), confidence)
        if (doubt := assessment.doubt)
        else assessment.estimate
        for assessment, confidence in assessed
    ]


def _alternatives(doubt: Doubt, fits: Fits | None) -> Alternatives:
    if doubt.problem is None or fits is None:
        assert doubt.second is not None, "there is no doubt without either"
        return around(doubt.second, doubt.bounds)
    found = alternatives(doubt.problem, fits, doubt.bounds, trusts_sigmas=doubt.trusts_sigmas)
    if doubt.second is None:
        return found
    # The result names this position, so the ellipse holds it even if the hypotheses weigh against it.
    return Alternatives(np.vstack([found.points_m, doubt.second.position_m]), [doubt.second, *found.candidates])


def _widened(assessment: Assessment, found: Alternatives, confidence: float) -> Estimate:
    fix = assessment.estimate
    covariance_m2 = covering(fix.covariance_m2, found.points_m)
    if covariance_m2 is fix.covariance_m2:
        return fix
    # A hypothesis may have ended beyond a bound, to which only its outline was drawn in.
    covered = (each for each in found.candidates if covers(covariance_m2, each.position_m))
    _, *others = distinct([Candidate((0.0, 0.0), fix.covariance_m2), *covered])
    candidates = [fix, *(Estimate(*destination(*fix[:2], *at_m), own_m2, None) for at_m, own_m2 in others)]
    assessment.members["candidates"] = [candidate_members(candidate, confidence) for candidate in candidates]
    _say_why(assessment.warnings)
    return fix._replace(covariance_m2=covariance_m2)


def _say_why(warnings: Warnings) -> None:
    """Add to the most specific warning, which is the last, that the ellipse covers it, and what would shrink it."""
    causes = [code for code in warnings if WARNING_TABLE[code].handling is Handling.COVERED]
    if not causes:  # A ceiling is tried without a warning, because it seldom matters to a fix from many receivers.
        causes, warnings[WarningCode.ALTITUDES_ASSUMED] = [WarningCode.ALTITUDES_ASSUMED], _ON_A_CEILING
    remedy = WARNING_TABLE[causes[-1]].remedy
    text = warnings[causes[-1]].removesuffix(WIDENED)
    warnings[causes[-1]] = text + WIDENED + (f": to shrink it, {remedy}" if remedy else "")

"""Refit doubtful fixes with a loss that expects late outliers, as ONNX graph formulas.

A blocked path is always too long, and indoors often several are. A residual z, in sigmas, therefore gets the density

    p(z) = (1 - late - early)·Normal(z) + 2·side(z)·Cauchy(z)

where side(z) goes smoothly from the share of early outliers to that of late ones. The cost -2·ln p(z) replaces z², and
is minimised by iteratively reweighted least squares. A receiver's *trust* is the factor on its weight, from 0 to 1.
"""

import math
from collections.abc import Sequence
from typing import Final

import numpy as np

from heimdall.inference.builtin.earth import column, horizontal, surface, to_degrees, unit
from heimdall.inference.builtin.fields import Candidate, Inputs, Step, Summary
from heimdall.inference.builtin.graph import Symbol, concat, loop
from heimdall.inference.builtin.least_squares import (
    CONVERGED_SIGMAS,
    TINY,
    UNKNOWNS,
    Fit,
    Noise,
    as_averaging,
    fewer,
    heard_mask,
    is_inconsistent,
    is_set,
    lowest,
    pick,
)

# The model of errors.
_LATE, _EARLY = 0.2, 0.02
"""Expected shares of late and early outliers. Reflections are always late; only a faulty clock can be early."""
_TAIL_SIGMAS: Final = 4.0
"""Scale of the outliers' Cauchy distribution. Smaller errors cannot be told from noise."""
_UNDERSTATED_COST: Final = 8.0
"""Prior cost of the rival explanation that there is no outlier, but that all sigmas are understated by one factor.

It is -2·ln of 1/50: about one job in twenty has such sigmas, and their factor may be anything from 2 to 30.
"""

# The verdict.
_DISBELIEVED: Final = 0.1
"""Trust below which a receiver is reported as left out. A late arrival reaches it at about 3.7 sigmas."""
_CLEARLY_DISBELIEVED: Final = 0.03
"""The same limit for a fix that has passed the consistency test: about 7 sigmas.

Far from the network, noise alone would reach the other limit in one fix of a hundred, and flag it.
"""
_UNDERSTATED_IF_LATE: Final = 0.9
"""Probability of understated sigmas up to which a refit is taken if it blames only late arrivals. Otherwise it is 0.5.

The two mistakes differ in cost. A needless refit adds about a tenth to the error, and the ellipse allows for it. Least
squares through several reflections have ten times the error.
"""
_UNDERSTATED_IF_BLAMING: Final = 0.1
"""Probability of understated sigmas up to which the refit names receivers. It should be right nine times in ten."""
_MOVED_SHARE: Final = 0.1
"""Share of its distance from the network's centre by which a consistent fix must move for the refit to replace it.

A smaller change only shows that the loss is not quite Gaussian.
"""
_TIE_COST: Final = 0.1
"""Handicap of the start at the centre, so that a fix does not jump to a mirror image that fits equally well."""

# The search.
_IS_FROM_CENTRE: Final = np.reshape([0.0, 1.0], (2, 1, 1))
"""Marks the second of the two candidates. The first starts at the present fix."""
_FIRST_BLUR, _BLUR_SHRINKS = 0.2, 0.6
"""The least sigma on the way from the centre, in network radii, and its factor per step (graduated non-convexity).

With the true sigmas, every arrival would look like an outlier there.
"""
_FULL_STEPS, _HALF_STEPS = 22, 8
"""Numbers of steps. The blur falls to the solver's resolution within the full ones; the halved ones end oscillation."""
_LARGEST_EXPONENT: Final = 50.0
"""Limit on the logarithm of odds, which keeps them finite."""


def refit_doubtful(
    inputs: Inputs, is_doubtful: Symbol, known: Sequence[Symbol], noise: Noise
) -> tuple[Summary, Symbol, Symbol]:
    """Refit the doubtful fixes, and return the summary, residuals and mask of exclusions of all fixes.

    Three arrivals fit in any case. Sky waves have their own model of long paths, in `heimdall.inference.quality.hops`.

    Args:
        known: the packed summary, the residuals and the mask of exclusions so far.
    """
    heard = heard_mask(inputs)
    is_chosen = is_doubtful & ~fewer(heard.sum(), UNKNOWNS + 1) & ~is_set((inputs.sky * heard).sum())

    def refit(_: Symbol, *wholes: Symbol) -> tuple[Symbol, list[Symbol]]:
        items = is_chosen.reshape(-1).op("NonZero").reshape(-1, 1)
        some, packed, residual, left_out = (tensor.op("GatherND", items) for tensor in (inputs.packed, *wholes))
        parts = _RobustFit(Inputs(some), noise).improve(Summary(packed), residual, left_out)
        updated = [whole.op("ScatterND", items, part) for whole, part in zip(wholes, parts, strict=True)]
        return heard.of(0.0, np.bool_), updated

    # A loop of at most one round costs nothing if no fix of the batch is doubtful.
    packed, residual, left_out = loop(refit, known, 1, is_chosen.any())
    return Summary(packed), residual, left_out


class _RobustFit(Fit):
    """The fit under the loss that expects late outliers."""

    def improve(self, present: Summary, residual: Symbol, left_out: Symbol) -> list[Symbol]:
        """Return the packed summary, residuals and exclusions of the refit, or the present ones if it gains nothing."""
        candidates, residuals, trusts = self._descend(present, left_out)
        best = lowest(candidates.cost + _IS_FROM_CENTRE * _TIE_COST)
        fix, new_residual, trust = Candidate(pick(candidates.packed, best)), pick(residuals, best), pick(trusts, best)
        has_failed = is_inconsistent(present.consistency)
        has_passed = ~has_failed & ~is_set(left_out.sum())
        disbelieved = ((trust < has_passed.where(_CLEARLY_DISBELIEVED, _DISBELIEVED)) & (self._weight > 0.0)).double()

        # The present fix is the best one if all sigmas are understated. Its cost then follows from its reduced χ².
        freedom = self._count - UNKNOWNS
        variance_factor = (present.chi_square / freedom).at_least(1.0)
        understated_cost = (
            freedom * (variance_factor.op("Log") + 1.0) + self._count * math.log(math.tau) + _UNDERSTATED_COST
        )
        understated = has_failed.double() / (_odds(fix.cost, understated_cost) + 1.0)

        # The covariance is that of a mixture: the two candidates by their odds, and the present fix by its probability.
        axes, point, before = horizontal(fix.normal), surface(fix.normal), surface(self._normal_of(present))
        misfit = ((new_residual.squared() * self._weight).at_most(_TAIL_SIGMAS**2).sum() / freedom).at_least(1.0)
        odds, moved = _odds(candidates.cost, fix.cost), axes @ (before - point)
        spread = (_outer(axes @ (surface(candidates.normal) - point)) * odds).sum(1) / odds.sum(1)
        covariance = fix.covariance * misfit + spread + (fix.covariance * variance_factor + _outer(moved)) * understated
        # As in the plain fit, no error is larger than the prior.
        covariance = covariance * (self._reach.squared() * 2.0 / covariance.dot(column(1, 0, 1))).at_most(1.0)

        position, cholesky = to_degrees(fix.normal, covariance, self._origin)
        summary = Summary.of(
            position=position,
            cholesky=cholesky,
            # From the centre, the refit may have arrived at the second position itself.
            second_position=present.second_position * (1.0 - best.double().reshape(0, 1, 1, 1)),
            height=concat(fix.height, (fix.height_variance * misfit).sqrt()) * 1e3,
            chi_square=fix.chi_square,
            consistency=present.consistency,
        )
        outwards = before - self._centre
        has_moved = moved.dot(moved) > outwards.dot(outwards) * _MOVED_SHARE**2
        is_new = has_failed | has_moved | is_set((disbelieved - left_out).squared().sum())
        believed = self._count - disbelieved.sum()
        blames_early = is_set((disbelieved * (new_residual < 0.0).double()).sum())
        # Any three arrivals fit, so a refit that believes only three has guessed which receivers are to blame.
        is_checked = ~fewer(believed, UNKNOWNS + 1)
        is_proven = is_checked & (understated < blames_early.where(0.5, _UNDERSTATED_IF_LATE))
        # Outside the network, least squares turn a reflection into a far larger error, so even a guess is safer.
        is_safer = is_proven | (outwards.dot(outwards) > self._radius.squared())
        is_better = is_new & is_safer & ~fewer(believed, UNKNOWNS)
        # An unsure refit may move the fix, but it blames no further receiver.
        blamed = (is_checked & (understated < _UNDERSTATED_IF_BLAMING)).where(disbelieved, disbelieved * left_out)
        pairs = (summary.packed, present.packed), (new_residual, residual), (blamed, left_out)
        return [is_better.where(new, old) for new, old in pairs]

    def _descend(self, present: Summary, left_out: Symbol) -> tuple[Candidate, Symbol, Symbol]:
        """Descend from the present fix and from the centre. Return both candidates, their residuals and trusts."""
        starts = concat(self._normal_of(present), self._middle, axis=1)
        zero = starts.take([0]) * 0.0
        unmeasured = Candidate.of(
            normal=starts,
            height=concat(present.height.take([0]) / 1e3, self._height, axis=1),
            cost=zero,
            chi_square=zero,
            covariance=zero * np.zeros((3, 1)),
            height_variance=zero,
        )
        trust = 1.0 - left_out * (1.0 - _IS_FROM_CENTRE)
        state = [unmeasured.packed, zero * np.zeros((Step.size, 1)), trust, trust * 0.0, zero + 1.0]
        candidates, _, trusts, residuals, _ = loop(self._reweight, state, _FULL_STEPS + _HALF_STEPS)
        return Candidate(candidates), residuals, trusts

    def _reweight(self, number: Symbol, *state: Symbol) -> tuple[Symbol, list[Symbol]]:
        """Take each candidate's step, weigh the receivers anew, and plan the next step.

        Args:
            number: the iteration number, starting at 0.
            state: a packed `Candidate` and `Step`, the receivers' trusts and residuals, and 1 until convergence.
        """
        packed, change, trust, _, moving = state
        before, step = Candidate(packed), Step(change)
        at = self._linearise(unit(before.normal + step.normal), before.height + step.height)

        blur = self._radius * (number * math.log(_BLUR_SHRINKS)).op("Exp") * (_FIRST_BLUR * _IS_FROM_CENTRE)
        precision = self._weight.at_most(1.0 / blur.squared().at_least(TINY))
        _, sent = at.rows.split(3, 1)
        loss, new_trust = _loss((sent - sent @ as_averaging(precision * trust)) * precision.sqrt())
        weight = precision * new_trust
        tried, planned, residual = self._gauss_newton(at, weight, as_averaging(weight))
        # The cost keeps its priors, but the loss replaces the weighted squares.
        in_place_of_squares = (self._weight > 0.0).where(loss - weight * residual.squared(), 0.0).sum()
        reached = tried.packed + in_place_of_squares * Candidate.marks("cost")

        is_blurred = (self._weight - precision).sum() > 0.0
        is_changing = (planned.sigmas > CONVERGED_SIGMAS) | ((new_trust - trust).squared().sum() > CONVERGED_SIGMAS**2)
        next_step = planned.packed * fewer(number, _FULL_STEPS).where(1.0, 0.5)
        following = [reached, next_step, new_trust, residual, (is_blurred | is_changing).double()]
        # A candidate that has converged stays as it is, however long the rest of the batch takes.
        is_moving = is_set(moving)
        kept = [is_moving.where(new, old) for new, old in zip(following, state, strict=True)]
        return is_set(kept[-1]).any(), kept


def _loss(sigmas: Symbol) -> tuple[Symbol, Symbol]:
    """Return -2·ln p(z) for residuals z, and the trust -p'(z)/(z·p(z)), in which side(z) counts as constant."""
    square = sigmas.squared()
    core = (square * -0.5).op("Exp") * ((1 - _LATE - _EARLY) / math.sqrt(math.tau))
    side = sigmas.op("Tanh") * ((_LATE - _EARLY) / 2) + (_LATE + _EARLY) / 2
    width = square + _TAIL_SIGMAS**2
    tail = side * (2 * _TAIL_SIGMAS / math.pi) / width
    density = core + tail
    return density.op("Log") * -2.0, (core + tail * 2.0 / width) / density


def _odds(cost: Symbol, other_cost: Symbol) -> Symbol:
    """Return how many times as likely an explanation is as another, given their costs -2·ln p."""
    return ((other_cost - cost) * 0.5).at_most(_LARGEST_EXPONENT).op("Exp")


def _outer(offset: Symbol) -> Symbol:
    """Return the outer product of an (east, north) offset with itself, as (ee, en, nn)."""
    return offset.take([0, 0, 1]) * offset.take([0, 1, 1])

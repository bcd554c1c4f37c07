"""Build the TDOA solver: an ONNX graph that computes a position and height from times of arrival.

docs/methods.md, "Solver", has the equations. In short:

    1. A closed-form solution on a plane gives two starting positions.
    2. Gauss-Newton steps refine both, with the time of transmission eliminated. The better result is the fix.
    3. χ² is the weighted sum of the squared residuals, including the height's deviation from its prior. For n
       receivers it has n - 3 degrees of freedom. Its p-value is called the consistency.
    4. The covariance is (JᵀWJ + priors)⁻¹, for the Jacobian J and the weights W. If the fix is inconsistent, the
       covariance is multiplied by χ²/(n - 3).

If a fix from five or more receivers is inconsistent, each likely outlier is excluded in turn, and the new fix is used
if it is consistent. Unless one early timestamp explains them, doubtful fixes are then refitted with a loss that expects
reflections: see `reflections.py`.

Lengths and times are both in kilometres (1 km is 3,335.64 ns at the speed of light). Inputs and outputs are float32,
but the graph computes in float64. Each batch item stops once it has converged, so its result does not depend on the
rest of the batch.
"""

from typing import Final

import numpy as np
import onnx

from heimdall.inference.builtin.fields import COLUMNS, NS_PER_KM, Inputs, Summary
from heimdall.inference.builtin.graph import Graph, Symbol, concat, loop
from heimdall.inference.builtin.least_squares import (
    HUGE,
    INCONSISTENT,
    MAX_STEPS,
    TINY,
    UNKNOWNS,
    Fit,
    Noise,
    fewer,
    heard_mask,
    is_inconsistent,
    is_set,
    lowest,
    pick,
)
from heimdall.inference.builtin.reflections import refit_doubtful

__all__ = ["INCONSISTENT", "INPUT", "VOICE", "Noise", "build"]

INPUT: Final = "receivers"

FAULT_SIGMAS: Final = 4.5
"""Outlier threshold: a receiver is excluded only if that lowers χ² by the square of this value.

A smaller improvement is more often due to underestimated sigmas.
"""
_FEWEST_TO_LEAVE_OUT: Final = UNKNOWNS + 2
"""Minimum number of receivers for excluding an outlier, so that the rest can still be checked for consistency."""
_MORE_PER_LEFT_OUT: Final = 3
"""Number of additional receivers needed to exclude each further outlier.

Excluding one outlier needs five receivers, excluding two needs eight, and excluding three needs eleven.
"""
MAX_LEFT_OUT: Final = 3
"""Maximum number of receivers to exclude as outliers, which bounds the time spent on an inconsistent fix."""
_DOUBTFUL: Final = 0.001
"""The p-value below which a fix inside the network is refitted.

At the flag's own limit, noise alone would get a receiver blamed in one fix of a hundred.
"""
_SUSPECTS: Final = 6
"""Number of receivers that are tested as the outlier in each round. Those with the largest residuals are chosen."""

_TRIAL_STEPS: Final = 6
"""Maximum number of Gauss-Newton steps in a trial fit without one receiver.

The fit converges quickly if that receiver really is the outlier.
"""

VOICE: Final = Noise(sigma_scale=0.9, tilt_threshold=3.0)
"""The noise model fitted to simulated voice (48 kHz, 85 ms), whose measured sigmas are slightly pessimistic.

`python -m bench.accuracy.timing.evaluate` measures the resulting ellipse coverage.
"""


def build(receivers: int, noise: Noise, *, reflections: bool = False) -> onnx.ModelProto:
    """Build the solver's ONNX model for at most `receivers` receivers.

    Args:
        receivers: the number of rows in the model's input.
        noise: the model for the measurements' variances.
        reflections: whether to refit doubtful fixes, as the built-in model does.

    Returns:
        A model from `receivers` (B, R, `COLUMNS`) to `position` and `cholesky` (longitude and latitude, degrees from
        the origin of the input), `consistency`, and the outputs that the contract's `details` describe.
    """
    graph = Graph()
    given = Symbol(graph, INPUT).double().permuted(0, 2, 1).reshape(0, 1, Inputs.size, receivers)
    # Rows after the last one that is heard in the batch would only cost time.
    numbers = is_set(Inputs(given).heard).double() * np.arange(1.0, receivers + 1)
    used = numbers.op("ReduceMax", keepdims=0).at_least(1.0).op("Cast", to=onnx.TensorProto.INT64).reshape(1)
    rows, identity = (
        tensor.op("Slice", given.integers([0]), used, given.integers([-1]))
        for tensor in (given, given.of(np.eye(receivers)))
    )
    inputs, widen = Inputs(rows), identity.permuted(1, 0)
    fit = Fit(inputs, noise)
    of_all, residual = fit.solve(MAX_STEPS)
    summary, residual, left_out = _leave_out(inputs, of_all, residual, widen @ identity, noise)
    if reflections:
        has_failed = is_inconsistent(of_all.consistency) & (of_all.consistency < _DOUBTFUL)
        # The refit expects late timestamps, so it would misjudge one early clock on which the other sites agree.
        is_one_early = fewer(left_out.sum(), 2) & ((residual * left_out).sum() < 0.0)
        is_mended = is_one_early & ~fewer(fit.sites(heard_mask(inputs) - left_out), UNKNOWNS + 1)
        is_doubtful = (has_failed | is_set(left_out.sum()) | fit.is_outside(summary)) & ~is_mended
        summary, residual, left_out = refit_doubtful(inputs, is_doubtful, (summary.packed, residual, left_out), noise)
    for field in Summary.fields:
        # The flag `inconsistent` is raised even if leaving out a receiver has mended the fix.
        getattr(of_all if field.name == "consistency" else summary, field.name).output(field.name)
    (residual * heard_mask(inputs) @ widen * NS_PER_KM).output("residuals")
    (left_out @ widen).output("left_out")
    sizes = {field.name: field.size for field in Summary.fields} | {"residuals": receivers, "left_out": receivers}
    shapes: dict[str, list[int | str]] = {name: ["batch", size] for name, size in sizes.items()}
    return graph.model("solver", {INPUT: ["batch", receivers, len(COLUMNS)]}, shapes)


def _leave_out(
    inputs: Inputs, summary: Summary, residual: Symbol, identity: Symbol, noise: Noise
) -> tuple[Summary, Symbol, Symbol]:
    """Exclude outlier receivers from inconsistent fixes. Return the summary, residuals and a mask of exclusions.

    Each round excludes one more receiver, in addition to those tried in the earlier rounds.
    """
    heard = heard_mask(inputs)

    def fall(number: Symbol | float) -> Symbol:
        """Return how much χ² must fall to justify excluding `number` + 1 receivers as outliers."""
        return (heard.of(number) + 1.0) * FAULT_SIGMAS**2

    def pending(summary: Summary, number: Symbol | float) -> Symbol:
        enough = ~fewer(heard.sum(), heard.of(number) * _MORE_PER_LEFT_OUT + _FEWEST_TO_LEAVE_OUT)
        return is_inconsistent(summary.consistency) & (summary.chi_square > fall(number)) & enough

    def attempt(number: Symbol, suspects: Symbol, *known: Symbol) -> tuple[Symbol, list[Symbol]]:
        items = pending(Summary(known[0]), number).reshape(-1).op("NonZero").reshape(-1, 1)
        some, absent = Inputs(inputs.packed.op("GatherND", items)), suspects.op("GatherND", items)
        before = old_summary, old_residual, _ = [tensor.op("GatherND", items) for tensor in known]
        after = new_summary, _, without = _best_without_one(some, absent, old_residual, identity, noise)
        gain = Summary(old_summary).chi_square - Summary(new_summary).chi_square
        accepted = (Summary(new_summary).consistency > INCONSISTENT) & (gain > fall(number))
        kept = [accepted.where(new, old) for old, new in zip(before, after, strict=True)]
        known = tuple(whole.op("ScatterND", items, part) for whole, part in zip(known, kept, strict=True))
        return pending(Summary(known[0]), number + 1.0).any(), [suspects.op("ScatterND", items, without), *known]

    nobody = heard * 0.0
    state = [nobody, summary.packed, residual, nobody]
    _, packed, residual, left_out = loop(attempt, state, MAX_LEFT_OUT, pending(summary, 0.0).any())
    return Summary(packed), residual, left_out


def _best_without_one(inputs: Inputs, absent: Symbol, residual: Symbol, identity: Symbol, noise: Noise) -> list[Symbol]:
    """Try excluding each likely outlier, and return the best trial's packed summary, residuals and exclusion mask."""
    # Only the receivers with the largest residuals are tried; those that are not in use come last.
    present = heard_mask(inputs) - absent
    variance = concat(inputs.sigma, inputs.tilt, inputs.clock_sigma).norm2().at_least(TINY)
    suspicion = (residual.squared() / variance + 1.0) * present
    size = identity.op("Shape", end=1).op("Min", absent.integers([_SUSPECTS]))
    tried = identity.op("Gather", suspicion.reshape(0, -1).largest(size)).op("Unsqueeze", absent.integers([2]))
    without = (absent + tried).at_most(1.0)

    # Each trial is solved as an item of its own, then the trials become the candidates of their item.
    trials = (inputs.packed * (1.0 - without * Inputs.marks("heard"))).op("Flatten", axis=2)
    summary, residuals = Fit(Inputs(trials.reshape(0, 1, Inputs.size, -1)), noise).solve(_TRIAL_STEPS)
    summary = Summary(summary.packed.op("Reshape", concat(size.integers([-1]), size, size.integers([0, 1]), axis=0)))
    residuals = residuals.op("Reshape", without.op("Shape"))
    best = lowest(is_set((tried * present).sum()).where(summary.chi_square, HUGE))
    return [pick(tensor, best) for tensor in (summary.packed, residuals, without)]

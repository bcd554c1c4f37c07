"""Detect a second transmitter from the closure phase of three receivers a, b and c.

With one transmitter, the product of the coherences C_ab·C_bc·C_ca is real, regardless of noise, multipath and filters.
In addition, |C_bc| is at least |C_ab|·|C_ac|. A second transmitter is also suspected if the parts of a signal give
different delays. None is reported if a recording is clipped.
"""

from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.arrival.bins import TINY, Floats
from heimdall.numerics.arrival.searching.measurement.cells import MAX_SNR, Complexes, Indices
from heimdall.numerics.arrival.searching.measurement.pairs import pairs_of

_CHI2_PER_GROUP: Final = 2
_CHI2_MARGIN: Final = 20
"""Safety margin of the χ² test that detects a second transmitter from closure phases.

For a band that is divided into J frequency groups, the test's threshold is 2J plus this margin.

With noise alone, χ² has J degrees of freedom, and exceeds the threshold in fewer than 2 of 10⁵ tests.
"""
_FITTED_VALUES: Final = 2
"""Bias correction for the noise variance in the closure-phase test.

That variance is proportional to the determinant of the coherence matrix, divided by the number of independent samples.
The measured determinant is too low on average, so this constant is subtracted from the number of samples.
"""
_MIN_CLOSURE_RAD: Final = 0.03
"""Smallest significant closure phase, which is the sum of the phase differences around three receivers.

A second transmitter that is about 15 dB weaker than the first causes this much.
"""
_MIN_RIPPLE_RAD: Final = 0.1
"""Smallest significant ripple in a receiver pair's phase across frequency.

A second transmitter that is 17 dB weaker than the first causes this much.
"""
_CHANCE_MISFIT: Final = 3
"""Largest reduced χ² that noise is assumed to cause when a line is fitted to phase against frequency."""
_APART: Final = 0.4
"""Threshold for concluding that two receivers, b and c, receive different transmitters.

Let C be the coherence, and a the reference receiver. A single transmitter gives |C_bc|² ≥ |C_ab|²·|C_ac|². A second
transmitter is reported if the left side is below this fraction of the right side.
"""
_SCORE_PER_GROUP: Final = 4
_SCORE_MARGIN: Final = 30
"""Safety margin that excludes weak receiver pairs from the test for a second transmitter.

A pair's score is its squared coherence times the number of independent samples, summed over J frequency groups. The
pair is tested only if the score expected from a single transmitter exceeds 4J plus this margin. Noise then causes a
false alarm in fewer than 1 of 1,000 tests.
"""


def has_second_transmitter(coherence: Complexes, values: Floats, misfit: Floats, mean_weight: Floats) -> list[bool]:
    """Return for each signal whether the coherences between receivers are inconsistent with a single transmitter.

    Real receivers have small closure phases even with one transmitter. A small closure phase therefore counts only if a
    pair's phase also ripples across frequency.

    Args:
        coherence: shape (groups, signals, receivers, receivers).
        values: the number of independent values behind the coherences, of shape (groups, signals).
        misfit: reduced χ² of each pair's straight-line phase fit, of shape (signals, receivers, receivers).
        mean_weight: inverse variance of each pair's phase, averaged over the groups, of the same shape.
    """
    triangles, groups = closure_statistics(coherence, values), len(values)
    # If the reference has two signals, and two receivers each have a different one, their coherence is too low.
    testable = triangles.least_score > _SCORE_PER_GROUP * groups + _SCORE_MARGIN
    apart = testable & (triangles.score < _APART * triangles.least_score)
    significant = triangles.chi2 > _CHI2_PER_GROUP * groups + _CHI2_MARGIN
    large = triangles.phase_rad2 > _MIN_CLOSURE_RAD**2
    ripple_rad2 = (misfit - _CHANCE_MISFIT) / mean_weight
    b, c = _others(coherence.shape[-1])
    rippled = np.max([ripple_rad2[:, 0, b], ripple_rad2[:, 0, c], ripple_rad2[:, b, c]], axis=0) > _MIN_RIPPLE_RAD**2
    are_mixed: list[bool] = (apart | (significant & (large | rippled))).any(axis=-1).tolist()
    return are_mixed


def _others(receivers: int) -> tuple[Indices, Indices]:
    """Return the rows b and c of each triangle: the pairs without the reference."""
    first, second, _ = pairs_of(receivers)
    return first[receivers - 1 :], second[receivers - 1 :]


class Triangles(NamedTuple):
    """Closure statistics for each triangle of the reference a and two other receivers b and c.

    Each array covers all frequency groups, and has shape (signals, triangles).

    Attributes:
        chi2: χ² of the closure's imaginary part.
        phase_rad2: mean square of the closure's phase, beyond what chance gives.
        least_score: Σ n·|C_ab·C_ac|², where n is a group's number of values.
        score: Σ n·|C_bc|².
    """

    chi2: Floats
    phase_rad2: Floats
    least_score: Floats
    score: Floats


def closure_statistics(coherence: Complexes, values: Floats) -> Triangles:
    """Compute closure statistics. The arguments are those of `has_second_transmitter`."""
    (b, c), receivers = _others(coherence.shape[-1]), coherence.shape[-1]
    values, flat = values[..., None], coherence.reshape(*values.shape, -1)
    bc = flat.take(b * receivers + c, axis=-1)
    closure = flat.take(b, axis=-1) * bc * flat.take(c * receivers, axis=-1)
    square, between = np.square(np.abs(coherence[..., 0, :])), np.square(bc.real) + np.square(bc.imag)
    first, second = square.take(b, axis=-1), square.take(c, axis=-1)
    both = first * second

    # Chance gives the closure an imaginary part only as far as the three's matrix of coherences has full rank, hence
    # its determinant. This variance is an upper estimate: Gaussian signals in noise reach about 0.7 of it.
    determinant = np.maximum(1 - first - second - between + 2 * closure.real, 1 / MAX_SNR**2)
    sensitivity = both + between * (first + second - 2 * both)
    chance = determinant * sensitivity / np.maximum(2 * (values - _FITTED_VALUES), 1) + TINY
    imaginary = np.square(closure.imag)
    return Triangles(
        chi2=(imaginary / chance).sum(axis=0),
        phase_rad2=(imaginary - chance).sum(axis=0) / ((both * between).sum(axis=0) + TINY),
        least_score=(values * both).sum(axis=0),
        score=(values * between).sum(axis=0),
    )

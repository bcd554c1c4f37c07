"""Notice a second transmitter in the coherences of three receivers a, b and c.

For one transmitter, the closure C_ab·C_bc·C_ca is real, whatever the noise, echoes and filters; and |C_bc| is at least
|C_ab|·|C_ac|. See `two_transmitters` under "Flags and warnings" in docs/methods.md.
"""

from typing import Final, NamedTuple

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats
from heimdall.dsp.arrival.searching.cells import MAX_SNR, Complexes
from heimdall.dsp.arrival.searching.cross_spectra import CrossSpectra
from heimdall.dsp.kernels import kernel

_CHI2_PER_GROUP: Final = 2
_CHI2_MARGIN: Final = 20
"""By chance, the closures of J groups are χ² with J degrees of freedom, and exceed 2J + 20 in under 2 of 10⁵ tests."""
_FITTED_VALUES: Final = 2
"""The determinant of three receivers, estimated from n values, is too low. Chosen to make up for that."""
_MIN_CLOSURE_RAD: Final = 0.03
"""Closure phases of this size come from a second transmitter that is about 15 dB weaker."""
_MIN_RIPPLE_RAD: Final = 0.1
"""Scatter of a pair's phases about their line that a second transmitter causes if it is 17 dB weaker."""
_CHANCE_MISFIT: Final = 3
"""χ² per degree of freedom of that line which is put down to noise."""
_APART: Final = 0.4
"""Two receivers hear different signals if they have less than this share of the least squared coherence."""
_SCORE_PER_GROUP: Final = 4
_SCORE_MARGIN: Final = 30
"""Tested only if their score must exceed 4J + 30. Noise then lowers it to 0.4 of that in fewer than 1 of 1,000."""


def has_second_transmitter(spectra: CrossSpectra, misfit: Floats, weight: Floats) -> bool:
    """Whether the coherences of the reference and any two other receivers contradict a single transmitter.

    Real receivers have small closure phases even so. These count only together with a ripple in a pair's phase.

    Args:
        misfit: χ² per degree of freedom of the line through each pair's phases (H, H).
        weight: reciprocal variance of each phase (J, H, H).
    """
    triangles, groups = closure_statistics(spectra.coherence, spectra.values), len(spectra.values)
    # Two receivers that each follow another of the reference's two signals have too little in common.
    testable = triangles.least_score > _SCORE_PER_GROUP * groups + _SCORE_MARGIN
    if np.count_nonzero(testable & (triangles.score < _APART * triangles.least_score)):
        return True
    significant = triangles.chi2 > _CHI2_PER_GROUP * groups + _CHI2_MARGIN
    if not np.count_nonzero(significant):
        return False
    large = triangles.phase_rad2 > _MIN_CLOSURE_RAD**2
    ripple_rad2 = (misfit - _CHANCE_MISFIT) / weight.mean(axis=0)
    rippled = np.maximum(ripple_rad2[0, 1:], ripple_rad2[1:, 1:]) > _MIN_RIPPLE_RAD**2
    return bool((significant & (large | rippled)).any())


class Triangles(NamedTuple):
    """Statistics (H - 1, H - 1) of the reference a with any two other receivers b and c, over all groups.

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


@kernel
def closure_statistics(coherence: Complexes, values: Floats) -> Triangles:
    """The statistics of coherences (J, H, H) that were estimated from `values` (J,) independent values."""
    values = values[:, None, None]
    closure = coherence[:, 0, 1:, None] * coherence[:, 1:, 1:] * coherence[:, None, 1:, 0]
    square = np.square(np.abs(coherence))
    first, second, between = square[:, 0, 1:, None], square[:, None, 0, 1:], square[:, 1:, 1:]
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

"""Notice a second transmitter in the coherences of three receivers a, b and c.

For one transmitter, the closure C_ab·C_bc·C_ca is real, whatever the noise, echoes and filters; and |C_bc| is at least
|C_ab|·|C_ac|. See `two_transmitters` under "Flags and warnings" in docs/methods.md.
"""

from typing import Final

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats
from heimdall.dsp.arrival.searching.cross_spectra import MAX_SNR, CrossSpectra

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


def has_second_transmitter(spectra: CrossSpectra, magnitude: Floats, misfit: Floats, weight: Floats) -> bool:
    """Whether the coherences of the reference and any two other receivers contradict a single transmitter.

    Real receivers have small closure phases even so. These count only together with a ripple in a pair's phase.

    Args:
        spectra: of H receivers in J groups.
        magnitude: of their coherences (J, H, H).
        misfit: χ² per degree of freedom of the line through each pair's phases (H, H).
        weight: reciprocal variance of each phase (J, H, H).
    """
    coherence, values, groups = spectra.coherence, spectra.values[:, None, None], len(spectra.values)
    closure = coherence[:, 0, 1:, None] * coherence[:, 1:, 1:] * coherence[:, None, 1:, 0]
    square = np.square(magnitude)
    first, second, between = square[:, 0, 1:, None], square[:, None, 0, 1:], square[:, 1:, 1:]
    both = first * second

    # Chance gives the closure an imaginary part only as far as the three's matrix of coherences has full rank, hence
    # its determinant. This variance is an upper estimate: Gaussian signals in noise reach about 0.7 of it.
    determinant = np.maximum(1 - first - second - between + 2 * closure.real, 1 / MAX_SNR**2)
    sensitivity = both + between * (first + second - 2 * both)
    chance = determinant * sensitivity / np.maximum(2 * (values - _FITTED_VALUES), 1) + TINY
    imaginary = np.square(closure.imag)
    significant = (imaginary / chance).sum(axis=0) > _CHI2_PER_GROUP * groups + _CHI2_MARGIN
    large = (imaginary - chance).sum(axis=0) > _MIN_CLOSURE_RAD**2 * (both * between).sum(axis=0)
    ripple_rad2 = (misfit - _CHANCE_MISFIT) / weight.mean(axis=0)
    rippled = np.maximum(ripple_rad2[0, 1:], ripple_rad2[1:, 1:]) > _MIN_RIPPLE_RAD**2

    # Two receivers that each follow another of the reference's two signals have too little in common.
    least_score, score = (values * both).sum(axis=0), (values * between).sum(axis=0)
    apart = (least_score > _SCORE_PER_GROUP * groups + _SCORE_MARGIN) & (score < _APART * least_score)
    return bool(((significant & (large | rippled)) | apart).any())

"""Scale, weight and sum the cells of block spectra. A cell is one group of neighbouring bins in one block.

Spectra have the shape (S, H, B, J, bins): S signals, H receivers, of which the first is the reference, B blocks and J
groups. The shapes below omit the first axis, which all arrays have.
"""

from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import TINY, Floats, phasor, phasors
from heimdall.numerics.arrival.recordings import Samples
from heimdall.numerics.arrival.stacks import CACHED_VALUES

Reals = npt.NDArray[np.float32]
Indices = npt.NDArray[np.intp]
Mask = npt.NDArray[np.bool_]
Complexes = npt.NDArray[np.complex128]

MAX_SNR: Final = 1e5
"""Largest SNR that a frequency group can have. Single precision cannot resolve more."""
_LINE: Final = 12.0
"""Power above which a frequency bin counts as a tone, as a multiple of the median power in its group of bins.

Noise power is exponentially distributed, so it exceeds 12 times its median with a probability of 2⁻¹².
"""
_STEADY_LINE: Final = 0.4
"""Duty cycle below which a tone counts as a frequency hop rather than a constant tone.

The duty cycle is estimated as (mean amplitude)² / (mean power). Continuous noise gives π/4, and the threshold is half
of that.
"""
_EVEN: Final = 2.0
"""Correction factor for estimating how many frequency bins carry power.

The plain estimate from the bin powers P is (ΣP)²/ΣP². For a noise-like signal in one time block, P fluctuates so that
mean(P²) = 2·mean(P)². Without this factor, only half of the bins of a flat spectrum would therefore count.
"""
_PRESENT: Final = 0.25
"""Threshold for deciding that a time block contains the signal.

The block's squared coherence must reach this fraction of the highest squared coherence of any block.
"""
_CRASH: Final = 2
"""Threshold for detecting impulsive noise in a time block.

A block is downweighted if its noise (incoherent) power exceeds this multiple of the median over the blocks.
"""
_LOUD: Final = 0.5
"""Fraction of the mean power below which a time block counts as a pause in the signal.

Pauses are ignored in the test for changes in coherence.
"""


class Groups(NamedTuple):
    """The scale factors that `normalise_groups` applied, and its statistics for each frequency group.

    Attributes:
        factors: the factor applied to each bin of every block, of shape (receivers, groups, bins).
        power: the power before normalisation, of shape (receivers, groups).
        effective_bins: the effective number of bins in each group.
        centroid: the reference's spectral centroid in each group, in bandwidths from the centre of the band.
    """

    factors: Samples
    power: Reals
    effective_bins: Floats
    centroid: Floats


def normalise_groups(spectra: Samples, inside: Reals, first_bin: Floats, turns_per_bin: Floats) -> Groups:
    """Normalise spectra in place: zero constant tones, remove delays, and scale each group to unit power.

    Args:
        inside: 1 for each bin within the bands, and 0 for each bin to clear (J · bins,).
        first_bin: the number of the first of those bins (1,).
        turns_per_bin: the slope of the phase that removes each receiver's delay (H,).
    """
    groups, bins = spectra.shape[-2], inside.shape[-1]
    power, kept = _power_without_lines(spectra.reshape(*spectra.shape[:3], -1), inside, groups)
    total = power.sum(axis=-1) + np.float32(TINY)
    factors = phasors(turns_per_bin * first_bin, turns_per_bin, bins).reshape(power.shape)
    factors *= kept[:, None] / np.sqrt(total)[..., None]
    spectra *= factors[:, :, None]
    reference, place = power[:, 0].astype(np.float64) + TINY, np.arange(bins, dtype=np.float64).reshape(groups, -1)
    centroid = np.vecdot(reference, place) / (reference.sum(axis=-1) * bins) - 0.5
    return Groups(factors, total, _effective_bins(power, total, kept), centroid)


def _power_without_lines(spectra: Samples, inside: Reals, groups: int) -> tuple[Reals, Reals]:
    """Return the power spectra with unwanted bins zeroed, and a mask of the bins that were kept.

    A bin is kept if it is `inside` the bands and no receiver has a constant tone in or next to it. `spectra` has shape
    (receivers, blocks, bins). The power has shape (receivers, groups, bins per group), and the mask has the last two of
    these axes.
    """
    signals, receivers = spectra.shape[:2]
    parts = spectra.view(np.float32)
    squares = np.einsum("srbk,srbk->srk", parts, parts)
    by_bin = squares[..., ::2] + squares[..., 1::2]
    power = by_bin.reshape(signals, receivers, groups, -1)
    median = np.sort(power, axis=-1)[..., power.shape[-1] // 2, None]
    lines = (power > _LINE * median).any(axis=1).reshape(signals, -1)
    kept = (inside * ~_near_steady(lines, spectra, by_bin) if lines.any() else inside).reshape(signals, groups, -1)
    return power * kept[:, None], kept


def _near_steady(lines: Mask, spectra: Samples, power: Reals) -> Mask:
    """Return the bins in or next to those `lines` that are constant tones, and not hops."""
    blocks, (signal, line) = spectra.shape[2], lines.nonzero()
    blocks_on = np.square(np.abs(spectra[signal, :, :, line]).sum(axis=-1)) / (power[signal, :, line] + TINY)
    lines[signal, line] = blocks_on.max(axis=-1) >= _STEADY_LINE * blocks
    near = lines.copy()
    near[:, 1:] |= lines[:, :-1]
    near[:, :-1] |= lines[:, 1:]
    return near


def _effective_bins(power: Reals, total: Reals, kept: Reals) -> Floats:
    """Return the effective number of bins in each group. At a filter's edge, only a few bins carry power."""
    share = np.einsum("srjk,srj->sjk", power, 1 / total).astype(np.float64) / power.shape[1]
    effective: Floats = np.minimum(kept.sum(axis=-1), _EVEN / (np.vecdot(share, share) + TINY))
    return effective


class Cells(NamedTuple):
    """The weighted cross-spectra of H receivers with the reference, in B time blocks and J frequency groups.

    A cell is one group in one block.

    Attributes:
        coherence: each block's squared coherence with the reference (H, B).
        loud: 1 for the blocks that are not pauses, otherwise 0 (H, B).
        mean_weight: the mean of the blocks' weights, from 0 to 1.
        sweep: how much the reference looks like a chirp, from 0 to 1.
        present: whether each block holds the signal (B,).
        cross: the cells (H, B, J), scaled so that the magnitude is the reciprocal variance of a cell's phase.
        floor: the variance of the imaginary part of a cell without the signal (H, J).
        block_factor: weights the spectrum of a block, and removes its rough frequency offset (H, B).
    """

    coherence: Floats
    loud: Floats
    mean_weight: Floats
    sweep: Reals
    present: Mask
    cross: Complexes
    floor: Floats
    block_factor: Samples


def weighted_cells(spectra: Samples, values: Floats, turns_per_hop: Floats) -> Cells:
    """Compute cross-spectra with the reference, weighted by each group's coherence and each block's noise.

    Args:
        values: the number of independent values in each group (J,).
        turns_per_hop: the rotation from block to block that removes each rough frequency offset (H,).
    """
    blocks, parts = spectra.shape[2], spectra.view(np.float32)
    cross, power = np.vecdot(spectra[:, :1], spectra), np.vecdot(parts, parts) + np.float32(TINY)
    block_power = power.sum(axis=-1)
    coherence = np.square(np.abs(cross.sum(axis=-1)) / np.sqrt(block_power[:, :1])) / block_power
    weight = _block_weights(coherence[:, 1:], block_power[:, 1:])[:, None]
    mean_weight = weight.sum(axis=-1, keepdims=True, dtype=np.float64) / blocks
    loud = block_power > _LOUD * np.vecdot(block_power, weight)[..., None] / (mean_weight * blocks)

    # Hannan and Thomson's weights, from the cells' magnitudes because their phases are not known yet.
    group_amplitude = np.sqrt(np.vecmat(weight, power), dtype=np.float64)
    norm, values = group_amplitude[:, :1] * group_amplitude, values[:, None]
    magnitude = np.vecmat(weight, np.abs(cross)) / norm
    gain = 2 * mean_weight * values * magnitude / (np.maximum(1 - np.square(magnitude), 1 / MAX_SNR) * norm)
    advance = phasor(turns_per_hop[..., None] * np.arange(blocks))
    return Cells(
        coherence=coherence.astype(np.float64),
        loud=(loud[:, :1] & loud).astype(np.float64),
        mean_weight=mean_weight[:, 0],
        sweep=_sweep(spectra[:, 0]),
        present=weight[:, 0] > 0,
        cross=cross * (advance * weight)[..., None] * gain[:, :, None],
        floor=np.square(magnitude) * (values / (2 * blocks)),
        block_factor=advance * np.sqrt(weight),
    )


def _block_weights(coherence: Reals, power: Reals) -> Reals:
    """Return a weight for each block: 0 if it lacks the signal, and low if it has a burst of interference.

    Args:
        coherence: each other receiver's squared coherence with the reference, of shape (receivers - 1, blocks).
        power: the power of those receivers, of the same shape.
    """
    total = coherence.sum(axis=1)
    present = total >= _PRESENT * total.max(axis=-1, keepdims=True)
    rest = np.maximum((power * (1 - coherence)).sum(axis=1), np.float32(TINY))
    usual = np.sort(np.where(present, rest, np.inf))[np.arange(len(rest)), present.sum(axis=-1) // 2, None]
    weight: Reals = np.minimum(_CRASH * usual / rest, 1) * present
    return weight


def _sweep(spectra: Samples) -> Reals:
    """Measure how much a signal resembles a chirp, given spectra of shape (blocks, frequency groups, bins).

    A chirp reaches each frequency group at a different time t, measured as a fraction of the block length. The result
    is the RMS of sin(2π·t) over the groups.
    """
    # The phase from one bin to the next is the time at which their power comes.
    sines = np.vecdot(spectra[..., :-1], spectra[..., 1:]).imag.sum(axis=1)
    sweep: Reals = np.sqrt(np.vecdot(sines, sines) / sines.shape[-1])
    return sweep


def cell_centroids(spectra: Samples, timed: Samples) -> Floats:
    """Return the power centroid of each cell in frequency and in time, with shape (2, signals, blocks, groups).

    Args:
        spectra: one receiver's spectra, of shape (blocks, groups, bins). Frequencies are measured in bandwidths from
            the centre of the band.
        timed: the same spectra, computed with a time-weighted window.
    """
    bins = spectra[0, 0].size
    place = np.arange(bins, dtype=np.float32).reshape(spectra.shape[2:]) / bins - 0.5
    moments: Floats = np.vecdot(spectra, np.array([spectra, spectra * place, timed])).real.astype(np.float64)
    centroids: Floats = moments[1:] / (moments[0] + TINY)
    return centroids


class Coherences(NamedTuple):
    """The complex coherence of all receiver pairs, and each receiver's log amplitude, per frequency group.

    The shapes are (groups, receivers, receivers) and (groups, receivers).
    """

    coherence: Complexes
    log_amplitude: Floats


def pair_coherences(spectra: Samples, factors: Samples, group_power: Reals) -> Coherences:
    """Compute the coherence of every receiver pair, by aligning phases and summing over the blocks.

    `factors` weights and turns each cell (H, B, J). `group_power` comes from `Groups`.
    """
    signals, receivers, blocks, groups, bins = spectra.shape
    by_group, factors = spectra.transpose(0, 3, 1, 2, 4), factors.transpose(0, 3, 1, 2)[..., None]
    products = np.empty((signals, groups, receivers, receivers), np.complex128)
    step = max(1, CACHED_VALUES // by_group[:, 0].size)
    for first in range(0, groups, step):
        some = np.s_[:, first : first + step]
        turned = np.multiply(by_group[some], factors[some], order="C").reshape(signals, -1, receivers, blocks * bins)
        products[some] = np.vecdot(turned[:, :, None], turned[:, :, :, None])
    amplitude = np.sqrt(products.diagonal(axis1=2, axis2=3).real + TINY)
    scale = 1 / amplitude
    products *= scale[..., None] * scale[..., None, :]
    return Coherences(products, np.log(amplitude * np.sqrt(group_power.mT)))

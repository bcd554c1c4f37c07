"""Track each receiver's phase relative to the reference receiver across time blocks.

Consider the cell of block b and frequency group j, whose power is centred at time t and angular frequency ω. With the
residual frequency offset δ and lag τ, its phase is

    θ = φ_b + δ·t - τ·ω + noise

Here φ_b is the oscillator's phase in block b. It is modelled as a random walk, whose step size is estimated. If this
phase is stable, blocks at different frequencies, such as frequency hops, measure τ jointly. If it wanders, only the
phase slope within each block measures τ. In a chirp, ω rises with t, so δ and τ have similar effects and the variance
of τ increases. See "Delay and its sigma" in docs/methods.md.
"""

import math
from typing import Final, NamedTuple

import numpy as np
import scipy.linalg

from heimdall.numerics.arrival.bins import TINY, Floats, phasor
from heimdall.numerics.arrival.recordings import Samples
from heimdall.numerics.arrival.searching.measurement.cells import Complexes, Indices

_OFFSET_SIGMA_RAD: Final = 0.3
"""Prior standard deviation of the residual frequency offset, in radians per time block.

The coarse search leaves an error of this size if its correlation peak has 60 times the noise power. The prior matters
when there is only one block.
"""
_LAG_SIGMA_RAD: Final = 2 * math.pi
"""Prior standard deviation of the residual lag, expressed as the phase change that it causes across the band.

A change of 2π corresponds to a lag of 1/bandwidth, which is the width of the correlation peak.
"""
_MAX_STEP: Final = np.array([_LAG_SIGMA_RAD, math.pi])
"""Largest corrections to the lag and the frequency offset. Beyond them, phases wrap and the fit is meaningless."""
_WANDER_SIGMAS: Final = 3
"""Threshold of the χ² test for oscillator phase wander, in standard deviations."""
_WALK_ABOUT_LINE: Final = 15
"""Factor for estimating a random walk's step variance from the residuals of a straight-line fit.

A walk of n steps, each of variance v, leaves a mean squared residual of n·v/15.
"""
_STEPS_IN_BLOCK: Final = 2
"""Factor that converts the variance of the phase's random walk into the variance of a frequency offset.

If the phase changes with variance v per time block, it changes with variance v/2 over half a block. The slope over that
half, in radians per block, has the variance (v/2) / (1/2)² = 2v.
"""
_STILL: Final = 1e-3
"""Lower limit on the step variance of the random walk that models an oscillator's phase.

The limit is relative to the phase variance due to noise. It keeps the smoothing equations well conditioned.
"""


class PhaseTrack(NamedTuple):
    """The phase model fitted to H receivers, in B time blocks and J frequency groups.

    Attributes:
        rotation: phasors that remove the fitted phase from each cell (H, B, J).
        lag: the residual lag τ, in radians across the band (H,).
        offset: the residual frequency offset δ, in radians from one block to the next (H,).
        coupling: factor of at least 1 by which also fitting phase and offset increases the variance of τ (H,).
        variance: variance of τ, assuming that the cells' weights describe their noise correctly (H,).
        score: each block's estimate of the remaining error in τ, multiplied by its `information` (H, B).
        information: the inverse variance of that estimate (H, B).
    """

    rotation: Samples
    lag: Floats
    offset: Floats
    coupling: Floats
    variance: Floats
    score: Floats
    information: Floats


class _Slopes(NamedTuple):
    """The normal equations for lag and frequency offset within each block.

    `normal` has shape (signals, receivers, blocks, 2, 2), and the right-hand side `right` lacks the last axis.
    """

    normal: Floats
    right: Floats

    @property
    def information(self) -> Floats:
        return self.normal[..., 0, 0]

    def weighted(self, trust: Floats) -> _Slopes:
        return _Slopes(self.normal * trust[..., None, None], self.right * trust[..., None])

    def solve(self, between: Floats) -> tuple[Floats, Floats]:
        """Solve for each receiver's lag and frequency offset, and return them with the variance of the lag.

        This object's equations describe phase changes within each time block. `between` adds the changes from block to
        block. It holds a 3 x 3 matrix per receiver: the weighted cross-products of the two regressors and the measured
        phase. The solution has the shape (signals, receivers, 1, 2), since it holds for all blocks.
        """
        (lag, both), (_, offset) = (self.normal.sum(axis=2) + between[..., :2, :2]).transpose(2, 3, 0, 1)
        by_lag, by_offset = (self.right.sum(axis=2) + between[..., :2, 2]).transpose(2, 0, 1)
        lag = lag + _LAG_SIGMA_RAD**-2
        # Eliminate τ. What is left of the information on δ may be negative through noise.
        ratio = both / lag
        offset_variance = 1 / (np.maximum(offset - ratio * both, 0.0) + _OFFSET_SIGMA_RAD**-2)
        delta = (by_offset - ratio * by_lag) * offset_variance
        fitted = np.array([by_lag / lag - ratio * delta, delta]).transpose(1, 2, 0)[:, :, None]
        return np.minimum(np.maximum(fitted, -_MAX_STEP), _MAX_STEP), 1 / lag + ratio * ratio * offset_variance


def track_phases(cross: Complexes, floor: Floats, frequency: Floats, time: Floats, number: Indices) -> PhaseTrack:
    """Fit each receiver's oscillator phase, frequency offset and lag by generalised least squares.

    All arrays but `number` have a first axis for the signals. `cross` and `floor` come from `Cells`.

    Args:
        frequency: centroid of the reference's power in each cell (B, J), in band widths from the middle.
        time: its centroid in time (B, J), in hops from the middle of its block.
        number: the number of each block.
    """
    sums = cross.sum(axis=-1)
    weight = np.abs(sums) + TINY
    # Turned to the phase of its block, a cell's real part is its weight, and its imaginary part weight times phase.
    turned = cross * (sums.conj() / weight)[..., None]
    by_lag, by_offset = -frequency, time
    terms = np.array([by_lag, by_offset, by_lag * by_lag, by_lag * by_offset, by_lag * by_offset, by_offset**2])
    moments = (turned.swapaxes(1, 2) @ terms.transpose(1, 2, 3, 0)).swapaxes(1, 2)
    by_lag, by_offset = by_lag[:, None], by_offset[:, None]

    # The normal equations for (τ, δ) within each block, about its centroid.
    centroid = moments.real[..., :2] / weight[..., None]
    within = moments.real[..., 2:].reshape(*weight.shape, 2, 2) - moments.real[..., :2, None] * centroid[..., None, :]
    # Empty cells add noise but no information. The slope of a block that has one hop is mostly such noise.
    slope_information = np.maximum(within[..., 0, 0], 0.0)
    empty = np.vecdot(np.square(by_lag - centroid[..., :1]), floor[:, :, None])
    trust = slope_information / (slope_information + empty + TINY)
    blocks = _Slopes(within, moments.imag[..., :2]).weighted(trust)

    # Add the equations between blocks: first for steady oscillators, then for the wander that is left.
    series = np.concatenate([centroid, _unwrapped(sums, number)[..., None]], axis=-1)
    series[..., 1] += number
    mean = (weight[:, :, None] @ series) / weight.sum(axis=-1)[..., None, None]
    series -= mean
    weighted = (series * weight[..., None]).mT
    between = weighted @ series
    steady_information = blocks.information.sum(axis=-1) + between[..., 0, 0]
    fitted, variance = blocks.solve(between)
    step = _wander(series[..., 2] - np.vecdot(series[..., :2], fitted), weight, number)
    if step is not None:
        # Within a block, the walk is an offset of its own, which moves the slope as far as the two are coupled.
        moved = _STEPS_IN_BLOCK * step[..., None] * np.square(blocks.normal[..., 0, 1])
        blocks = blocks.weighted(blocks.information / (blocks.information + moved + TINY))
        walk, wanders = np.zeros_like(series), step > 0
        walk[wanders] = _smoothed(series[wanders], weight[wanders], step[wanders], number)
        fitted, variance = blocks.solve(weighted @ (series - walk))
        mean = mean + walk
    phase = mean[..., 2] - np.vecdot(mean[..., :2], fitted)

    lag, offset = fitted[..., :1], fitted[..., 1:]
    phase = phase[..., None] + lag * by_lag + offset * (by_offset + number[:, None])
    score = blocks.right[..., 0] - np.vecdot(blocks.normal[..., 0, :], fitted)
    coupling, rotation = np.maximum(variance * steady_information, 1.0), phasor(phase / (-2 * np.pi))
    return PhaseTrack(rotation, lag[..., 0, 0], offset[..., 0, 0], coupling, variance, score, blocks.information)


def free_phases(cross: Complexes, frequency: Floats) -> PhaseTrack:
    """Fit the lags with an independent phase per block. This is a fast fit for signals with a stationary spectrum.

    All arrays have a first axis for the signals.

    Args:
        cross: the weighted cross-spectra from `Cells`. The blocks must be consecutive.
        frequency: the centroid of each frequency group, in bandwidths.
    """
    powers = np.array([np.ones_like(frequency), frequency, np.square(frequency)]).transpose(1, 2, 0)
    moments = cross.reshape(len(cross), -1, cross.shape[-1]) @ powers.astype(cross.dtype, order="C")
    sums, first, second = moments.reshape(*cross.shape[:-1], -1).transpose(3, 0, 1, 2)
    weight = np.abs(sums) + TINY
    rotation = sums.conj() / weight
    first, second = first * rotation, second * rotation
    centroid = first.real / weight
    information = np.maximum(second.real - first.real * centroid, TINY)
    within = information.sum(axis=-1)
    between = np.vecdot(first.real, centroid) - np.square(first.real.sum(axis=-1)) / weight.sum(axis=-1)
    lag = -first.imag.sum(axis=-1) / within
    turns = lag[..., None] / (2 * np.pi)
    by_block = rotation.astype(np.complex64) * phasor(-turns * centroid)
    turn = phasor(turns * frequency[:, None])[:, :, None] * by_block[..., None]
    offset = np.angle(np.vecdot(sums[..., :-1], sums[..., 1:]))
    score = -first.imag - information * lag[..., None]
    return PhaseTrack(turn, lag, offset, 1 + between / within, 1 / within, score, information)


def _unwrapped(sums: Complexes, number: Indices) -> Floats:
    """Return the phase of each block, unwrapped using the mean rotation between adjacent blocks."""
    steps, gaps = sums.copy(), number[1:] - number[:-1]
    steps[..., 1:] *= sums[..., :-1].conj()
    phase = np.angle(steps)
    expected = np.angle(steps[..., 1:] @ (gaps == 1))[..., None] * gaps
    phase[..., 1:] += 2 * np.pi * np.rint((expected - phase[..., 1:]) / (2 * np.pi))
    return phase.cumsum(axis=-1)


def _wander(residual: Floats, weight: Floats, number: Indices) -> Floats | None:
    """Estimate the step variance of each receiver's phase random walk, from the residuals of a linear fit.

    Return None if no receiver's phase wanders significantly.
    """
    blocks = len(number)
    excess = np.vecdot(weight * residual, residual) - blocks - _WANDER_SIGMAS * math.sqrt(2 * blocks)
    if not (excess > 0).any():
        return None
    slow = _WALK_ABOUT_LINE * excess / (weight.sum(axis=-1) * (number[-1] - number[0] + 1))
    # Jitter from block to block counts as a fast walk.
    pair = 1 / (1 / weight[..., 1:] + 1 / weight[..., :-1])
    fast = (np.vecdot(pair, np.square(np.diff(residual))) - blocks) / (pair @ np.diff(number) + TINY)
    step: Floats = np.maximum(slow, fast) * (excess > 0)
    return step


def _smoothed(series: Floats, weight: Floats, step: Floats, number: Indices) -> Floats:
    """Smooth noisy series of shape (receivers, blocks, n) with a random-walk model, in one tridiagonal solve."""
    step = np.maximum(step, _STILL / weight.sum(axis=-1))
    link = np.zeros_like(weight)
    link[:, :-1] = 1 / (step[:, None] * np.diff(number))
    links = link.ravel()
    diagonal = weight.ravel() + links + np.roll(links, 1)
    walk: Floats = scipy.linalg.lapack.dptsv(
        diagonal, -links[:-1], (series * weight[..., None]).reshape(len(links), -1)
    )[2]
    return walk.reshape(series.shape)

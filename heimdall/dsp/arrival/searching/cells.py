"""Scale, weight and sum the cells of block spectra. A cell is one group of neighbouring bins in one block.

Spectra have the shape (H, B, J, bins): H receivers, of which the first is the reference, B blocks and J groups.
"""

import math
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.dsp.arrival.bins import TINY, Floats, phasor
from heimdall.dsp.arrival.recordings import Samples
from heimdall.dsp.arrival.searching.blocks import CACHED_SAMPLES
from heimdall.dsp.kernels import kernel

Reals = npt.NDArray[np.float32]
Indices = npt.NDArray[np.intp]
Complexes = npt.NDArray[np.complex128]

MAX_SNR: Final = 1e5
"""Of a group; single precision does not resolve more."""
_LINE: Final = 12.0
"""A bin with this multiple of its group's median power is a line. Noise reaches it in 1 of 2¹² bins of one block."""
_STEADY_LINE: Final = 0.4
"""A line that is on for less than this share of the time is a hop. Chosen at half of what noise seems to be, π/4."""
_EVEN: Final = 2.0
"""Mean square of the powers of an even spectrum's bins in a single block, over their squared mean."""
_PRESENT: Final = 0.25
"""A block holds the signal if its squared coherence is at least this share of the best block's."""
_CRASH: Final = 2
"""A block with more than this many times the usual incoherent power is weighted down in proportion."""
_LOUD: Final = 0.5
"""A block's coherence is watched for a change if it has this share of the signal's mean power; a pause has less."""


class Groups(NamedTuple):
    """What `normalise_groups` has done and found.

    Attributes:
        factors: what the bins of every block were multiplied by (H, J, bins).
        power: the power of each group before that (H, J).
        effective_bins: the number of bins that count in each group (J,).
        centroid: the centre of the reference's power in each group (J,), in band widths from the middle.
    """

    factors: Samples
    power: Reals
    effective_bins: Floats
    centroid: Floats


@kernel
def normalise_groups(spectra: Samples, inside: Reals, first_bin: int, turns_per_bin: Floats) -> Groups:
    """Change spectra in place: clear steady lines, remove a delay, and scale each group to the power 1.

    Args:
        inside: 1 for each bin within the bands, and 0 for each bin to clear (J · bins,).
        turns_per_bin: the slope of the phase that removes each receiver's delay (H,).
    """
    receivers, blocks, groups, _ = spectra.shape
    power, kept = _power_without_lines(spectra.reshape(receivers, blocks, -1), inside, groups)
    total = power.sum(axis=-1) + np.float32(TINY)
    place = np.arange(len(inside), dtype=np.float64).reshape(kept.shape)
    factors = phasor(turns_per_bin[:, None, None] * (first_bin + place))
    factors *= kept / np.sqrt(total)[:, :, None]
    spectra *= factors[:, None]
    reference = power[0].astype(np.float64) + TINY
    centroid = np.vecdot(reference, place) / (reference.sum(axis=-1) * len(inside)) - 0.5
    return Groups(factors, total, _effective_bins(power, total, kept), centroid)


def _power_without_lines(spectra: Samples, inside: Reals, groups: int) -> tuple[Reals, Reals]:
    """Power (H, J, size) of spectra (H, blocks, K) at the bins to keep; and 1 for these bins (J, size), else 0.

    They are `inside` the bands (K,), and not at a line in any of the spectra, unless it comes and goes in all.
    """
    parts = spectra.view(np.float32)
    squares = np.einsum("rbk,rbk->rk", parts, parts)
    power = (squares[:, ::2] + squares[:, 1::2]).reshape(len(spectra), groups, -1)
    median = np.sort(power, axis=-1)[:, :, power.shape[-1] // 2, None]
    lines = (power > _LINE * median).any(axis=0).ravel()
    if lines.any():
        blocks_on = np.square(np.abs(spectra[:, :, lines]).sum(axis=1)) / (
            power.reshape(len(power), -1)[:, lines] + TINY
        )
        lines[lines] = blocks_on.max(axis=0) >= _STEADY_LINE * spectra.shape[1]
    near = lines.copy()
    near[1:] |= lines[:-1]
    near[:-1] |= lines[1:]
    kept = (inside * ~near).reshape(groups, -1)
    return power * kept, kept


def _effective_bins(power: Reals, total: Reals, kept: Reals) -> Floats:
    """Number of bins that count in each group (J,): at the edge of a filter, signal and noise are in only a few."""
    share = (power / total[:, :, None]).mean(axis=0, dtype=np.float64)
    found: Floats = np.minimum(kept.sum(axis=-1), _EVEN / (np.vecdot(share, share) + TINY))
    return found


class Cells(NamedTuple):
    """Each receiver's cross-spectrum with the reference. Of the B blocks, P hold the signal.

    Attributes:
        coherence: each block's squared coherence with the reference (H, B).
        loud: 1 for the blocks that are no pause, else 0 (H, B).
        mean_weight: the mean of the blocks' weights, from 0 to 1.
        sweep: how much the reference looks like a chirp, from 0 to 1.
        number: the blocks that hold the signal (P,).
        cross: their cells (H, P, J), scaled so that the magnitude is the reciprocal variance of a cell's phase.
        floor: the variance of the imaginary part of a cell without the signal (H, J).
        block_factor: weights the spectrum of a block, and removes its rough frequency offset (H, P).
    """

    coherence: Floats
    loud: Floats
    mean_weight: float
    sweep: float
    number: Indices
    cross: Complexes
    floor: Floats
    block_factor: Samples


@kernel
def weighted_cells(spectra: Samples, values: Floats, turns_per_hop: Floats) -> Cells:
    """Compare normalised spectra with the reference, and weight each cell by its coherence and its block's noise.

    Args:
        values: the number of independent values in each group (J,).
        turns_per_hop: the rotation from block to block that removes each rough frequency offset (H,).
    """
    blocks, parts = spectra.shape[1], spectra.view(np.float32)
    cross, power = np.vecdot(spectra[0], spectra), np.vecdot(parts, parts) + np.float32(TINY)
    block_power = power.sum(axis=-1)
    coherence = np.square(np.abs(cross.sum(axis=-1)) / np.sqrt(block_power[0])) / block_power
    weight = _block_weights(coherence[1:], block_power[1:])
    number, mean_weight = weight.nonzero()[0], float(weight.sum()) / blocks
    present = number if len(number) < blocks else slice(None)  # A slice copies nothing.
    loud = block_power > _LOUD * (block_power @ weight)[:, None] / (mean_weight * blocks)

    # Hannan and Thomson's weights, from the cells' magnitudes because their phases are not known yet.
    group_amplitude = np.sqrt(weight @ power, dtype=np.float64)
    norm = group_amplitude[0] * group_amplitude
    magnitude = (weight @ np.abs(cross)) / norm
    gain = 2 * mean_weight * values * magnitude / (np.maximum(1 - np.square(magnitude), 1 / MAX_SNR) * norm)
    advance = phasor(turns_per_hop[:, None] * number)
    return Cells(
        coherence=coherence.astype(np.float64),
        loud=(loud[0] & loud).astype(np.float64),
        mean_weight=mean_weight,
        sweep=_sweep(spectra[0]),
        number=number,
        cross=cross[:, present] * (advance * weight[present])[:, :, None] * gain[:, None],
        floor=np.square(magnitude) * (values / (2 * blocks)),
        block_factor=advance * np.sqrt(weight[present]),
    )


def _block_weights(coherence: Reals, power: Reals) -> Reals:
    """Weight of each block: none without the signal, and little if a crash of noise or another signal is in it.

    Args:
        coherence: squared coherence of the others with the reference (H - 1, blocks).
        power: their power (H - 1, blocks).
    """
    total = coherence.sum(axis=0)
    present = total >= _PRESENT * total.max()
    rest = np.maximum((power * (1 - coherence)).sum(axis=0), np.float32(TINY))
    usual = np.sort(rest[present])[np.count_nonzero(present) // 2]
    weight: Reals = np.minimum(_CRASH * usual / rest, 1) * present
    return weight


def _sweep(spectra: Samples) -> float:
    """Rms of sin(2π·t) over the groups of spectra (B, J, bins), where t is the time of a group's power in a block."""
    # The phase from one bin to the next is the time at which their power comes.
    sines = np.vecdot(spectra[..., :-1], spectra[..., 1:]).imag.sum(axis=0)
    return math.sqrt(sines @ sines / len(sines))


def cell_centroids(spectra: Samples, timed: Samples) -> Floats:
    """The frequency and the time at which each cell of one receiver has its power (2, B, J).

    Args:
        spectra: the receiver's spectra (B, J, bins). Frequencies count in band widths from their middle.
        timed: the same spectra, with a window that is multiplied by the time.
    """
    place = np.arange(spectra[0].size, dtype=np.float32).reshape(spectra.shape[1:]) / spectra[0].size - 0.5
    moments: Floats = np.vecdot(spectra, np.array([spectra, spectra * place, timed])).real.astype(np.float64)
    centroids: Floats = moments[1:] / (moments[0] + TINY)
    return centroids


class Coherences(NamedTuple):
    """The complex coherence of all pairs in each group (J, H, H), and each receiver's log amplitude there (J, H)."""

    coherence: Complexes
    log_amplitude: Floats


@kernel
def pair_coherences(
    spectra: Samples, number: Indices, block_factor: Samples, rotation: Samples, group_power: Reals
) -> Coherences:
    """Turn all cells to the phase of the reference, and sum each pair's products over the blocks.

    `number` and `block_factor` come from `Cells`, `rotation` from a `PhaseTrack`, and `group_power` from `Groups`.
    """
    receivers, blocks, groups, _ = spectra.shape
    factors = np.zeros((groups, receivers, blocks, 1), np.complex64)
    factors[:, :, number, 0] = rotation.transpose(2, 0, 1) * block_factor
    by_group = spectra.transpose(2, 0, 1, 3)
    products, step = np.empty((groups, receivers, receivers), np.complex128), max(1, CACHED_SAMPLES // by_group[0].size)
    for some in (slice(first, first + step) for first in range(0, groups, step)):
        turned = np.multiply(by_group[some], factors[some], order="C").reshape(len(products[some]), receivers, -1)
        products[some] = np.vecdot(turned[:, None], turned[:, :, None])
    amplitude = np.sqrt(products.diagonal(axis1=1, axis2=2).real + TINY)
    coherence = products / (amplitude[:, :, None] * amplitude[:, None, :])
    return Coherences(coherence, np.log(amplitude * np.sqrt(group_power.T)))

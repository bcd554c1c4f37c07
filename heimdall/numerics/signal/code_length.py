"""Measure how well a reading of some bytes explains them: by the bits that it needs to store them without loss.

This is the principle of minimum description length. A receiver's samples follow from their predecessors, and cluster in
a part of their range. A wrong datatype or layout hides that order, so it needs more bits for the same bytes.
"""

import math
from typing import Any, Final

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

Rows = NDArray[np.complex128] | NDArray[np.float64]
"""One row of samples for each receiver, or one row of their I or Q."""

_ORDER: Final = 4
"""Predecessors from which a sample is predicted. They describe two bands, or a real signal's band and its image."""
_AHEAD: Final = 2
"""Samples by which another receiver may be earlier or later, and still help to predict."""
_BLOCK: Final = 32
"""Samples that share a variance. So few follow a keyed signal, and still measure it to a fifth of a bit."""
_RIDGE: Final = 1e-9
"""Share of the power that is added to the normal equations' diagonal, so that a clean tone leaves them solvable."""
_GAUSSIAN: Final = 2 * math.pi * math.e
"""A Gaussian value takes half the logarithm of this times its variance."""
_BINS: Final = 256
"""Bins of a histogram. They resolve all that the high byte of a value can show."""
_RECURRING: Final = 8
"""Different values that must recur, for the smallest gap between values to be their resolution and not chance."""
_SAME_STEP: Final = 1.5
"""Ratio below which two gaps are one step of a grid. Rounding varies a step, and the next gap is twice as large."""
_TINY: Final = 1e-60


def predicted_bits(rows: Rows, step: float = 0.0, *, jointly: bool = False, pieces: int = 1) -> float:
    """Return the mean bits of an I or Q value, if only the error of a linear prediction is stored.

    Args:
        step: the values' resolution. Without it, only differences between results have a meaning.
        jointly: whether each row is also predicted from the one before it, at the same time and around it.
        pieces: the number of equally long, separate parts of a row. Nothing is predicted across their joints.
    """
    rows = rows - rows.mean(axis=1, keepdims=True)
    windows = sliding_window_view(rows.reshape(len(rows), pieces, -1), _ORDER + 1 + _AHEAD, axis=2)
    shifted = np.moveaxis(windows, -1, 1).reshape(len(rows), windows.shape[-1], -1)
    shifted = shifted[..., : shifted.shape[-1] // _BLOCK * _BLOCK]
    known, wanted = shifted[:, :_ORDER], shifted[:, _ORDER]
    if jointly:
        neighbours = np.roll(shifted[:, _ORDER - _AHEAD :], 1, axis=0)
        neighbours[0] = 0
        known = np.concatenate([known, neighbours], axis=1)
    known = np.ascontiguousarray(known)
    conjugate = known.conj()
    products = conjugate @ known.mT
    ridge = (_RIDGE * products.real + _TINY) * np.eye(known.shape[1])
    weights = np.linalg.solve(products + ridge, conjugate @ wanted[..., np.newaxis])
    errors = wanted - (weights.mT @ known)[:, 0]
    # A predictor of a burst amplifies the noise in its pauses, which are better stored as they are.
    variances = np.minimum(_block_variances(errors), _block_variances(wanted))
    in_steps = _GAUSSIAN * variances / step**2 + 1 if step else variances + _TINY
    return float(np.log2(in_steps).mean() / 2)


def real_signal_bits(rows: NDArray[np.complex128], pieces: int = 1) -> float:
    """Return the joint `predicted_bits` for signals that keep to one axis of the I/Q plane, such as BPSK."""
    return sum(predicted_bits(axis, jointly=True, pieces=pieces) for axis in principal_axes(rows)) / 2


def principal_axes(rows: NDArray[np.complex128]) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return each row's values along the direction of the I/Q plane in which it is loudest, and across it."""
    rows = rows - rows.mean(axis=1, keepdims=True)
    turned = rows * np.exp(-0.5j * np.angle(np.square(rows).sum(axis=1, keepdims=True)))
    return turned.real, turned.imag


def histogram_bits(values: NDArray[np.float64], step: float) -> float:
    """Return the mean bits of a value, if only their distribution is used. That suits loud and clipped signals."""
    lowest, highest = values.min(), values.max()
    if lowest == highest:
        return 0.0
    width = max((highest - lowest) / (_BINS - 1), step)
    inner = values[(lowest < values) & (values < highest)]
    rails = [np.count_nonzero(values == lowest), np.count_nonzero(values == highest)]
    counts = np.append(np.bincount(np.rint((inner - lowest) / width).astype(np.intp)), rails)
    shares = counts[counts > 0] / values.size
    # The second term is Miller and Madow's correction of the entropy of a sample.
    entropy = -shares @ np.log2(shares) + (len(shares) - 1) / (2 * values.size * math.log(2))
    return float(entropy + inner.size / values.size * math.log2(width / step))


def resolution(values: NDArray[np.float64]) -> float | None:
    """Return the step between possible values, which is large if narrower samples were widened.

    Return None if the values are too sparse to show it.
    """
    gaps = np.diff(np.sort(values, axis=None))
    is_gap = gaps > 0
    recurring = np.count_nonzero(is_gap[1:] & ~is_gap[:-1])
    steps = gaps[is_gap]
    if not steps.size or recurring < min(_RECURRING, steps.size):
        return None
    # Clipping lets some values recur, although most are sparse. Only on a real grid does the smallest gap recur too.
    if steps.size > _BINS and np.count_nonzero(steps < _SAME_STEP * steps.min()) < _RECURRING:
        return None
    return float(steps.min())


def _block_variances(rows: NDArray[np.inexact[Any]]) -> NDArray[np.float64]:
    components = np.ascontiguousarray(rows).view(np.float64).reshape(rows.size // _BLOCK, -1)
    return np.asarray(np.vecdot(components, components) / components.shape[1])

"""Recognise a dataset whose receivers lie back to back, or are more or fewer than its metadata say.

If the bytes of an array [receiver][sample] are read as N interleaved channels, sample k of channel c is sample kN + c
of one stream. All channels then hold the same signal, each 1/N sample earlier than the one before it. They correlate
perfectly, so the fix is confident, but unrelated to the transmitter.

Two tests must agree. A transmitter at the right place gives the same delays, and receivers whose phases and gains
happen to be equal may pass the test of the samples.
"""

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

FRAMES: Final = 4096
"""Number of samples per channel to test. They measure a correlation coefficient to within about 0.02."""
_RAMP_TOLERANCE: Final = 0.25
"""How far a delay may be from the ramp, in steps of 1/N sample. It keeps out equal delays, and the reverse order."""
_LEAST_CORRELATION: Final = 0.1
"""Correlation of neighbouring samples below which they are too noisy to show a layout."""
_MOST_SPREAD: Final = 0.15
"""How much the channels' correlations may differ, as a fraction of the correlation's change over one frame.

In a correct recording, they differ by the receivers' phases and gains. Even if those are equal, the step from the last
channel to the next frame differs by the whole change, unless the delays make up for it.
"""
_MOST_DECAY: Final = 0.5
"""Limit on that change. A larger one comes from a turn of the phase, which does not make parts of one stream differ."""
_STANDARD_ERRORS: Final = 3.0
"""Allowance for the noise of those correlations. It matters for narrow signals, whose correlation hardly changes."""
_OTHER_COUNTS: Final = (-2, -1, 1, 2)
"""Differences from the stated number of channels that are tried: a receiver or two was added or forgotten."""
_CLEARER: Final = 50.0
"""How many times more of the variance another number must explain than the stated one, and than chance.

Correct recordings of pulse trains reach 10 to 30.
"""


def is_ramp(lags_samples: Sequence[float], channels: Sequence[int], channel_count: int) -> bool:
    """Return whether the lags of these channels fall by 1/`channel_count` sample from each channel to the next."""
    offsets = [lag * channel_count + channel for lag, channel in zip(lags_samples, channels, strict=True)]
    mean = sum(offsets) / len(offsets)
    return all(abs(offset - mean) <= _RAMP_TOLERANCE for offset in offsets)


def is_one_stream(samples: NDArray[np.complex64]) -> bool:
    """Return whether each sample follows its predecessor in the dataset alike, whichever channel it falls into.

    Args:
        samples: shape (channels, frames), as they were read.
    """
    count = len(samples)
    stream = samples.T.ravel().astype(np.complex128)
    stream -= stream.mean()
    present = stream[:-count].conj()
    energy = np.vdot(present, present).real
    if not energy > 0:
        return False
    # For each channel, the correlation with the next sample of the dataset. That of the last is in the next frame.
    with_next = count * (present * stream[1 : 1 - count]).reshape(-1, count).sum(axis=0) / energy
    with_next_frame = (present * stream[count:]).sum() / energy
    common = with_next.mean()
    decay, spread = min(abs(common - with_next_frame), _MOST_DECAY), abs(with_next - common).max()
    standard_error = math.sqrt(max(1 - abs(common) ** 2, 0.0) / samples.shape[1])
    return bool(abs(common) > _LEAST_CORRELATION and spread < _MOST_SPREAD * decay + _STANDARD_ERRORS * standard_error)


def has_other_channel_count(samples: NDArray[np.complex64]) -> bool:
    """Return whether the dataset interleaves another number of receivers than it was read with.

    The product of two neighbours in the dataset depends on their receivers' phases and gains, so its mean repeats with
    the true number. A signal's own rhythm adds other periods too, but only weaker ones than that of the receivers.

    Args:
        samples: shape (channels, frames), as they were read.
    """
    count, stream = len(samples), samples.T.ravel()
    products = stream[1:] * stream[:-1].conj()
    products -= products.mean()

    def explained(period: int) -> float:
        means = products[: len(products) // period * period].reshape(-1, period).mean(axis=0)
        return float(np.vdot(means, means).real / period)

    by_chance = float(np.vdot(products, products).real) / len(products) ** 2 * count
    others = [count + more for more in _OTHER_COUNTS if count + more > 1]
    return max(map(explained, others)) > _CLEARER * max(explained(count), by_chance)

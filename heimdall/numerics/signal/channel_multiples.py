"""Recognise a dataset that has a multiple or a divisor of the declared number of channels.

With a multiple, several receivers take turns in each declared channel. With a divisor, each receiver is dealt out to
several channels. The bits of a joint prediction show neither: a multiple also predicts a correct recording better if
its symbols last an even time, and the parts of one receiver predict each other as well as the whole does.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.signal.channel_layout import is_one_stream
from heimdall.numerics.signal.code_length import predicted_bits

MULTIPLES: Final = (2, 3)
"""Multiples of the declared number that are tried. Each costs every job one more correlation."""
_FEWEST_FRAMES: Final = 256
"""Fewest samples of each channel that are compared. Among so many, chance stays below the limits that follow."""
_COMPARED_RECEIVERS: Final = 4
"""Receivers that are correlated. The fault affects all alike, so more would only cost time."""
_UPSAMPLING: Final = 8
"""Delays that are tried per sample. A signal that fills the band then loses at most 1.3 % of its shared power."""
_LEAST_UNSHARED: Final = 0.05
"""Share of the power that two receivers may not have in common through that loss, and through images at -20 dB."""
_UNBALANCED: Final = 1.5
"""Ratio of the powers of I and Q at which an image has that level."""
_LEAST_SHARED: Final = 0.15
"""Share of the power that two receivers must have in common. The fewest samples of noise reach half of that."""
_CLEARER: Final = 2.0
"""Factor by which a multiple must raise the ratio of shared to unshared power. Correct recordings stay near 1."""
_IN_STEP_SAMPLES: Final = 0.05
"""How far a delay may be from that between parts of one receiver. Little, since true receivers can come near it."""
_CLEARLY_FEWER: Final = 0.05
"""Bits per value that a divisor must save, if each receiver is predicted only from its own past."""


def holds_multiple(samples: NDArray[np.complex64], heard: Sequence[int]) -> bool:
    """Return whether the receivers are far more coherent if each channel is read as several that take turns.

    Args:
        samples: shape (channels, frames), as they were read.
        heard: the channels that detect the signal.
    """
    rows = samples[list(heard[:_COMPARED_RECEIVERS])]
    # A real signal at a quarter of the sample rate has a gain that alternates, because its image is added to it.
    if rows.shape[1] < _FEWEST_FRAMES or _keep_to_one_axis(rows):
        return False
    return any(_turns_are_clearer(rows, turns) for turns in MULTIPLES)


def holds_divisor(samples: NDArray[np.complex64], lags_samples: Mapping[int, float]) -> bool:
    """Return whether the channels are parts of fewer receivers, by their delays and by their samples.

    Args:
        samples: shape (channels, frames), as they were read.
        lags_samples: the lag of each channel that detects the signal.
    """
    count = len(samples)
    for fewer in range(2, count // 2 + 1):
        if count % fewer == 0 and _are_in_step(lags_samples, count, fewer) and _join_better(samples, fewer):
            return True
    return False


def _turns_are_clearer(rows: NDArray[np.complex64], turns: int) -> bool:
    frames = rows[:, : rows.shape[1] // turns * turns].reshape(len(rows), -1, turns)
    # A spur that alternates is an offset in each turn. Both readings lose it, so that neither gains by it.
    frames = frames - frames.mean(axis=1, keepdims=True)
    declared = _shared_power(frames.reshape(len(rows), -1))
    # The worst turn counts, because the others may merely have escaped an impulse.
    other = np.min([_shared_power(frames[..., turn]) for turn in range(turns)], axis=0)
    ours, theirs = float(declared.mean()), float(other.mean())
    return theirs > _LEAST_SHARED and _to_unshared(theirs) > _CLEARER * _to_unshared(ours)


def _shared_power(rows: NDArray[np.complex64]) -> NDArray[np.float64]:
    """Return the share of its power that each row has in common with the next, at one delay and in the whole band."""
    length = rows.shape[1]
    spectra = np.fft.fftshift(np.fft.fft(rows.astype(np.complex128)), axes=1)
    correlations = np.fft.ifft(spectra[:-1] * spectra[1:].conj(), _UPSAMPLING * length, norm="forward")
    energies = np.maximum(np.vecdot(spectra, spectra).real, np.finfo(np.float32).tiny)
    return np.asarray(np.abs(correlations).max(axis=1) ** 2 / (energies[:-1] * energies[1:]))


def _to_unshared(shared: float) -> float:
    return shared / max(1 - shared, _LEAST_UNSHARED)


def _keep_to_one_axis(rows: NDArray[np.complex64]) -> bool:
    """Return whether I is far louder than Q at all receivers, or the reverse, as in real-valued recordings."""
    i, q = rows.real.var(axis=1), rows.imag.var(axis=1)
    return bool((i > _UNBALANCED * q).all() or (q > _UNBALANCED * i).all())


def _are_in_step(lags_samples: Mapping[int, float], count: int, fewer: int) -> bool:
    """Return whether each part of `fewer` receivers lags the next by one of their samples, as far as that shows."""
    is_shown = False
    for channel, lag in lags_samples.items():
        if (next_lag := lags_samples.get(channel + fewer)) is not None:
            if abs(lag - next_lag - fewer / count) > _IN_STEP_SAMPLES:
                return False
            is_shown = True
    return is_shown


def _join_better(samples: NDArray[np.complex64], fewer: int) -> bool:
    """Return whether the parts of each receiver form one stream, which follows from its past clearly better."""
    if samples.shape[1] < _FEWEST_FRAMES or not all(is_one_stream(samples[first::fewer]) for first in range(fewer)):
        return False
    declared = samples.astype(np.complex128)
    return predicted_bits(declared.T.reshape(-1, fewer).T) < predicted_bits(declared) - _CLEARLY_FEWER

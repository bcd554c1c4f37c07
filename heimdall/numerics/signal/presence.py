"""Tell a transmission from noise by its envelope, which needs neither synchronised clocks nor equal oscillators."""

from typing import Final

import numpy as np
import scipy.fft
from numpy.typing import NDArray

Samples = NDArray[np.complex64]
"""One row for each receiver."""

_MOST_SAMPLES: Final = 1 << 16
"""Values of an envelope that are correlated. A longer one is averaged down to them."""
_CONSTANT: Final = 1.5
"""Kurtosis below which an envelope is mostly constant. A carrier has 1, noise 2, and an SNR of 4 dB gives this."""
_SHARED: Final = 0.5
"""Correlation from which two envelopes are the same. Noise of a hundred independent values reaches 0.4 at some lag."""
_STRONGEST: Final = 3
"""Receivers whose envelopes are compared. One of them may be loud only because it is faulty."""


def has_constant_envelope(samples: Samples) -> bool:
    """Return whether some receiver has a steady carrier, such as FM. A DC offset does not count."""
    power = _power(samples)
    return bool((np.square(power).mean(axis=1) < _CONSTANT * np.square(power.mean(axis=1))).any())


def share_an_envelope(samples: Samples) -> bool:
    """Return whether the power rises and falls alike at two receivers, at any lag, as that of a keyed signal does."""
    power = _power(samples)
    power = power[power.mean(axis=1).argsort()[-_STRONGEST:]]
    step = -(-power.shape[1] // _MOST_SAMPLES)
    envelopes = np.sqrt(power[:, : power.shape[1] // step * step].reshape(len(power), -1, step).mean(axis=2))
    envelopes -= envelopes.mean(axis=1, keepdims=True)
    envelopes /= np.linalg.norm(envelopes, axis=1, keepdims=True) + np.finfo(float).tiny
    spectra, (first, second) = scipy.fft.rfft(envelopes), np.triu_indices(len(envelopes), 1)
    return bool((scipy.fft.irfft(spectra[first] * spectra[second].conj(), envelopes.shape[1]) > _SHARED).any())


def _power(samples: Samples) -> NDArray[np.float64]:
    return np.square(np.abs(samples - samples.mean(axis=1, keepdims=True)), dtype=np.float64)

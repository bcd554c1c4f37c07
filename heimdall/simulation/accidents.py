"""What can go wrong between a receiver's antenna and its file. Each changes one of the recordings (R, N) in place."""

from collections.abc import Callable
from typing import Final

import numpy as np
import numpy.typing as npt

Samples = npt.NDArray[np.complex64]
Accident = Callable[[Samples, np.random.Generator], None]

_LOST_SAMPLES: Final = 3
_OVERDRIVE: Final = 30.0
"""The signal's rms amplitude over full scale, 30 dB: nearly every sample is clipped."""


def lose_samples(samples: Samples, rng: np.random.Generator) -> None:
    """Three samples are lost somewhere in the middle 80 %, so all later ones come early."""
    one, at = samples[rng.integers(len(samples))], round(rng.uniform(0.1, 0.9) * samples.shape[1])
    one[at:] = np.roll(one[at:], -_LOST_SAMPLES)


def copy_recording(samples: Samples, rng: np.random.Generator) -> None:
    """One recording is given under the names of two receivers."""
    original, copy = rng.choice(len(samples), 2, replace=False)
    samples[copy] = samples[original]


def clip(samples: Samples, rng: np.random.Generator) -> None:
    """The gain is far too high, and I and Q are each limited to full scale."""
    one = samples[rng.integers(len(samples))]
    one.view(np.float32)[:] = np.clip(one.view(np.float32) * (_OVERDRIVE / one.std()), -1, 1)


def swap_iq(samples: Samples, rng: np.random.Generator) -> None:
    """I and Q are exchanged, which mirrors the spectrum."""
    one = samples[rng.integers(len(samples))]
    one[:] = 1j * one.conj()

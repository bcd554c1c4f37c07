"""Simulate recording faults. Each function corrupts one randomly chosen receiver's samples in place."""

from collections.abc import Callable
from typing import Final

import numpy as np
import numpy.typing as npt

Samples = npt.NDArray[np.complex64]
Accident = Callable[[Samples, np.random.Generator], None]

_LOST_SAMPLES: Final = 3
_OVERDRIVE: Final = 30.0
"""Ratio of RMS amplitude to full scale for simulated clipping. At these 30 dB, nearly every sample clips."""


def lose_samples(samples: Samples, rng: np.random.Generator) -> None:
    """Drop three samples from the middle 80 % of one recording, so that all later samples come early."""
    recording, at = samples[rng.integers(len(samples))], round(rng.uniform(0.1, 0.9) * samples.shape[1])
    recording[at:] = np.roll(recording[at:], -_LOST_SAMPLES)


def copy_recording(samples: Samples, rng: np.random.Generator) -> None:
    """Replace one receiver's recording with a copy of another's."""
    original, copy = rng.choice(len(samples), 2, replace=False)
    samples[copy] = samples[original]


def clip(samples: Samples, rng: np.random.Generator) -> None:
    """Overdrive one recording, clipping I and Q at full scale."""
    recording = samples[rng.integers(len(samples))]
    recording.view(np.float32)[:] = np.clip(recording.view(np.float32) * (_OVERDRIVE / recording.std()), -1, 1)


def swap_iq(samples: Samples, rng: np.random.Generator) -> None:
    """Swap I and Q in one recording, which mirrors its spectrum."""
    recording = samples[rng.integers(len(samples))]
    recording[:] = 1j * recording.conj()

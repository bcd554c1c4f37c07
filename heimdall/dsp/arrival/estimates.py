"""Times of arrival as either estimator gives them."""

from dataclasses import dataclass
from typing import Self

import numpy as np

from heimdall.dsp.arrival.bins import Floats


@dataclass(frozen=True, slots=True)
class ArrivalEstimates:
    """Times of arrival at R receivers, each float64 (R,), or (B, R) for several jobs.

    Attributes:
        lag_s: relative to the mean of the receivers that hear the transmission; 0 for the others.
        sigma_s: standard deviation of the lag due to noise, without clock errors; `max_lag_s` if not heard.
        tilt_s: relative to the mean of the receivers that hear the transmission; 0 for the others.
        coherence: with the reference, 0 to 1; 1 for the reference itself.
        offset_hz: relative to the mean of the receivers that hear the transmission; 0 for the others.
        heard: 1 if the receiver hears the transmission, else 0.
    """

    lag_s: Floats
    sigma_s: Floats
    tilt_s: Floats
    coherence: Floats
    offset_hz: Floats
    heard: Floats

    @classmethod
    def of_nobody(cls, count: int, unknown_s: float) -> Self:
        """The estimates if no receiver hears anything."""
        lag_s, tilt_s, coherence, offset_hz, heard = (np.zeros(count) for _ in range(5))
        return cls(lag_s, np.array([unknown_s] * count, np.float64), tilt_s, coherence, offset_hz, heard)

    @property
    def count(self) -> int:
        """Number of receivers that hear the transmission."""
        return int(np.count_nonzero(self.heard))

    def figures(self) -> Floats:
        """All attributes in one array (6, …), in their order."""
        return np.array([self.lag_s, self.sigma_s, self.tilt_s, self.coherence, self.offset_hz, self.heard])

    def from_mean(self, unknown_s: float) -> "ArrivalEstimates":
        """Make figures with any origin relative to the mean of those that hear, and clear those of the others."""
        heard = self.heard > 0
        values = np.where(heard, np.array([self.lag_s, self.tilt_s, self.offset_hz]), 0.0)
        mean = values.sum(axis=-1, keepdims=True) / np.maximum(self.heard.sum(axis=-1, keepdims=True), 1)
        lag_s, tilt_s, offset_hz = np.where(heard, values - mean, 0.0)
        sigma_s = np.where(heard, self.sigma_s, unknown_s)
        return ArrivalEstimates(lag_s, sigma_s, tilt_s, self.coherence, offset_hz, self.heard)

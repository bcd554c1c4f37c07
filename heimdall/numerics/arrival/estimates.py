"""The result type shared by both time-of-arrival estimators."""

from dataclasses import dataclass
from typing import Self

import numpy as np

from heimdall.numerics.arrival.bins import Floats


@dataclass(frozen=True, slots=True)
class ArrivalEstimates:
    """Times of arrival at R receivers. Each attribute is float64 of shape (R,), or (B, R) for B jobs.

    `lag_s`, `tilt_s` and `offset_hz` are relative to the mean of the receivers that detect the signal. They are 0 for
    receivers that do not detect it.

    Attributes:
        lag_s: time of arrival.
        sigma_s: standard deviation of the lag, excluding clock errors. It is `max_lag_s` without a detection.
        tilt_s: spectral tilt, the slope of log amplitude against angular frequency. It indicates multipath.
        coherence: coherence with the reference receiver, from 0 to 1. The reference itself has 1.
        offset_hz: frequency offset.
        heard: 1 if the receiver detects the signal, otherwise 0.
    """

    lag_s: Floats
    sigma_s: Floats
    tilt_s: Floats
    coherence: Floats
    offset_hz: Floats
    heard: Floats

    @classmethod
    def of_nobody(cls, count: int, unknown_s: float) -> Self:
        """Return the estimates for `count` receivers, none of which detects a signal."""
        lag_s, tilt_s, coherence, offset_hz, heard = (np.zeros(count) for _ in range(5))
        return cls(lag_s, np.array([unknown_s] * count, np.float64), tilt_s, coherence, offset_hz, heard)

    @property
    def count(self) -> int:
        """The number of receivers that detect the signal."""
        return int(np.count_nonzero(self.heard))

    def figures(self) -> Floats:
        """Stack all six attributes into one array, in declaration order."""
        return np.array([self.lag_s, self.sigma_s, self.tilt_s, self.coherence, self.offset_hz, self.heard])

    def from_mean(self, unknown_s: float) -> ArrivalEstimates:
        """Return a copy whose lags, tilts and offsets are relative to the mean of the detecting receivers.

        Receivers that do not detect the signal get zeros, and the sigma `unknown_s`.
        """
        heard = self.heard > 0
        values = np.where(heard, np.array([self.lag_s, self.tilt_s, self.offset_hz]), 0.0)
        mean = values.sum(axis=-1, keepdims=True) / np.maximum(self.heard.sum(axis=-1, keepdims=True), 1)
        lag_s, tilt_s, offset_hz = np.where(heard, values - mean, 0.0)
        sigma_s = np.where(heard, self.sigma_s, unknown_s)
        return ArrivalEstimates(lag_s, sigma_s, tilt_s, self.coherence, offset_hz, self.heard)

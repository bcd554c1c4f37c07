"""Select the DFT bins used to measure times of arrival, and sum neighbouring bins to speed up the search.

A lag τ rotates the cross-spectrum at frequency f by 2πfτ. If no lag exceeds τmax, bins within 1/(8·τmax) of each other
differ by at most 1/8 cycle, so they can be summed before the lag is known. This reduces thousands of bins to a few
dozen sums, and lowers the correlation peak by at most 2.6 %.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import TINY, Floats, bin_slices, bin_span, phasor, phasors
from heimdall.numerics.arrival.spec import Band

_TURNS_IN_SUM: Final = 1 / 8
"""Largest phase rotation across a group of summed bins, in cycles, at the maximum lag.

This rotation reduces the magnitude of the sum by 1 - sinc(1/8) = 2.6 %.
"""
_STEPS: Final = 3
"""Number of Gauss-Newton steps that refine a lag.

A few are enough, because the coarse search is accurate to a quarter of the correlation peak's width.
"""
_MIN_SUMS: Final = 24
"""Minimum number of groups when neighbouring bins of a cross-spectrum are summed.

The lag is estimated from the slope of the phase across these groups, which would be imprecise with fewer.
"""


@dataclass(frozen=True, eq=False, slots=True)
class BandBins:
    """The K DFT bins that lie within a set of bands, and their grouping into J sums of neighbouring bins.

    Attributes:
        slices: slices of the DFT output, ordered by frequency. The output holds negative frequencies last.
        frequency_hz: frequency of each bin, float64 (K,).
        first: index of the first bin of each sum, (J,); no sum spans a gap between bands.
        sum_frequency_hz: mean frequency of each sum, float64 (J,).
        sum_moments: 1, u and u² for each sum, (J, 3). Here u is the sum's frequency, scaled to run from -1 to 1
            across the bands.
        unit_rad_s: half-width of the bands, rad/s.
        runs: number of bins in each band that has any.
    """

    slices: tuple[slice, ...]
    frequency_hz: npt.NDArray[np.float64]
    first: npt.NDArray[np.intp]
    sum_frequency_hz: npt.NDArray[np.float64]
    sum_moments: npt.NDArray[np.complex128]
    unit_rad_s: float
    spacing_hz: float
    runs: tuple[int, ...]

    @classmethod
    def of(cls, bands: Sequence[Band], n_fft: int, sample_rate_hz: float, max_lag_s: float) -> BandBins:
        """Select the bins of an `n_fft`-point DFT.

        Raises:
            ValueError: no bin lies within the bands.
        """
        spacing_hz = sample_rate_hz / n_fft
        spans = [span for band in bands if (span := bin_span(band, n_fft, spacing_hz))]
        runs = tuple(high - low for low, high in spans)
        if not sum(runs):
            raise ValueError(
                f"the bands {list(bands)} are too narrow: they contain no frequency bin of a {n_fft}-point FFT at "
                f"{sample_rate_hz:g} Hz"
            )
        together = int(_TURNS_IN_SUM / (max_lag_s * spacing_hz)) if max_lag_s > 0 else n_fft
        together = max(1, min(together, sum(runs) // _MIN_SUMS))
        starts = np.cumsum([0, *runs[:-1]])
        first = np.concatenate(
            [start + np.arange(0, run, together) for start, run in zip(starts, runs, strict=True)]
        ).astype(np.intp)
        frequency_hz = np.concatenate([np.arange(low, high) for low, high in spans]) * spacing_hz
        counts = np.diff([*first, frequency_hz.size])
        slices = tuple(part for span in spans for part in bin_slices(*span, n_fft))
        sums = np.add.reduceat(frequency_hz, first) / counts
        half_width_hz = (bands[-1][1] - bands[0][0]) / 2
        share = (sums - (bands[0][0] + bands[-1][1]) / 2) / half_width_hz
        moments, unit_rad_s = moments_of(share), 2 * np.pi * half_width_hz
        return cls(slices, frequency_hz, first, sums, moments, unit_rad_s, spacing_hz, runs)

    def of_spectrum(
        self, spectrum: npt.NDArray[np.complex64], out: npt.NDArray[np.complex64] | None = None
    ) -> npt.NDArray[np.complex64]:
        """Copy the selected bins out of a full DFT, along the last axis."""
        return np.concatenate([spectrum[..., part] for part in self.slices], axis=-1, out=out)

    def sums(self, values: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Sum each group of neighbouring bins along the last axis."""
        if self.first.size == self.frequency_hz.size:  # Few bins: each is a sum of its own.
            return values
        return np.add.reduceat(values, self.first, axis=-1)

    def turn(self, values: npt.NDArray[np.complex64], lag_s: Floats, phase: Floats | None = None) -> None:
        """Rotate the phase of spectra in place, multiplying each bin by e^{j(2πfτ - φ)}.

        Args:
            values: complex64 (…, K).
            lag_s: τ of each row (…).
            phase: φ of each row (…), radians; 0 by default.
        """
        start, turns = 0, 0.0 if phase is None else phase / (2 * np.pi)
        for run in self.runs:
            part = values[..., start : start + run]
            part *= phasors(lag_s * self.frequency_hz[start] - turns, lag_s * self.spacing_hz, run)
            start += run

    def peak(
        self, sums: npt.NDArray[np.complex64], lag_s: Floats, step_s: float, steps: int = _STEPS
    ) -> tuple[Floats, npt.NDArray[np.complex128]]:
        """Refine lags by maximising the magnitude of the summed cross-spectrum.

        Uses Gauss-Newton steps on the slope of the phase, with the phase as a free parameter.

        Args:
            sums: complex64 (…, R, J).
            lag_s: initial lags (…, R).
            step_s: maximum length of a step.
            steps: number of steps; one is enough close to the maximum.

        Returns:
            Lag in seconds, float64 (…, R), and the sum, complex128 (…, R).
        """
        turned = (sums * phasor(self.sum_frequency_hz * lag_s[..., None])).astype(np.complex128)
        for _ in range(steps):
            step = np.minimum(np.maximum(phase_slope(turned, self.sum_moments) / self.unit_rad_s, -step_s), step_s)
            turned *= phasor(self.sum_frequency_hz * -step[..., None])
            lag_s = lag_s - step
        return lag_s, turned.sum(axis=-1)


def phase_slope(turned: npt.NDArray[np.complexfloating], moments: npt.NDArray[np.complex128]) -> Floats:
    """Return the slope of the phase along the last axis. The phases in each row must be nearly equal.

    Each value is weighted by its component along the row's mean phase.

    Args:
        turned: phase-aligned complex values, of shape (…, receivers, points).
        moments: 1, u and u² for the abscissa u of each point, of shape (points, 3).
    """
    zeroth, first, second = columns_of(turned @ moments)
    weight = np.maximum(np.abs(zeroth), TINY)
    direction = zeroth.conj() / weight
    aligned = first * direction
    bend = (second * direction).real - np.square(aligned.real) / weight
    slope: Floats = aligned.imag / np.maximum(bend, TINY)
    return slope


def columns_of(moments: npt.NDArray[Any]) -> tuple[Any, Any, Any]:
    """Split an array of shape (…, 3) into its zeroth, first and second moments."""
    return moments[..., 0], moments[..., 1], moments[..., 2]


def moments_of(u: Floats) -> npt.NDArray[np.complex128]:
    """Return a matrix with the columns 1, u and u², where u is the input vector.

    Multiplying values by this matrix gives their zeroth, first and second moments. Its dtype is complex, like theirs.
    """
    return np.stack([np.ones_like(u), u, u * u], axis=-1).astype(np.complex128)

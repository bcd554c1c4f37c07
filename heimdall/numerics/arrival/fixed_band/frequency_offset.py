"""Estimate the frequency offsets between receivers' oscillators from recordings of one transmission.

The recordings are cut into short segments. If two receivers differ in frequency, the phase of their cross-spectrum
advances from segment to segment at a rate equal to that difference. The estimate is the rate that, together with the
best lag, maximises the magnitude of the summed cross-spectrum.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.numerics.arrival.bins import TINY, Floats, arrival_window, phasor, phasors
from heimdall.numerics.arrival.fixed_band.band_bins import BandBins, columns_of, moments_of, phase_slope
from heimdall.numerics.arrival.spec import ArrivalSpec, segment_length

_PADDED: Final = 2
"""Zero-padding factor of the DFT that finds a frequency offset from a recording's successive time segments.

With this padding, a peak that falls between two DFT bins appears at most 3 % lower.
"""


@dataclass(frozen=True, eq=False, slots=True)
class OffsetSearch:
    """Searches for the frequency offsets between receivers, using tables precomputed for one recording length.

    Attributes:
        segment: samples per segment.
        n_fft: DFT points per segment.
        bins: bins of that DFT.
        taper: weight of each segment, float32 (count,).
        lags_s: lags to search (L,).
        to_lags: e^{j2πfτ}, complex64 (J, L).
        sample_rate_hz: sample rate of the recordings.
    """

    segment: int
    count: int
    n_fft: int
    bins: BandBins
    taper: npt.NDArray[np.float32]
    lags_s: Floats
    to_lags: npt.NDArray[np.complex64]
    sample_rate_hz: float

    @classmethod
    def of(cls, spec: ArrivalSpec, n_samples: int, sample_rate_hz: float, lags_s: Floats) -> OffsetSearch:
        """Build the frequency-offset search for recordings of `n_samples` and the given lags."""
        segment = min(segment_length(sample_rate_hz, spec.max_offset_hz), n_samples)
        n_fft = scipy.fft.next_fast_len(segment + int(np.ceil(spec.max_lag_s * sample_rate_hz)))
        bins = BandBins.of(spec.bands, n_fft, sample_rate_hz, spec.max_lag_s)
        to_lags = np.exp(2j * np.pi * bins.sum_frequency_hz[:, None] * lags_s).astype(np.complex64)
        count = n_samples // segment
        taper = np.square(arrival_window("hann", count)).astype(np.float32)
        return cls(segment, count, n_fft, bins, taper, lags_s, to_lags, sample_rate_hz)

    def __call__(self, jobs: Sequence[npt.NDArray[np.complex64]], references: npt.NDArray[np.intp]) -> Floats:
        """Return each receiver's frequency offset from its job's reference, in hertz, with shape (jobs, receivers)."""
        padded = scipy.fft.next_fast_len(_PADDED * self.count)
        others = np.arange(len(jobs[0])) != references[:, None]
        offset_hz = np.zeros(others.shape)
        if not others.any():
            return offset_hz
        cross = [self._cross(iq, reference) for iq, reference in zip(jobs, references, strict=True)]
        turns, lag = np.divmod([self._highest(spectra, padded) for spectra in cross], len(self.lags_s))
        turns = np.where(turns > padded / 2, turns - padded, turns) / padded
        turns = turns + self._rest(cross, turns, self.lags_s[lag])
        offset_hz[others] = turns.ravel() * self.sample_rate_hz / self.segment
        return offset_hz

    def _cross(self, iq: npt.NDArray[np.complex64], reference: int) -> npt.NDArray[np.complex64]:
        """Return the cross-spectra between the reference receiver and each remaining receiver, per time segment.

        The shape is (receivers - 1, segments, groups of bins). The window function gives all samples of a segment the
        same weight. Unequal weights would shift the effective time at which the segment's phase is measured.
        """
        segments = iq[:, : self.count * self.segment].reshape(len(iq), self.count, self.segment)
        inside = self.bins.of_spectrum(scipy.fft.fft(segments, self.n_fft, axis=-1))
        weight = inside[reference].conj() * self.taper[:, None]
        cross = np.empty_like(inside[1:])
        np.multiply(inside[:reference], weight, out=cross[:reference])
        np.multiply(inside[reference + 1 :], weight, out=cross[reference:])
        return self.bins.sums(cross)

    def _highest(self, cross: npt.NDArray[np.complex64], padded: int) -> npt.NDArray[np.intp]:
        """Return the flat index of each receiver's highest correlation peak in the (frequency offset, lag) grid."""
        by_lag = (cross.reshape(-1, cross.shape[-1]) @ self.to_lags).reshape(len(cross), self.count, -1)
        found: npt.NDArray[np.intp] = np.abs(scipy.fft.fft(by_lag, padded, axis=1)).reshape(len(cross), -1).argmax(-1)
        return found

    def _rest(self, cross: Sequence[npt.NDArray[np.complex64]], turns: Floats, lag_s: Floats) -> Floats:
        """Return the frequency offset that remains after the coarse search, in cycles per time segment.

        Each segment's cross-spectrum is summed over frequency. The offset is the rate at which the phase of this sum
        advances from segment to segment. The lag is refined first, because a lag error would also change that phase
        whenever the signal moves in frequency.
        """
        number: Floats = np.arange(self.count, dtype=np.float64) - (self.count - 1) / 2
        still = phasor(turns[..., None] * -number)
        by_bin = np.array([turn[:, None] @ spectra for turn, spectra in zip(still, cross, strict=True)])
        lag_s, _ = self.bins.peak(by_bin[..., 0, :], lag_s, self.lags_s[1] - self.lags_s[0])
        early = phasor(self.bins.sum_frequency_hz * lag_s[..., None])
        summed = (
            np.array([spectra @ turn[..., None] for spectra, turn in zip(cross, early, strict=True)])[..., 0] * still
        )
        return phase_slope(summed.astype(np.complex128), moments_of(number)) / (2 * np.pi)

    def align(self, iq: npt.NDArray[np.complex64], offset_hz: Floats) -> None:
        """Remove each receiver's frequency offset from `iq`, of shape (receivers, samples), in place.

        The phase at the middle of the recording is unchanged.
        """
        step = -offset_hz / self.sample_rate_hz
        n_samples = iq.shape[-1]
        iq *= phasors(step * (-(n_samples - 1) / 2), step, n_samples)


def take_out_rest(
    imaginary: npt.NDArray[np.float32],
    power: npt.NDArray[np.float32],
    moments: npt.NDArray[np.float32],
    delay: npt.NDArray[np.float32],
) -> None:
    """Remove the remaining frequency offsets from aligned cross-spectra in place.

    A frequency offset shifts each bin's phase in proportion to its group delay, the time at which the signal is in that
    bin. The offset is therefore fitted as the slope of phase against group delay, together with a constant phase and a
    lag. If it were not removed, it would count as noise, and a strong signal's lag would seem less accurate than it is.

    Args:
        imaginary: imaginary part of the cross-spectra (B, R, K).
        power: power of the reference (B, 1, K), used as weight.
        moments: 1, g and g² of the frequencies g (3, K).
        delay: group delay of the reference (B, 1, K).
    """
    p0, p1, p2 = columns_of(np.vecdot(power[..., None, None, :], moments))
    late = power * delay
    q0, q1, _ = columns_of(np.vecdot(late[..., None, None, :], moments))
    mean = p1 / np.maximum(p0, TINY)
    slope = (q1 - mean * q0) / np.maximum(p2 - mean * p1, TINY)
    # What a phase and a lag cannot explain: the group delay without its straight line over frequency.
    residual = delay - q0 / np.maximum(p0, TINY) - slope * (moments[1] - mean)
    offset = np.vecdot(imaginary, residual) / np.maximum(np.vecdot(late, residual), TINY)
    imaginary -= offset[..., None] * late

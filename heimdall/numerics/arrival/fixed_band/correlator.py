"""Estimate times of arrival by cross-correlation, within the frequency bands that a model specifies.

Receiver r records the signal s with its own gain a_r, phase φ_r, frequency offset f_r, delay τ_r and noise n_r:

    x_r(t) = a_r·e^{jφ_r}·e^{j2π·f_r·t}·s(t - τ_r) + n_r(t)

The reference receiver is the one with the highest SNR. If no receiver is coherent with it, the next best is tried.
Frequency offsets from the reference are removed first (see `frequency_offset`). The estimates use these symbols:

    X_r   the DFT of the windowed recording x_r, at the frequencies f within the bands
    G     the cross-spectrum X_r·conj(X_ref), which PHAT weighting divides by its magnitude
    G'    G after its lag, phase and remaining frequency offset have been removed
    ω     the angular frequency relative to its mean, 2π(f - f̄)
    P     the reference's power spectrum, |X_ref|²
    b     the mean amplitude relative to the reference, Σ Re G' / Σ P
    c     a correction for the correlation between adjacent bins, N·Σ window⁴ / (Σ window²)² for N samples

The factor c is 35/18 for a Hann window, 1.15 for the Tukey window, and 1 for a boxcar. With sums over all bins:

    lag       = the τ that maximises |Σ G·e^{j2πfτ}|, positive for a later arrival
    coherence = |Σ G·e^{j2πfτ}| / sqrt(Σ|X_r|²·Σ P)
    sigma     = sqrt(c·Σ(ω·Im G')²) / Σ(ω²·Re G')
    tilt      = Σ(ω·(Re G' - b·P)) / Σ(ω²·Re G')

Sigma is White's heteroscedasticity-consistent standard error of the lag. Without noise, G' would be real, so its
imaginary part measures the noise at each frequency. Sigma is increased if a secondary correlation peak could be the
true one. It applies to a pair of receivers, and `reference.own_sigma` converts it to a sigma per receiver.

The tilt is the slope of ln|X_r/X_ref| against ω. It indicates how far multipath may have biased the lag. See
"Multipath" in docs/methods.md.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final, Self

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.numerics.arrival.bins import TINY, TUKEY_SHARE, Floats, arrival_window
from heimdall.numerics.arrival.estimates import ArrivalEstimates
from heimdall.numerics.arrival.fixed_band.band_bins import BandBins, columns_of
from heimdall.numerics.arrival.fixed_band.frequency_offset import OffsetSearch, take_out_rest
from heimdall.numerics.arrival.fixed_band.reference import REFERENCES, SignalToNoise, own_sigma
from heimdall.numerics.arrival.recordings import PART_SAMPLES, AlignedRecordings
from heimdall.numerics.arrival.spec import ArrivalSpec, ArrivalWindow
from heimdall.numerics.signal.parallel import map_parts

Spectra = npt.NDArray[np.complex64]
Indices = npt.NDArray[np.intp]
Reals = npt.NDArray[np.float32]

_RIVAL: Final = 0.5
"""Minimum height of a correlation peak worth refining, relative to the highest peak on the coarse grid."""
WINDOW_CORRELATION: Final[dict[ArrivalWindow, float]] = {
    "hann": 35 / 18,
    "tukey": (1 - TUKEY_SHARE * 93 / 128) / (1 - TUKEY_SHARE * 5 / 8) ** 2,
    "boxcar": 1.0,
}
"""Factor by which each window function increases the variance of a lag, because it correlates adjacent bins.

The factor is mean(window⁴) / mean(window²)². For a Hann window, that is (35/128) / (3/8)² = 35/18.
"""
_LAGS_PER_LOBE: Final = 2
"""Number of lags that the coarse search tries per correlation peak width (1/bandwidth).

With a flat spectrum, a correlation peak midway between two grid points appears 10 % lower.
"""
_MIN_LEFT: Final = 0.5
"""Minimum overlap of the time-aligned recordings, as a fraction of the shortest accepted recording."""
_SCATTER_MARGIN: Final = 2
"""Factor by which the variance of repeated lag measurements may exceed the variance expected from noise.

A long recording is split into parts, and their lags are averaged. Variance beyond this limit is added to the
uncertainty of the average.
"""


def arrivals(
    iq: npt.NDArray[np.complex64], sample_rate_hz: float, spec: ArrivalSpec, time_error_s: Floats | None = None
) -> ArrivalEstimates:
    """Estimate the time of arrival at each receiver. Identical arguments give bit-identical results.

    Args:
        iq: samples of shape (receivers, samples). All rows start at the same time by their receivers' clocks.
        time_error_s: each receiver's clock error, such that true time = timestamp - error.

    Raises:
        ValueError: no bin lies within the bands.
    """
    errors_s = np.zeros(len(iq)) if time_error_s is None else time_error_s
    return arrivals_together([iq], sample_rate_hz, spec, errors_s[None])[0]


def arrivals_together(
    jobs: Sequence[Spectra], sample_rate_hz: float, spec: ArrivalSpec, time_error_s: Floats
) -> list[ArrivalEstimates]:
    """Estimate times of arrival for several jobs of the same shape, faster than calling `arrivals` for each.

    The results are the same. `time_error_s` has shape (jobs, receivers).
    """
    jobs = [iq if iq.strides[-1] == iq.itemsize else np.ascontiguousarray(iq) for iq in jobs]
    correlator = _correlator(spec, jobs[0].shape[-1], float(sample_rate_hz))
    figures, left = np.empty((6, *time_error_s.shape)), np.arange(len(jobs))
    for references in correlator.snr.clearest(np.array([iq[:, correlator.snr.part] for iq in jobs])).T:
        found = correlator.compare([jobs[index] for index in left], references[left])
        figures[:, left] = found.figures()
        left = left[found.heard.sum(axis=-1) <= 1]
        if not left.size:
            break
    figures[0] -= time_error_s
    figures = ArrivalEstimates(*figures).from_mean(spec.max_lag_s).figures()
    return [ArrivalEstimates(*job) for job in figures.swapaxes(0, 1)]


def arrivals_in_parts(recordings: AlignedRecordings, spec: ArrivalSpec) -> ArrivalEstimates:
    """Estimate times of arrival, splitting a long recording into parts.

    The result is the weighted mean of the parts in which the most receivers detect the signal.
    """
    if recordings.length < _MIN_LEFT * spec.required_s * recordings.rate_hz:
        return ArrivalEstimates.of_nobody(len(recordings), spec.max_lag_s)
    spans = [(0, recordings.length)]
    if len(recordings) * recordings.length > 2 * PART_SAMPLES:
        spans = recordings.parts(spans[0], math.ceil(spec.required_s * recordings.rate_hz))
    rate_hz, errors_s = recordings.rate_hz, recordings.time_error_s
    parts = map_parts(lambda span: arrivals(recordings.cut(*span), rate_hz, spec, errors_s), spans, (0.0, 1.0))
    if len(parts) == 1:
        return parts[0]
    heard = max((part.heard for part in parts), key=np.sum)
    figures = np.array([part.figures() for part in parts if np.array_equal(part.heard, heard)])
    lags_s, variances_s2 = figures[:, 0], np.square(figures[:, 1])
    weight = 1 / (variances_s2 @ heard + TINY)
    weight /= weight.sum()
    mean = ArrivalEstimates(*np.tensordot(weight, figures, 1))
    scatter_s2 = np.maximum(weight @ (np.square(lags_s - mean.lag_s) - _SCATTER_MARGIN * variances_s2), 0.0)
    sigma_s = np.sqrt(np.square(weight) @ variances_s2 + scatter_s2)
    return replace(mean, sigma_s=sigma_s, heard=heard).from_mean(spec.max_lag_s)


@dataclass(frozen=True, eq=False, slots=True)
class _Correlator:
    """Cross-correlates recordings of one length and sample rate, using precomputed tables.

    Attributes:
        window: taper, float32 (2N,); each value occurs twice, for real and imaginary part.
        times: sample times relative to the middle, as a fraction of the recording's length, float32 (2N,) likewise.
        bins: bins within the bands.
        moments: 1, g and g² of each bin, float32 (3, K); g is its frequency relative to the middle of the bands, over
            their half-width.
        lags_s: lags to search (L,).
        to_lags: e^{j2πfτ}, complex64 (J, L).
        threshold: minimum coherence for a receiver to detect the signal.
        snr: estimates each receiver's signal-to-noise ratio.
        search: search for frequency offsets, or None.
    """

    spec: ArrivalSpec
    window: Reals
    times: Reals
    bins: BandBins
    moments: Reals
    half_width_hz: float
    lags_s: Floats
    to_lags: npt.NDArray[np.complex64]
    threshold: float
    snr: SignalToNoise
    search: OffsetSearch | None

    def compare(self, jobs: Sequence[Spectra], references: Indices) -> ArrivalEstimates:
        """Estimate each job's arrivals relative to its reference receiver, whose index is given in `references`."""
        offset_hz = self.search(jobs, references) if self.search else np.zeros((len(jobs), len(jobs[0])))
        spectra = np.empty((len(jobs), len(jobs[0]) + bool(self.search), self.bins.frequency_hz.size), np.complex64)
        for target, iq, reference, offsets_hz in zip(spectra, jobs, references, offset_hz, strict=True):
            self.bins.of_spectrum(self._transform(iq, reference, offsets_hz), out=target)
        own, delay = (np.arange(len(jobs))[:, None], references[:, None]), None
        if self.search:
            spectra, delay = spectra[:, :-1], _group_delay(spectra[:, -1:], spectra[own])
        power = _normalise(spectra)
        lag_s, covariance_s2, tilt_s, coherence = self._measure(spectra, spectra[own], delay)
        heard = (coherence >= self.threshold) & (power > 0)
        sigma_s = own_sigma(covariance_s2, heard, references, self.spec.max_lag_s)
        return ArrivalEstimates(lag_s, sigma_s, tilt_s, coherence, offset_hz, heard.astype(np.float64))

    def _transform(self, iq: Spectra, reference: int, offset_hz: Floats) -> Spectra:
        """Window the recordings, remove their frequency offsets, and return their DFTs.

        If the frequency-offset search is enabled, the result has an extra last row. That row is the DFT of t·x(t) for
        the reference receiver, from which its group delay is computed.
        """
        windowed = np.empty((len(iq) + bool(self.search), iq.shape[-1]), np.complex64)
        np.multiply(iq.view(np.float32), self.window, out=windowed[: len(iq)].view(np.float32))
        if self.search:
            self.search.align(windowed[:-1], offset_hz)
            np.multiply(windowed[reference].view(np.float32), self.times, out=windowed[-1].view(np.float32))
        return np.asarray(scipy.fft.fft(windowed, axis=-1, overwrite_x=True))

    def _measure(
        self, cross: Spectra, reference: Spectra, delay: Reals | None
    ) -> tuple[Floats, Floats, Floats, Floats]:
        """Cross-correlate each receiver's spectrum with the reference receiver's.

        `cross` holds normalised spectra of shape (B jobs, R receivers, K bins), and is overwritten. `reference` has
        shape (B, 1, K).

        Returns:
            Lag (B, R), covariance of the lags (B, R, R), tilt (B, R) and coherence (B, R).
        """
        shape = cross.shape[:2]
        cross *= reference.conj()
        if self.spec.weighting == "phat":
            cross /= np.maximum(np.abs(cross), np.float32(TINY))
        sums, step_s = self.bins.sums(cross), 1 / self.spec.span_hz
        heights = np.abs(sums @ self.to_lags).reshape(-1, len(self.lags_s))
        peaks = _Peaks.of(self.bins, sums.reshape(len(heights), -1), heights, self.lags_s, step_s)
        lag_s = peaks.lag_s[peaks.highest].reshape(shape)
        self.bins.turn(cross, lag_s)
        # After this rotation, the bins of each sum have equal phase, wherever in the sum the signal lies.
        rest_s, total = self.bins.peak(self.bins.sums(cross), np.zeros(shape), step_s, steps=1)
        self.bins.turn(cross, rest_s, np.angle(total))
        real, imaginary = np.ascontiguousarray(cross.real), np.ascontiguousarray(cross.imag)
        power = np.square(np.abs(reference)) if self.spec.weighting == "none" else np.ones(reference.shape, np.float32)
        if delay is not None:
            take_out_rest(imaginary, power, self.moments, delay)
        noise = WINDOW_CORRELATION[self.spec.window] * np.vecdot(imaginary, imaginary).astype(np.float64)
        lag_s, covariance_s2, tilt_s, coherence = self._fine(real, imaginary, power, lag_s + rest_s)
        covariance_s2 += peaks.ambiguity_s2(noise.ravel()).reshape(*shape, 1) * np.eye(shape[1])
        return lag_s, covariance_s2, tilt_s, coherence

    def _fine(
        self, real: Reals, imaginary: Reals, power: Reals, lag_s: Floats
    ) -> tuple[Floats, Floats, Floats, Floats]:
        """Refine the lags from the slope of the cross-spectrum's phase over all frequency bins.

        Return the lags, their covariance, the spectral tilts and the coherences.
        """
        (r0, r1, r2), (i0, i1, _), (p0, p1, _) = (
            columns_of(np.vecdot(values[..., None, :], self.moments).astype(np.float64))
            for values in (real, imaginary, power)
        )
        # The names count powers of the frequency g: r1 = Σ g·real, i0 = Σ imaginary, p1 = Σ g·power.
        centroid = r1 / np.where(np.abs(r0) > TINY, r0, 1.0)
        bend = np.maximum(r2 - centroid * r1, TINY)
        unit_s = 1.0 / (2 * np.pi * self.half_width_hz)
        step_s = unit_s * (i1 - centroid * i0) / bend
        gain = r0 / np.maximum(p0, TINY)
        tilt = (r1 - centroid * r0 - gain * (p1 - centroid * p0)) / bend
        noise = self.moments[1] - centroid[..., None].astype(np.float32)
        noise *= imaginary
        covariance = np.vecdot(noise[:, :, None], noise[:, None]) / (bend[:, :, None] * bend[:, None])
        limit_s = self.spec.max_lag_s
        return (
            np.clip(lag_s - step_s, -limit_s, limit_s),
            WINDOW_CORRELATION[self.spec.window] * unit_s**2 * covariance,
            np.clip(unit_s * tilt, -limit_s, limit_s),
            np.minimum(np.hypot(r0, i0) / self.bins.frequency_hz.size, 1.0),
        )


@dataclass(frozen=True, eq=False, slots=True)
class _Peaks:
    """The P highest peaks found in a set of R cross-correlations.

    If a signal has two parts whose frequencies differ by D, its correlation has peaks at intervals of 1/D, which are
    almost equally high. Their heights can only be compared after each has been refined, and with enough noise, the
    highest one may not be the right one.

    Attributes:
        row: the correlation that each belongs to (P,).
        lag_s: its lag (P,).
        power: its squared magnitude (P,).
        highest: index of the highest peak of each correlation (R,).
    """

    row: npt.NDArray[np.intp]
    lag_s: Floats
    power: Floats
    highest: npt.NDArray[np.intp]

    @classmethod
    def of(cls, bins: BandBins, sums: npt.NDArray[np.complex64], found: Floats, lags_s: Floats, step_s: float) -> Self:
        """Find the local maxima of a coarse lag search, and refine them.

        Args:
            bins: the frequency bins that were summed.
            sums: cross-spectra, of shape (correlations, groups of bins).
            found: correlation magnitudes, of shape (correlations, lags).
            lags_s: the lags that were searched.
            step_s: maximum size of a refinement step.
        """
        local = found >= _RIVAL * found.max(axis=-1, keepdims=True)
        local[:, 1:] &= found[:, 1:] >= found[:, :-1]
        local[:, :-1] &= found[:, :-1] >= found[:, 1:]
        local[:, 0] |= ~local.any(axis=-1)  # A correlation that has overflowed has no maximum.
        row, column = np.nonzero(local)
        # As matrices of one row each, so that the last bits do not depend on the number of peaks.
        refined_s, total = bins.peak(sums[row, None], lags_s[column, None], step_s)
        lag_s, power = refined_s[:, 0], np.square(np.abs(total[:, 0]))
        order, highest = np.argsort(power, kind="stable"), np.empty(len(sums), np.intp)
        highest[row[order]] = order  # Of several values for one row, the last remains.
        return cls(row, lag_s, power, highest)

    def ambiguity_s2(self, noise: Floats) -> Floats:
        """Return the variance to add to each lag because a secondary correlation peak may be the true one.

        A peak with the complex correlation C has the likelihood exp(|C|²/2v), where v is the noise variance of Re C.

        Args:
            noise: the variance v for each correlation.
        """
        first = self.highest[self.row]
        likelihood = np.exp((self.power - self.power[first]) / (2 * np.maximum(noise, TINY))[self.row])
        squares = likelihood * np.square(self.lag_s - self.lag_s[first])
        count = len(self.highest)
        return np.bincount(self.row, squares, count) / np.bincount(self.row, likelihood, count)


@lru_cache(maxsize=16)
def _correlator(spec: ArrivalSpec, n_samples: int, sample_rate_hz: float) -> _Correlator:
    bins = BandBins.of(spec.bands, n_samples, sample_rate_hz, spec.max_lag_s)
    low, high = spec.bands[0][0], spec.bands[-1][1]
    centre_hz, half_width_hz = (low + high) / 2, (high - low) / 2
    g = (bins.frequency_hz - centre_hz) / half_width_hz
    steps = int(np.ceil(_LAGS_PER_LOBE * spec.span_hz * spec.max_lag_s))
    lags_s = np.linspace(-spec.max_lag_s, spec.max_lag_s, 2 * steps + 1)
    to_lags = np.exp(2j * np.pi * bins.sum_frequency_hz[:, None] * lags_s).astype(np.complex64)
    search, trials = None, float(REFERENCES * lags_s.size)
    if spec.max_offset_hz > 0:
        search = OffsetSearch.of(spec, n_samples, sample_rate_hz, lags_s)
        trials *= search.count
    # Between K bins of noise, the squared coherence exceeds x with the probability exp(-K·x/c) in each trial.
    correlated = WINDOW_CORRELATION[spec.window] * np.log(trials / spec.false_alarm)
    threshold = float(np.sqrt(correlated / bins.frequency_hz.size))
    moments = np.array([np.ones_like(g), g, g * g], np.float32)
    window = arrival_window(spec.window, n_samples).astype(np.float32).repeat(2)
    snr = SignalToNoise.of(spec, n_samples, sample_rate_hz)
    times = np.linspace(-0.5, 0.5, n_samples, dtype=np.float32).repeat(2)
    return _Correlator(spec, window, times, bins, moments, half_width_hz, lags_s, to_lags, threshold, snr, search)


def _group_delay(late: Spectra, plain: Spectra) -> Reals:
    """Return the group delay of a signal x(t) in each frequency bin.

    `plain` is the DFT of x(t), and `late` is the DFT of t·x(t).
    """
    delay = (late * plain.conj()).real / np.maximum(np.square(np.abs(plain)), np.float32(TINY))
    limited: Reals = np.clip(delay, -0.5, 0.5)
    return limited


def _normalise(spectra: Spectra) -> Floats:
    """Scale each row of bins in place to a mean |X|² of 1, and return its original mean. Silence stays zero."""
    parts = spectra.view(np.float32)
    power: Floats = np.vecdot(parts, parts).astype(np.float64) / spectra.shape[-1]
    parts *= np.where(power > 0, 1 / np.sqrt(np.maximum(power, TINY)), 0.0).astype(np.float32)[..., None]
    return power

"""Measure lags precisely, with honest sigmas, once their rough values and the frequency offsets are known.

The recordings are aligned and cut into blocks. Each block gets its own phase, so that oscillators may wander and
signals may fade. Their cross-spectra C are summed over the blocks and over a few groups of neighbouring bins.

| figure             | from                                                                                         |
|--------------------|----------------------------------------------------------------------------------------------|
| weight of a group  | 2n·g²/(1 - g²) for n values of coherence g: Hannan and Thomson's maximum likelihood          |
| lag                | slope of the phase over frequency for every pair of receivers, then least squares over pairs |
| noise              | the variance of that slope; larger if the phases are not on a line                           |
| echoes             | how much the slopes of ln|C| differ between the receivers                                    |
| drift              | how much the lags differ between the quarters of the span                                    |
| second transmitter | C_ab·C_bc·C_ca is real for one transmitter, whatever the noise, echoes and filters           |

An echo of amplitude a, phase θ and short delay d shifts the lag by a·cosθ·d and tilts the amplitude by a·sinθ·d. Its
phase is random, so the tilts have the variance of the lags' errors.
"""

import math
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.dsp.arrival.ambiguity import Detection
from heimdall.dsp.arrival.bins import TINY, Floats, bins_within, phasor, phasors, take_bins, tukey
from heimdall.dsp.arrival.recordings import AlignedRecordings, Samples, Span
from heimdall.dsp.arrival.spec import Band

Reals = npt.NDArray[np.float32]

_BLOCK_BINS: Final = 256
_BLOCK_SCORE: Final = 40.0
"""Signal-to-noise ratio that the sum over a block needs, so that its phase is known."""
_TAPER: Final = 0.5
_HOP: Final = 1 - _TAPER / 2
_GROUPS: Final = (3, 16)
_GROUP_BINS: Final = 14
_GROUP_SCORE: Final = 15.0
_MIN_BINS: Final = 24
_LINE: Final = 12.0
"""A bin with this multiple of its group's median power at any receiver is cut out at all, with its neighbours."""
_EVEN: Final = 2.0
"""Mean square of the powers of an even spectrum's bins in a single block, over their squared mean."""
_MAX_SNR: Final = 1e5
"""Of a group; single precision does not resolve more."""
_STEP_ERROR: Final = 0.02
"""Relative error of the step from the rough lag, which is taken only once."""
_QUARTERS: Final = 4
_MAX_WIDENING: Final = 3.5
_ECHO_FREEDOM: Final = 0.6
"""Degrees of freedom that a tilt is worth: echoes differ in strength, and the strongest dominate the estimate."""
_MIN_CLOSURE_RAD: Final = 0.03
"""Closure phases of this size come from a second transmitter that is about 15 dB weaker."""
_MIN_RIPPLE_RAD: Final = 0.1
_COHERENT: Final = 12.0
"""Weight of a group that chance does not explain."""


@dataclass(frozen=True, eq=False, slots=True)
class Delays:
    """What was measured at the H receivers that hear the signal; arrays are (H,).

    Attributes:
        rows: which receivers these are.
        noise_s2: variance of each lag that a longer recording would reduce.
        bias_s2: variance that it would not: echoes, drift, and ambiguous peaks.
        coherence: with the receiver that hears best.
        echo_s: standard deviation of the lags due to echoes.
        band: where the receivers are coherent.
    """

    rows: list[int]
    lag_s: Floats
    noise_s2: Floats
    bias_s2: Floats
    tilt_s: Floats
    offset_hz: Floats
    coherence: Floats
    echo_s: float
    second_transmitter: bool
    band: Band


@dataclass(frozen=True, eq=False, slots=True)
class _CrossSpectra:
    """Cross-spectra of H aligned recordings in J groups of bins. The reference of the detection is the first.

    Attributes:
        coherence: complex (J, H, H).
        log_amplitude: of each recording (J, H).
        by_block: with the reference, complex (H, blocks, J).
        values: number of independent values in each group (J,).
        frequency_hz: centroid of each group (J,).
        edges_hz: of the groups (J + 1,).
        offset_hz: what remained of the frequency offsets (H,).
    """

    coherence: npt.NDArray[np.complex128]
    log_amplitude: Floats
    by_block: Samples
    values: Floats
    frequency_hz: Floats
    edges_hz: Floats
    offset_hz: Floats


@dataclass(frozen=True, slots=True)
class _Blocks:
    """How a span is cut: `count` blocks of `size` samples, `hop` apart, whose bins form so many `groups`."""

    count: int
    size: int
    hop: int
    groups: int

    @classmethod
    def of(cls, length: int, bandwidth: float, weakest: float, coherent_bins: int) -> "_Blocks":
        """Choose longer blocks and fewer groups for a weak signal.

        Args:
            length: of the span, samples.
            bandwidth: as a share of the sample rate.
            weakest: lowest squared coherence of a receiver.
            coherent_bins: number of bins over which the phase is known to be steady.
        """
        bins = max(_BLOCK_BINS, min(_BLOCK_SCORE / weakest, coherent_bins))
        size = scipy.fft.prev_fast_len(min(math.ceil(bins / bandwidth), length))
        count = 1 + math.ceil((length - size) / (_HOP * size) - 0.1)
        groups = int(bandwidth * min(size / _GROUP_BINS, weakest * length / _GROUP_SCORE))
        return cls(count, size, (length - size) // max(count - 1, 1), min(max(groups, _GROUPS[0]), _GROUPS[1]))

    @property
    def independent(self) -> float:
        """Number of independent values in each bin."""
        return self.hop * (self.count - 1) / self.size + _HOP

    def transform(
        self, recordings: AlignedRecordings, rows: list[int], starts: npt.NDArray[np.intp], step: Floats
    ) -> Samples:
        """DFTs (H, count, size) of tapered blocks; each recording has its own start, and turns by its `step`."""
        windows = phasors(np.zeros(len(rows)), step, self.size) * tukey(self.size, _TAPER)
        found = np.empty((len(rows), self.count, self.size), np.complex64)
        for target, row, start, window in zip(found, rows, starts.tolist(), windows, strict=True):
            np.multiply(recordings.frames(row, start, (self.count, self.size), self.hop), window, out=target)
        return np.asarray(scipy.fft.fft(found, overwrite_x=True))


@dataclass(frozen=True, eq=False, slots=True)
class _LineFit:
    """Weighted least squares of lines over frequency, along the first axis.

    Attributes:
        weight: reciprocal variance of each value.
        lever: angular frequency from the weighted mean.
        variance: of the slope.
    """

    weight: Floats
    lever: Floats
    variance: Floats

    @classmethod
    def of(cls, weight: Floats, frequency_hz: Floats) -> "_LineFit":
        omega = (2 * np.pi * (frequency_hz - frequency_hz[0])).reshape(-1, *[1] * (weight.ndim - 1))
        lever = omega - (weight * omega).sum(axis=0) / weight.sum(axis=0)
        return cls(weight, lever, 1 / ((weight * lever * lever).sum(axis=0) + TINY))

    def slope(self, values: Floats) -> Floats:
        found: Floats = (self.weight * self.lever * values).sum(axis=0) * self.variance
        return found

    def misfit(self, values: Floats, slope: Floats) -> Floats:
        """χ² per degree of freedom."""
        rest = values - slope * self.lever
        weighted = self.weight * rest
        square = (weighted * rest).sum(axis=0) - np.square(weighted.sum(axis=0)) / self.weight.sum(axis=0)
        found: Floats = square / (len(values) - 2)
        return found


def measure_delays(
    recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection
) -> Delays | None:
    """Measure the three or more receivers that hear a signal. None if they have too few samples in common."""
    rows = [found.reference, *(row for row in np.flatnonzero(found.heard).tolist() if row != found.reference)]
    spectra = _cross_spectra(recordings, span, bands, found, rows)
    if spectra is None:
        return None
    magnitude = np.abs(spectra.coherence)
    direction = spectra.coherence / (magnitude + TINY)
    weight = _weights(magnitude, spectra.values)
    # A group that is far off in phase holds another signal.
    pairs = _LineFit.of(weight * np.maximum(direction.real, 0.03) ** 2, spectra.frequency_hz)
    slope = pairs.slope(direction.imag)
    misfit = _LineFit(weight, pairs.lever, pairs.variance).misfit(direction.imag, slope)
    variance = pairs.variance * np.maximum(misfit - 0.5, 1.0)
    precision = 1 / variance
    np.fill_diagonal(precision, 0.0)
    best = (-precision.sum(axis=0)).argsort(kind="stable")[:3].tolist()
    noise_s2 = _own_variances(variance, best)
    tilt_s, tilt_s2 = _tilts(spectra, magnitude, weight, best)
    echo_s2, echoes_s2 = _echo_variances(tilt_s, _own_variances_from(tilt_s2, noise_s2, best[0]))
    drift_s2 = _drift(spectra, pairs, variance)
    coherent = np.flatnonzero(weight[:, best[0], best[2]] > _COHERENT).tolist() or [0, len(weight) - 1]
    power = np.exp(spectra.log_amplitude - spectra.log_amplitude.max(axis=0))
    cross = (spectra.coherence[:, :, best[0]] * power * power[:, best[0], None]).sum(axis=0)
    norm = np.sqrt(np.square(power).sum(axis=0))
    step_s = _least_squares(-slope, precision)
    return Delays(
        rows=rows,
        lag_s=found.lag_s[rows] + step_s,
        noise_s2=noise_s2 + np.square(_STEP_ERROR * step_s),
        bias_s2=echoes_s2 + drift_s2 + found.ambiguity_s2[rows],
        tilt_s=tilt_s,
        offset_hz=found.offset_hz[rows] + spectra.offset_hz,
        coherence=np.minimum(np.abs(cross) / (norm * norm[best[0]]), 1.0),
        echo_s=math.sqrt(echo_s2),
        second_transmitter=_second_transmitter(spectra, magnitude, (misfit - 3) / weight.mean(axis=0)),
        band=(float(spectra.edges_hz[coherent[0]]), float(spectra.edges_hz[coherent[-1] + 1])),
    )


def _cross_spectra(
    recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection, rows: list[int]
) -> _CrossSpectra | None:
    rate_hz, width_hz = recordings.rate_hz, bands[-1][1] - bands[0][0]
    shift = np.rint(found.lag_s[rows] * rate_hz).astype(np.intp)
    start = max(span[0], -int(shift.min()))
    length = min(span[1], recordings.length - int(shift.max())) - start
    if length * width_hz / rate_hz < _MIN_BINS:
        return None
    blocks = _Blocks.of(length, width_hz / rate_hz, float(found.coherence[rows].min()) ** 2, found.bins)
    step = -found.offset_hz[rows] / rate_hz
    numbers, inside = bins_within(bands, blocks.size, rate_hz, multiple=blocks.groups)
    spectra = take_bins(blocks.transform(recordings, rows, start + shift, step), numbers)

    spacing_hz = rate_hz / blocks.size
    frequency_hz = numbers * spacing_hz
    power, kept = _power_without_lines(spectra, inside, blocks.groups)
    total = power.sum(axis=-1) + np.float32(TINY)
    turn = phasor((found.lag_s[rows] - shift / rate_hz)[:, None] * frequency_hz)
    spectra *= (turn * (kept / np.sqrt(total)[:, :, None]).reshape(turn.shape))[:, None]

    grouped = spectra.reshape(len(rows), blocks.count, blocks.groups, -1)
    by_block = np.vecdot(grouped[0], grouped)
    sums = by_block.sum(axis=-1)
    weight = _block_weights(np.abs(sums), np.vecdot(spectra.view(np.float32), spectra.view(np.float32)))
    rotation = sums.conj() / (np.abs(sums) + np.float32(TINY))
    spectra *= (rotation * np.sqrt(weight))[:, :, None]
    by_group = grouped.transpose(2, 0, 1, 3).reshape(blocks.groups, len(rows), -1)
    covariance = np.vecdot(by_group[:, None], by_group[:, :, None]).astype(np.complex128)
    amplitude = np.sqrt(covariance.diagonal(axis1=1, axis2=2).real + TINY)

    share = power[0] + np.float32(TINY)
    turned = np.vecdot(sums[:, :-1], sums[:, 1:] * (weight[:-1] * weight[1:])) * phasor(step * blocks.hop)
    return _CrossSpectra(
        coherence=covariance / (amplitude[:, :, None] * amplitude[:, None, :]),
        log_amplitude=np.log(amplitude) + 0.5 * np.log(total.T),
        by_block=by_block * (rotation * weight)[:, :, None],
        values=_effective_bins(power, total, kept) * (blocks.independent * float(weight.mean())),
        frequency_hz=np.vecdot(share, frequency_hz.reshape(share.shape)) / share.sum(axis=-1),
        edges_hz=(numbers[0] - 0.5 + np.arange(blocks.groups + 1) * kept.shape[-1]) * spacing_hz,
        offset_hz=np.angle(turned) * (rate_hz / (2 * np.pi * blocks.hop) if blocks.count > 1 else 0.0),
    )


def _power_without_lines(spectra: Samples, inside: Reals, groups: int) -> tuple[Reals, Reals]:
    """Power (H, J, size) of spectra (H, blocks, K) at the bins to keep; and 1 for these bins (J, size), else 0.

    They are `inside` the bands (K,), and not at a line in any of the spectra.
    """
    parts = spectra.view(np.float32)
    squares = np.einsum("rbk,rbk->rk", parts, parts)
    power = (squares[:, ::2] + squares[:, 1::2]).reshape(len(spectra), groups, -1)
    median = np.sort(power, axis=-1)[:, :, power.shape[-1] // 2, None]
    lines = (power > _LINE * median).any(axis=0).ravel()
    near = lines.copy()
    near[1:] |= lines[:-1]
    near[:-1] |= lines[1:]
    kept = (inside * ~near).reshape(groups, -1)
    return power * kept, kept


def _effective_bins(power: Reals, total: Reals, kept: Reals) -> Floats:
    """Number of bins that count in each group (J,): at the edge of a filter, signal and noise are in only a few."""
    share = (power / total[:, :, None]).mean(axis=0, dtype=np.float64)
    found: Floats = np.minimum(kept.sum(axis=-1), _EVEN / (np.vecdot(share, share) + TINY))
    return found


def _block_weights(cross: Reals, power: Reals) -> Reals:
    """Weight of each block: none without the signal, and little if a crash of noise or another signal is in it.

    Args:
        cross: magnitude of the sum with the reference, which is the first (H, blocks).
        power: of each recording (H, blocks).
    """
    explained = np.square(cross[1:]) / (power[0] + np.float32(TINY))
    coherence = (explained / (power[1:] + np.float32(TINY))).sum(axis=0)
    present = coherence >= 0.25 * coherence.max()
    rest = np.maximum((power[1:] - explained).sum(axis=0), np.float32(TINY))
    usual = np.sort(rest[present])[np.count_nonzero(present) // 2]
    weight: Reals = np.minimum(2 * usual / rest, 1) * present
    return weight


def _weights(coherence: Floats, values: Floats) -> Floats:
    """Reciprocal variance of each phase (J, H, H), without the coherence that chance alone gives."""
    square = np.square(coherence)
    ratio = square / np.maximum(1 - square, 1 / _MAX_SNR)
    snr = np.maximum(np.maximum(values - 3, 0)[:, None, None] * ratio - 1, 1e-3)
    found: Floats = 2 * snr * snr / (snr + 2)
    return found


def _least_squares(difference: Floats, precision: Floats) -> Floats:
    """The values (H,), with sum 0, whose differences best fit those measured for all pairs (H, H)."""
    weight = precision / precision.max()
    laplacian = np.diag(weight.sum(axis=-1) + 1e-12) - weight
    return np.asarray(np.linalg.solve(laplacian + 1.0, (weight * difference).sum(axis=-1)), np.float64)


def _own_variances(variance: Floats, best: list[int]) -> Floats:
    """Each receiver's part (H,) of the pairs' variances (H, H), by the three-cornered hat of the best three."""
    a, b, c = best
    trust = min(variance[a, b] / variance[a, c], 1.0) ** 2  # A noisy third receiver cannot tell the others apart.
    share = 0.5 + trust * (variance[a, c] - variance[b, c]) / (2 * variance[a, b])
    hub = min(max(share, 0.1), 0.6) * variance[a, b]
    own: Floats = np.maximum(variance[a] - hub, 0.3 * variance[a])
    own[a] = hub
    return own


def _own_variances_from(relative: Floats, noise_s2: Floats, hub: int) -> Floats:
    """Each receiver's part of variances (H,) relative to the hub."""
    own: Floats = np.maximum(relative - noise_s2[hub], noise_s2)
    own[hub] = noise_s2[hub]
    return own


def _tilts(spectra: _CrossSpectra, magnitude: Floats, weight: Floats, best: list[int]) -> tuple[Floats, Floats]:
    """Slope of each receiver's log amplitude relative to the best one's, and its variance.

    The best receiver's own power would include its noise; its cross-spectra with two others do not, but their
    noise lowers the weights.
    """
    a, b, c = best
    level = np.log(magnitude[:, a] + TINY)
    level[:, a] = level[:, b] + level[:, c] - np.log(magnitude[:, b, c] + TINY)
    level += spectra.log_amplitude
    helper = np.where(np.arange(level.shape[1]) == c, magnitude[:, a, b, None], magnitude[:, b, c, None])
    line = _LineFit.of(weight[:, a] * np.square(helper) + TINY, spectra.frequency_hz)
    return line.slope(level - level[:, a, None]), line.variance


def _echo_variances(tilt_s: Floats, noise_s2: Floats) -> tuple[float, Floats]:
    """Variance of the tilts beyond their noise (DerSimonian and Laird), and what to assume for each lag (H,).

    Few receivers give a poor estimate of a variance. As with Student's t, the lags' variances are widened so that a
    95 % ellipse still holds.
    """
    weight, freedom = 1 / noise_s2, len(tilt_s) - 1
    total = float(weight.sum())
    square = np.square(tilt_s - float(weight @ tilt_s) / total)
    excess = float(weight @ square) - freedom - 2 * math.sqrt(2 * freedom)
    if excess <= 0:
        return 0.0, np.zeros_like(tilt_s)
    shared = excess / max(total - float(weight @ weight) / total, TINY)
    effective = _ECHO_FREEDOM * freedom
    widening = min(effective * (20 ** (2 / effective) - 1) / 6, _MAX_WIDENING)
    return shared, widening * (0.7 * shared + 0.3 * np.maximum(square - 2 * noise_s2, 0.0))


def _drift(spectra: _CrossSpectra, pairs: _LineFit, variance: Floats) -> Floats:
    """Variance of each lag between the quarters of the span, beyond its noise (H,)."""
    count, blocks, _ = spectra.by_block.shape
    if blocks < _QUARTERS:
        return np.zeros(count)
    quarters = np.add.reduceat(spectra.by_block, np.arange(_QUARTERS) * blocks // _QUARTERS, axis=1)
    whole = quarters.sum(axis=1, keepdims=True)
    turned = (quarters * whole.conj()).imag / (np.square(np.abs(whole)) + TINY)
    deviation = turned @ (pairs.weight[:, 0] * pairs.lever[:, 0] * pairs.variance[0]).T[:, :, None]
    scatter = _QUARTERS * np.square(deviation[:, :, 0]).sum(axis=-1)
    found: Floats = np.maximum(scatter - 5 * (_QUARTERS - 1) * variance[0], 0.0)
    found[0] = found[1:].min()  # What all share may be the reference's.
    return found


def _second_transmitter(spectra: _CrossSpectra, magnitude: Floats, ripple_rad2: Floats) -> bool:
    """Whether the coherences of the reference and any two other receivers contradict a single transmitter.

    Real receivers have small closure phases even so. These count only together with a ripple in a pair's phase.
    """
    coherence, values = spectra.coherence, spectra.values[:, None, None]
    triple = coherence[:, 0, 1:, None] * coherence[:, 1:, 1:] * coherence[:, None, 1:, 0]
    square = np.square(magnitude)
    first, second, between = square[:, 0, 1:, None], square[:, None, 0, 1:], square[:, 1:, 1:]
    both = first * second
    determinant = np.maximum(1 - first - second - between + 2 * triple.real, 1 / _MAX_SNR**2)
    chance = determinant * (both + between * (first + second - 2 * both)) / np.maximum(2 * values - 4, 1) + TINY
    closure = np.square(triple.imag)
    groups = len(coherence)
    significant = (closure / chance).sum(axis=0) > 2 * groups + 20
    large = (closure - chance).sum(axis=0) > _MIN_CLOSURE_RAD**2 * (both * between).sum(axis=0)
    large |= np.maximum(ripple_rad2[0, 1:], ripple_rad2[1:, 1:]) > _MIN_RIPPLE_RAD**2
    # Two receivers that each follow another of the reference's two signals have too little in common.
    expected = (values * both).sum(axis=0)
    apart = (expected > 4 * groups + 30) & ((values * between).sum(axis=0) < 0.4 * expected)
    return bool(((significant & large) | apart).any())

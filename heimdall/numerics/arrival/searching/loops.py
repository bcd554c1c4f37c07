"""Measure the times of arrival of a looped signal, whose spectral lines the ordinary search suppresses as tones.

Each line counts as one value, however strong it is and however long the recording. Spurs that the receivers share, but
whose phases are unrelated, therefore score like noise. See "Looped signals" in docs/methods.md.
"""

import math
from typing import Final, NamedTuple

import numpy as np
import scipy.fft

from heimdall.numerics.arrival.bins import TINY, Floats, centred, chi2_about_mean, phasor, spread
from heimdall.numerics.arrival.estimates import ArrivalEstimates
from heimdall.numerics.arrival.recordings import AlignedRecordings, Samples, Span
from heimdall.numerics.arrival.searching.comb import MIN_SAMPLES, Comb, find_comb
from heimdall.numerics.arrival.searching.comparison import MIRROR_GAIN, SearchSpec
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.arrival.searching.measurement.cells import Indices
from heimdall.numerics.arrival.searching.measurement.multipath import echo_variances
from heimdall.numerics.arrival.searching.measurement.pair_fit import PairFit, fit_pairs
from heimdall.numerics.arrival.spec import Band
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS

LOOP_SAMPLES: Final = 1 << 16
"""Most samples that are used. Over more, the receivers' oscillators would smear the lines."""
_KNEE: Final = 4
"""Power, in noise floors, above which a line's weight levels off. A line of noise alone then weighs a fifth."""
_CLEAR_LINE: Final = 16
"""Power of a clear line, in noise floors. Noise reaches it once in 2¹⁶ lines."""
_SMALL_COMB: Final = (6, 24)
"""Fewest and most lines of a comb that is more than a few spurs, but may be too small for the score's threshold."""
_IN_STEP: Final = 0.7
"""Squared coherence of a small comb that two receivers share. Fourteen unrelated lines reach about 0.4 by chance."""
_FEWEST_LINES: Final = 15
"""Fewest lines in a band, and the number over which a receiver's weights are averaged."""
_MOST_SHIFT: Final = 32
"""Largest frequency offset to search for, in line spacings. The search's time grows with it."""
_OVERSAMPLING: Final = 4
"""Lags searched per sample. The best is then close enough for the fit of the phases."""
_RIVAL, _VALLEY = 0.5, 0.25
"""Shares of the highest score: from which another peak may be the true one, and below which the two are separate."""
_UNLIKELY: Final = 30
"""Factor by which a peak's frequency offset must exceed another's, to be dismissed. A chirp has one at each shift."""
_CLICKS: Final = 3.5
"""Kurtosis of one period above which it counts as clicks, as from a power supply. OFDM has 2, and codes less."""
_TONE, _MOST_TONES = 4, 8
"""A line has a carrier or a spur on it if it has four times the power of all but the eight strongest."""
_LINES_PER_GROUP, _GROUPS = 8, (3, 16)
"""Lines that a frequency group needs for its coherence, and the fewest and most groups, as in the ordinary fit."""
_FIT_STEPS: Final = 2
"""Iterations of the fit, which is linear in the phase. The second leaves far less than a sigma."""
_BAND_EDGES: Final = 512
"""Most edges that are tried for the signal's band. All pairs of them are compared."""
_SIMULTANEOUS: Final = 9
"""χ² per receiver below which the lags count as equal: three sigmas."""
_SAME_PEAK: Final = 0.5
"""Largest spread of equal lags, in units of 1/bandwidth. It matters if a second beacon has inflated the sigmas."""
_JUMP_SIGMAS, _LEAST_JUMP = 4.0, 0.5
"""A lag has jumped if it changes by so many sigmas, and by so many samples. A recorder loses whole samples."""


class Loop(NamedTuple):
    """A looped signal that three receivers share. It has no `arrivals` if it is refused, and `faults` say why.

    Attributes:
        is_detected: False if the lines are too few for the search's threshold, so that they may be shared spurs.
    """

    period_s: float
    faults: dict[int, Fault]
    arrivals: ArrivalEstimates | None = None
    band: Band = (0.0, 0.0)
    is_detected: bool = True


class _Match(NamedTuple):
    """The peak of a receiver's cross-ambiguity function with the reference.

    Attributes:
        shift: by how many lines its comb is higher.
        ambiguity_s2: the mean squared distance of the peaks that are nearly as high.
        refusal: why the peak cannot be trusted, if so.
    """

    score: float
    shift: int = 0
    lag_s: float = 0.0
    ambiguity_s2: float = 0.0
    refusal: Fault | None = None


def find_loop(
    recordings: AlignedRecordings, span: Span, spec: SearchSpec, *, seems_mirrored: bool = False
) -> Loop | None:
    """Measure a looped signal in `span`. Return None unless three receivers share one that is not just clicks.

    Args:
        seems_mirrored: whether a receiver seems to have I and Q swapped. Only a loop that explains that is measured.
    """
    comb = find_comb(recordings.cut(*span), recordings.rate_hz, spec.bands)
    limited, period_s = _limited(comb), comb.period_s
    reference = _reference(limited)
    if seems_mirrored and not _is_own_mirror_image(limited, reference, period_s, spec):
        return None
    offset_hz = comb.frequency_hz[:, 0] - comb.frequency_hz[reference, 0]
    found = (_match(one, limited[reference], hz, period_s, spec) for one, hz in zip(limited, offset_hz, strict=True))
    matches = {row: match for row, match in enumerate(found) if match}
    if len(matches) < FEWEST_RECEIVERS or reference not in matches:
        # A short loop may have too few lines to be detected, however strong they are.
        is_short = period_s <= spec.likely_lag_s and len(few := _with_few_lines(comb)) >= FEWEST_RECEIVERS
        is_short = is_short and _are_in_step(comb, few)
        return Loop(period_s, dict.fromkeys(few, Fault.LOOP_TOO_SHORT), is_detected=False) if is_short else None
    # Limiting flattens the lines of a strong signal, which by itself can turn its waveform into pulses.
    if _has_clicks(limited[list(matches)]) and _has_clicks(comb.lines[list(matches)]):
        return None
    if refusals := {row: match.refusal for row, match in matches.items() if match.refusal}:
        cause = min(refusals.values())
        return Loop(period_s, {row: cause for row in matches if row == reference or refusals.get(row) == cause})
    return _measured(recordings, span, spec, comb, {reference: matches[reference]} | matches)


def sigmas_covering_jumps(
    loop: ArrivalEstimates, recordings: AlignedRecordings, span: Span, spec: SearchSpec
) -> Floats:
    """Return the sigmas of a loop's arrivals, widened by any jump between the span's halves, as from lost samples."""
    middle = sum(span) // 2
    if middle - span[0] < MIN_SAMPLES:
        return loop.sigma_s
    first, second = (find_loop(recordings, half, spec) for half in ((span[0], middle), (middle, span[1])))
    if not (first and first.arrivals and second and second.arrivals):
        return loop.sigma_s
    both = (first.arrivals.heard * second.arrivals.heard * loop.heard) > 0
    if not both.any():
        return loop.sigma_s
    jump_s = second.arrivals.lag_s - first.arrivals.lag_s
    jump_s = np.abs(jump_s - np.median(jump_s[both]))
    least_s = np.maximum(
        _JUMP_SIGMAS * np.hypot(first.arrivals.sigma_s, second.arrivals.sigma_s), _LEAST_JUMP / recordings.rate_hz
    )
    return np.hypot(loop.sigma_s, jump_s * (both & (jump_s > least_s)))


def _is_own_mirror_image(limited: Samples, reference: int, period_s: float, spec: SearchSpec) -> bool:
    """Return whether the receivers' lines match about as well with I and Q swapped, as those of a real code do."""

    def score(lines: Samples) -> float:
        match = _match(lines, limited[reference], 0.0, period_s, spec)
        return match.score if match else 0.0

    scores = [(score(lines), score(lines[::-1].conj())) for lines in np.delete(limited, reference, axis=0)]
    return all(max(both) <= MIRROR_GAIN * min(both) for both in scores)


def are_simultaneous(stored_s: Floats, variance_s2: Floats, band: Band) -> bool:
    """Return whether a signal has the same place in all files, as a pattern from the receivers' own logic has."""
    is_one_peak = spread(stored_s) * (band[1] - band[0]) < _SAME_PEAK
    return bool(is_one_peak and chi2_about_mean(stored_s, 1 / variance_s2) < _SIMULTANEOUS * len(stored_s))


def has_clear_lines(comb: Comb) -> bool:
    """Return whether three receivers each have more lines above their noise than a few spurs would give."""
    counts = (np.square(np.abs(comb.lines)) > _CLEAR_LINE * comb.floor).sum(axis=1)
    return bool((counts >= _SMALL_COMB[0]).sum() >= FEWEST_RECEIVERS)


def _with_few_lines(comb: Comb) -> list[int]:
    """Return the receivers that clearly have a comb, but a small one."""
    level = np.square(np.abs(comb.lines)) / comb.floor
    is_small = ((level > _CLEAR_LINE).sum(axis=1) >= _SMALL_COMB[0]) & ((level > _KNEE).sum(axis=1) <= _SMALL_COMB[1])
    return np.flatnonzero(is_small).tolist()


def _are_in_step(comb: Comb, rows: list[int]) -> bool:
    """Return whether a delay and a shift bring these receivers' clear lines into phase. Spurs have unrelated phases."""
    first, *others = (comb.lines * (np.square(np.abs(comb.lines)) > _CLEAR_LINE * comb.floor))[rows]
    in_step = 0
    for lines in others:
        sums = scipy.fft.ifft(_shifted(lines, _MOST_SHIFT) * first.conj(), _OVERSAMPLING * len(lines), norm="forward")
        in_step += np.abs(sums).max() ** 2 > _IN_STEP * np.vdot(lines, lines).real * np.vdot(first, first).real
    return in_step >= FEWEST_RECEIVERS - 1


def _reference(limited: Samples) -> int:
    """Return the second strongest receiver. The strongest may owe its lines to its own spurs."""
    return int(np.vecdot(limited, limited).real.argsort()[-2])


def _limited(comb: Comb) -> Samples:
    """Limit the lines' amplitudes to 1. Weighting by their neighbours' RMS mutes the noise beside a narrow signal."""
    lines = comb.lines / np.sqrt(np.square(np.abs(comb.lines)) + _KNEE * comb.floor)
    mean = np.full(min(_FEWEST_LINES, lines.shape[1]), 1 / _FEWEST_LINES, np.float32)
    return np.array([row * np.sqrt(np.convolve(np.square(np.abs(row)), mean, "same")) for row in lines])


def _shifted(lines: Samples, most: int) -> Samples:
    """Return a view whose row `most + m` holds the lines shifted down by m."""
    return np.lib.stride_tricks.sliding_window_view(np.pad(lines, most), len(lines))


def _match(lines: Samples, reference: Samples, offset_hz: float, period_s: float, spec: SearchSpec) -> _Match | None:
    """Search all lags of a period, and the shifts by whole lines. Return None if nothing is detected.

    `offset_hz` is the frequency offset between the combs without a shift.
    """
    most = _MOST_SHIFT if spec.may_retune else min(_MOST_SHIFT, math.ceil(spec.max_offset_hz * period_s))
    products, size = _shifted(lines, most) * reference.conj(), scipy.fft.next_fast_len(_OVERSAMPLING * len(lines))
    scores = np.square(np.abs(scipy.fft.ifft(products, size, norm="forward")))
    scores /= np.vecdot(products, products).real[:, None] + TINY
    # With unrelated phases, a score exceeds x with a probability of at most exp(-x).
    if (best := float(scores.max())) < math.log(scores.size / spec.false_alarm):
        return None
    scores, lag_s = scipy.fft.fftshift(scores, axes=-1), (np.arange(size) - size // 2) * (period_s / size)
    is_low = scores < _VALLEY * best
    # Clocks are aligned only to the nearest sample.
    scores *= (scores > _RIVAL * best) & (np.abs(lag_s) <= spec.max_lag_s + period_s / len(lines))
    if not scores.any():
        return _Match(best, refusal=Fault.LOOP_IMPOSSIBLE)
    away_hz = np.abs(offset_hz + np.arange(-most, most + 1) / period_s)
    scores[away_hz > max(_UNLIKELY * away_hz[scores.any(axis=1)].min(), spec.max_offset_hz)] = 0
    row, top = divmod(int(scores.argmax()), size)
    if period_s - abs(lag_s[top]) <= spec.likely_lag_s:
        return _Match(best, refusal=Fault.LOOP_TOO_SHORT)
    # The lags of the peak's own lobe are no rivals at any shift. A loop with pauses has that peak at several.
    lobe = np.cumsum(is_low[row])
    is_rival = lobe != lobe[top]
    if np.delete(scores, row, axis=0)[:, is_rival].any():
        return _Match(best, refusal=Fault.LOOP_SWEEPS)
    ambiguity_s2 = float(np.average(np.square(lag_s - lag_s[top]) * is_rival, weights=scores[row]))
    return _Match(best, row - most, float(lag_s[top]), ambiguity_s2)


def _has_clicks(lines: Samples) -> bool:
    """Return whether one period of any receiver's waveform has its power in a few short pulses."""
    power = np.square(np.abs(scipy.fft.ifft(lines, 2 * lines.shape[1])), dtype=np.float64)
    return bool((np.square(power).mean(axis=1) > _CLICKS * np.square(power.mean(axis=1))).any())


def _measured(
    recordings: AlignedRecordings, span: Span, spec: SearchSpec, comb: Comb, matches: dict[int, _Match]
) -> Loop | None:
    """Measure the receivers that match, of which the reference is the first. Return None if tones cover the lines."""
    rows, period_s = list(matches), comb.period_s
    score, shift, lag_s, ambiguity_s2 = np.array([match[:4] for match in matches.values()]).T
    lines, limited = (
        np.array([_shifted(each[row], _MOST_SHIFT)[_MOST_SHIFT + match.shift] for row, match in matches.items()])
        for each in (comb.lines, _limited(comb))
    )
    power = np.square(np.abs(lines))
    is_plain = ((power > 0) & (power <= _TONE * np.sort(power)[:, -1 - _MOST_TONES :][:, :1])).all(axis=0)
    if is_plain.sum() < _FEWEST_LINES:
        return None
    line_hz = comb.frequency_hz[rows[0], is_plain]
    lag_s, fit, band = _fitted(lines[:, is_plain], limited[:, is_plain], line_hz, lag_s, float(score.min()))
    stored_s = lag_s + np.take(recordings.skipped, rows) / recordings.rate_hz
    if are_simultaneous((stored_s - stored_s[0] + period_s / 2) % period_s, fit.noise_s2, band):
        return Loop(period_s, dict.fromkeys(rows, Fault.LOOP_WITHOUT_DELAY))
    offset_hz = centred(comb.frequency_hz[rows, 0] + shift / period_s)
    # If one crystal drives both tuner and sampling, the lags have drifted this far since the first sample.
    drift_s = offset_hz / (spec.centre_hz or math.inf) * sum(span) / 2 / recordings.rate_hz
    variance_s2 = fit.noise_s2 + echo_variances(fit.tilt_s, fit.tilt_s2)[1] + ambiguity_s2 + np.square(drift_s)
    arrivals = ArrivalEstimates.of_nobody(len(recordings), spec.max_lag_s)
    arrivals.lag_s[rows], arrivals.offset_hz[rows] = lag_s - recordings.time_error_s[rows], offset_hz
    arrivals.sigma_s[rows] = np.minimum(np.sqrt(variance_s2), spec.max_lag_s)
    arrivals.tilt_s[rows] = fit.tilt_s.clip(-spec.max_lag_s, spec.max_lag_s)
    arrivals.coherence[rows], arrivals.heard[rows] = fit.coherence, 1.0
    faults = {row: Fault.LOOPED | (Fault.AMBIGUOUS if match.ambiguity_s2 else 0) for row, match in matches.items()}
    return Loop(period_s, faults, arrivals.from_mean(spec.max_lag_s), band)


def _fitted(
    lines: Samples, limited: Samples, line_hz: Floats, lag_s: Floats, score: float
) -> tuple[Floats, PairFit, Band]:
    """Refine the lags by the ordinary fit, on groups of lines. Return them, the last fit, and the band that it used.

    `score` is that of the weakest receiver, and tells how many lines carry its signal in effect.
    """
    power = np.square(np.abs(lines), dtype=np.float64)
    used = _coherent_band(limited * _alignment(limited, line_hz, lag_s))
    groups = np.array_split(used, int(np.clip(min(len(used), score) / _LINES_PER_GROUP, *_GROUPS)))
    amplitude = np.sqrt([power[:, group].sum(axis=1) for group in groups])
    centre_hz = np.array([np.average(line_hz[group], weights=power[:, group].sum(axis=0)) for group in groups])
    values, count = np.array([float(len(group)) for group in groups]), len(lines)
    for _ in range(_FIT_STEPS):
        aligned = lines * _alignment(limited, line_hz, lag_s)
        parts = [aligned[:, group] / norm[:, None] for group, norm in zip(groups, amplitude, strict=True)]
        coherence = np.array([part @ part.conj().T for part in parts])
        (fit,) = fit_pairs(
            coherence[:, None],
            np.log(amplitude)[:, None],
            values[:, None],
            centre_hz[:, None],
            coupling=np.ones((1, count)),
            scatter_s2=np.zeros((1, count)),
        )
        lag_s = lag_s + fit.step_s
    return lag_s, fit, (float(line_hz[used[0]]), float(line_hz[used[-1]]))


def _alignment(limited: Samples, line_hz: Floats, lag_s: Floats) -> Samples:
    """Return the phasors that remove each receiver's lag, and its phase against the first."""
    delay = phasor(lag_s[:, None] * line_hz)
    turns = np.angle(np.vecdot(limited[0] * delay[0], limited * delay)).astype(np.float64) / (2 * np.pi)
    return delay * phasor(-turns)[:, None]


def _coherent_band(aligned: Samples) -> Indices:
    """Return the run of lines in which the cross-spectrum with the first receiver stands highest above its noise."""
    cross = (aligned[1:].sum(axis=0) * aligned[0].conj()).real
    edges = np.unique(np.linspace(0, len(cross), _BAND_EDGES).astype(np.intp))
    total, width = np.concatenate(([0], cross.cumsum()), dtype=np.float64)[edges], edges - edges[:, None]
    gain = np.where(width >= _FEWEST_LINES, total - total[:, None], -np.inf) / np.sqrt(width.clip(1))
    start, stop = np.unravel_index(gain.argmax(), gain.shape)
    return np.arange(int(edges[start]), int(edges[stop]))

"""Fit an offset and a drift to each receiver's clock, and identify the clocks that appear GNSS-disciplined.

Only differences between clocks are observable. A GNSS-disciplined clock is modelled without drift and with a prior that
keeps its offset small, which anchors the solution to true time. See docs/methods.md, "Clocks".
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
from scipy import sparse

from heimdall.inputs.calibration.observations import Mask, Observations, Scatter
from heimdall.inputs.calibration.variances import Floats, own_variances
from heimdall.wire.time import NANOSECONDS

_GNSS_WITHIN_NS: Final = 5000.0
"""Largest offset from the median clock at which a clock can count as GNSS-disciplined.

The value is above the delays of cables and wide filters, and far below the error of a clock set over a network.
"""
_FILTER_DELAY_NS: Final = 1e6
"""Largest offset allowed for a clock that the user has declared to be GNSS-disciplined.

Such an offset can come from the receiver's filter: one with 100 taps at 48 kS/s delays the signal by about 1 ms.
"""
_SHOWN_DRIFT: Final = 1e-7
"""Clock drift that a calibration must be able to detect before it treats a large offset as a constant delay.

A large offset may come from a GNSS-disciplined receiver with a long signal delay, or from a free-running clock. Only
the drift tells them apart. The value is 0.1 ppm, a tenth of a TCXO's tolerance.
"""
_GNSS_PRIOR_NS: Final = 300.0
"""Prior standard deviation of a GNSS-disciplined clock's offset, equal to the delay of 60 m of cable.

The prior is widened for a clock whose measured offset is larger.
"""
_DRIFT_SIGMAS: Final = 3.5
"""Significance threshold for a drift, in standard deviations. Noise exceeds it for one receiver in 2,000."""
_GNSS_DRIFT: Final = 1e-8
_GNSS_MOVE_SIGMAS: Final = 50.0
"""Largest change in a clock's offset during calibration for the clock to count as GNSS-disciplined.

The unit is the expected standard deviation of a time of arrival. The limit is generous because correlated measurement
errors can look like drift. In `python -m bench.accuracy.aircraft`, GNSS clocks appear to change by up to 20 standard
deviations.
"""
_MOST_UNSTEADY: Final = 3.5
"""Cap on a GNSS clock's drift uncertainty, as a multiple of the smallest one among all GNSS clocks.

A receiver that detected few reference transmissions has a very uncertain drift. If its clock agrees with clocks that
are known to be steady, it is assumed to be steady too, and its uncertainty is capped. The cap is high enough to affect
only such poorly measured clocks.
"""
_UNSEEN_DRIFT: Final = 1e-6
"""Clock drift assumed if the reference transmissions are too close together in time to measure one.

The value is 1 ppm, the tolerance of a TCXO.
"""
_FITTING_ROUNDS: Final = 12
"""Number of reweighting iterations in the robust least-squares fit of clock offsets and drifts.

Each iteration lowers the weights of outliers, which are judged by one standard deviation common to all receivers. The
number is generous, since iterations are cheap.
"""
_SETTLING_ROUNDS: Final = 6
"""Number of final iterations, which estimate each receiver's own timing scatter and the covariance.

The offsets and drifts stay fixed in these iterations. Refitting them with a weight per receiver lowers the accuracy in
`bench.accuracy.aircraft`, because much of the scatter comes from the reference transmitters' position errors.
"""
_DEGREES: Final = 4
"""Degrees of freedom of the Student's t weights. Four is a common choice for robust fits."""
_SIGMA_PER_MEDIAN: Final = 1.4826
"""The ratio of a normal distribution's standard deviation to its median absolute deviation."""
_UNDETERMINED: Final = 1e-10
"""Relative eigenvalue cut-off for the pseudo-inverse. It removes unobservable modes, such as a common offset."""


@dataclass(frozen=True, slots=True)
class Lines:
    """Linear models of R receiver clocks: timestamp = t + offset + drift·(t - epoch).

    Attributes:
        covariance: covariance of the offsets followed by the drifts, shape (2R, 2R).
        spans_ns: time from each receiver's first reference to its last.
        times_ns: the true time of arrival of each observation.
        errors_ns: the fitted clock error at each observation.
    """

    epoch_ns: float
    offsets_ns: Floats
    drifts: Floats
    covariance: Floats
    spans_ns: Floats
    times_ns: Floats
    errors_ns: Floats
    residuals_ns: Floats
    scatter: Scatter


def fit_lines(seen: Observations, free: Mask, apart_ns: Floats | float = 0.0) -> Lines:
    """Fit the clock offsets, and the drifts of free-running clocks, by iteratively reweighted least squares.

    `apart_ns` widens the prior on each offset. Pass the result of `from_middle_ns` for an earlier fit. Without it, a
    receiver with a long cable and few measurements would have all its measurements treated as outliers.
    """
    count, rows = seen.receivers, np.arange(len(seen.receiver))
    prior = np.concatenate([~free / np.maximum(_GNSS_PRIOR_NS, apart_ns) ** 2, np.zeros(count)])
    places = np.tile(rows, 2), np.concatenate([seen.receiver, count + seen.receiver])
    unknowns, errors_ns = np.zeros(2 * count), np.zeros(len(rows))
    scatter = seen.weighted(errors_ns, np.full(count, seen.expected_ns**2))
    for done in range(_FITTING_ROUNDS + _SETTLING_ROUNDS):
        corrected_ns = seen.sent_ns - errors_ns
        times_ns = seen.time_ns + corrected_ns - seen.centred(corrected_ns, scatter.weights)
        epoch_ns, span_ns = float(times_ns.mean()), float(np.ptp(times_ns))
        # The unknown of a drift is what it adds over the span, so that all unknowns have one scale.
        per_span = 1 / span_ns if span_ns >= 1 else 0.0
        times_ns += seen.flight_ns
        slopes = free[seen.receiver] * (times_ns - epoch_ns) * per_span
        design = sparse.csr_array((np.concatenate([np.ones(len(rows)), slopes]), places), (len(rows), 2 * count))
        normal = seen.normal_matrix(design, scatter.weights).toarray()
        covariance = np.linalg.pinv(normal + np.diag(prior), _UNDETERMINED, hermitian=True)
        if done < _FITTING_ROUNDS:
            left_ns = seen.centred(seen.sent_ns - design @ unknowns, scatter.weights)
            unknowns += covariance @ (design.T @ (scatter.weights * left_ns) - prior * unknowns)
        errors_ns = design @ unknowns
        residuals_ns = seen.centred(seen.sent_ns - errors_ns, scatter.weights)
        if done < _FITTING_ROUNDS:
            typical_ns = max(seen.expected_ns, _SIGMA_PER_MEDIAN * float(np.median(np.abs(residuals_ns))))
            variances_ns2 = typical_ns**2 + seen.sigma_ns**2
            weights = (_DEGREES + 1) / (_DEGREES * variances_ns2 + residuals_ns**2)
            scatter = Scatter(np.full(count, typical_ns**2), weights)
        else:
            spent = np.diagonal(covariance @ normal).reshape(2, count).sum(axis=0)
            scatter = seen.rescattered(scatter, residuals_ns, spent)
    units = np.repeat([1.0, per_span], count)
    offsets_ns, drifts = np.split(unknowns * units, 2)
    covariance *= np.outer(units, units)
    spans_ns = np.array([np.ptp((times_ns - seen.flight_ns)[seen.receiver == index]) for index in range(count)])
    return Lines(epoch_ns, offsets_ns, drifts, covariance, spans_ns, times_ns, errors_ns, residuals_ns, scatter)


def from_middle_ns(seen: Observations, lines: Lines) -> Floats:
    """Return each clock's mean absolute offset from the median of all clocks.

    A clock is evaluated only at the times when its receiver detected a reference transmission. At other times, its
    linear fit would be extrapolated and could be far off.
    """
    middle_ns = np.median(lines.offsets_ns) + np.median(lines.drifts) * (lines.times_ns - lines.epoch_ns)
    return seen.totals(np.abs(lines.errors_ns - middle_ns)) / np.bincount(seen.receiver)


def like_gnss(seen: Observations, lines: Lines, *, long_delays: bool = False) -> tuple[Mask, Floats]:
    """Identify the clocks that appear GNSS-disciplined because they stay close to the median clock.

    Args:
        lines: a fit in which all clocks were treated as free-running.
        long_delays: whether to allow large offsets, provided that they are constant.

    Returns:
        A mask of those clocks, which is all False unless they are a majority, and the RMS drift that each clock could
            still have.
    """
    count, middle_drift = seen.receivers, np.median(lines.drifts)
    near = from_middle_ns(seen, lines) <= (_FILTER_DELAY_NS if long_delays else _GNSS_WITHIN_NS)
    drifts = np.abs(lines.drifts - middle_drift)
    # In ns/s, since `own_variances` treats values below 1e-12 as zero.
    sigmas = np.sqrt(own_variances(lines.covariance[count:, count:] * NANOSECONDS**2)) / NANOSECONDS
    if long_delays:
        near |= (_DRIFT_SIGMAS * sigmas < _SHOWN_DRIFT) & (lines.spans_ns >= 1)
    significant = (drifts > _DRIFT_SIGMAS * sigmas) & (lines.spans_ns >= 1)
    large = (drifts > _GNSS_DRIFT) | (drifts * lines.spans_ns > _GNSS_MOVE_SIGMAS * seen.expected_ns)
    steady = near & ~(significant & large)
    if 2 * steady.sum() <= count:
        return np.zeros(count, bool), np.zeros(count)
    possible = np.where(lines.spans_ns >= 1, np.minimum(np.hypot(drifts, sigmas), _UNSEEN_DRIFT), _UNSEEN_DRIFT)
    # A clock with few references is assumed to be steady if it agrees with clocks that are known to be.
    return steady, np.where(significant, possible, np.minimum(possible, _MOST_UNSTEADY * possible[steady].min()))

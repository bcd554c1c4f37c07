"""Fit a straight line to each receiver's clock, and tell which clocks seem to follow GNSS. Pure.

Only differences of clocks can be seen. A clock on GNSS has no drift, and a prior keeps its offset small, which ties
everything to true time. See docs/methods.md, "Clocks".
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
from scipy import sparse

from heimdall.calibration.observations import Mask, Observations, Scatter
from heimdall.calibration.variances import Floats, own_variances
from heimdall.wire.time import NANOSECONDS

_GNSS_WITHIN_NS: Final = 5000.0
"""Chosen above the delays of cables and wide filters, and far below the error of a clock set over a network."""
_FILTER_DELAY_NS: Final = 1e6
"""The same if the user vouches for GNSS: a filter of 100 taps at 48 kS/s delays by this much."""
_SHOWN_DRIFT: Final = 1e-7
"""Any delay may be constant once the references would show this drift, a tenth of a TCXO's tolerance."""
_GNSS_PRIOR_NS: Final = 300.0
"""Chosen as the delay of 60 m of cable. It is widened for a clock that the references show to be farther off."""
_DRIFT_SIGMAS: Final = 3.5
"""A drift beyond this is significant: noise reaches it in one receiver of 2,000."""
_GNSS_DRIFT: Final = 1e-8
_GNSS_MOVE_SIGMAS: Final = 50.0
"""A clock may follow GNSS up to this drift, if that moves it by no more expected sigmas. The errors of references are
not independent: in `python -m bench.accuracy.aircraft`, clocks on GNSS seem to move by up to 20 sigmas."""
_MOST_UNSTEADY: Final = 3.5
"""Times the possible drift of the steadiest clock. Chosen so that it never limits a clock that was heard as well."""
_UNSEEN_DRIFT: Final = 1e-6
"""Assumed where the references are too close in time to show one: the tolerance of a TCXO."""
_FITTING_ROUNDS: Final = 12
"""With one robust scatter for all, until outliers have lost their weight; chosen generously, since rounds are cheap."""
_SETTLING_ROUNDS: Final = 6
"""Then each receiver's own scatter, and the covariance, are found. The lines stay: weighting them by that scatter makes
`python -m bench.accuracy.aircraft` worse, because much of it is the error of the references' places."""
_DEGREES: Final = 4
"""Of Student's t, by which the lines are weighted: a usual choice for robust fits."""
_SIGMA_PER_MEDIAN: Final = 1.4826
"""A normal distribution's sigma over its median absolute value."""
_UNDETERMINED: Final = 1e-10
"""Share of the normal matrix's greatest eigenvalue below which one is rounding, as that of a common offset is."""


@dataclass(frozen=True, slots=True)
class Lines:
    """Straight clocks: stamp = t + offset + drift·(t - epoch).

    Attributes:
        covariance: (2R, 2R), of the offsets and then the drifts.
        spans_ns: of each receiver: from its first reference to its last.
        times_ns: of each row: the true time of its arrival.
        errors_ns: of each row: its line at that time.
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
    """Fit offsets, and the drifts of the free clocks, by least squares that are reweighted against outliers.

    `apart_ns` is `from_middle_ns` of an earlier fit. Without it, the few references of a long cable would pass for
    outliers.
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
    """How far each clock is from the middle one while it heard references; its line may be far off at other times."""
    middle_ns = np.median(lines.offsets_ns) + np.median(lines.drifts) * (lines.times_ns - lines.epoch_ns)
    return seen.totals(np.abs(lines.errors_ns - middle_ns)) / np.bincount(seen.receiver)


def like_gnss(seen: Observations, lines: Lines, *, long_delays: bool = False) -> tuple[Mask, Floats]:
    """Which clocks stay with the middle one, if most do; and the drift (rms) that each may have nevertheless.

    Args:
        lines: fitted to them with all clocks free.
        long_delays: whether a clock may stay at a long but constant distance.
    """
    count, middle_drift = seen.receivers, np.median(lines.drifts)
    near = from_middle_ns(seen, lines) <= (_FILTER_DELAY_NS if long_delays else _GNSS_WITHIN_NS)
    drifts = np.abs(lines.drifts - middle_drift)
    # In ns/s, since `own_variances` takes less than 1e-12 for nothing.
    sigmas = np.sqrt(own_variances(lines.covariance[count:, count:] * NANOSECONDS**2)) / NANOSECONDS
    if long_delays:
        near |= (_DRIFT_SIGMAS * sigmas < _SHOWN_DRIFT) & (lines.spans_ns >= 1)
    significant = (drifts > _DRIFT_SIGMAS * sigmas) & (lines.spans_ns >= 1)
    large = (drifts > _GNSS_DRIFT) | (drifts * lines.spans_ns > _GNSS_MOVE_SIGMAS * seen.expected_ns)
    steady = near & ~(significant & large)
    if 2 * steady.sum() <= count:
        return np.zeros(count, bool), np.zeros(count)
    possible = np.where(lines.spans_ns >= 1, np.minimum(np.hypot(drifts, sigmas), _UNSEEN_DRIFT), _UNSEEN_DRIFT)
    # A clock that was hardly heard, but agrees with clocks that have been shown to be steady, is one of them.
    return steady, np.where(significant, possible, np.minimum(possible, _MOST_UNSTEADY * possible[steady].min()))

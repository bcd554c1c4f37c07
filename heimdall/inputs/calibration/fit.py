"""Estimate each receiver clock's offset, drift, wander and uncertainty from reference transmissions.

Reference transmission k is sent at an unknown time t_k. According to the clock of receiver r, it was sent at t_k +
error_r(t_k). See docs/methods.md, "Clocks".
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np
from scipy import ndimage, sparse
from scipy.sparse.csgraph import connected_components

from heimdall.errors import CaptureError
from heimdall.inputs.calibration.lines import Lines, fit_lines, from_middle_ns, like_gnss
from heimdall.inputs.calibration.misfit import FittedClock, refuse_misfit
from heimdall.inputs.calibration.multipath import lasting_variances_ns2
from heimdall.inputs.calibration.observations import OUTLIER_SIGMAS, Indices, Mask, Observations
from heimdall.inputs.calibration.references import Reference
from heimdall.inputs.calibration.variances import Floats, own_variances
from heimdall.inputs.calibration.wander import fit_wander
from heimdall.inputs.receivers.clock import Clock
from heimdall.inputs.receivers.curves import Curve, sample_times
from heimdall.numerics.geo.sites import longest_baseline_ns
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

GNSS_AGE_S: Final = 3600.0
"""Default validity of a GNSS-disciplined clock's calibration, in seconds.

The calibration applies for this long before and after the reference transmissions from which it was measured.
"""
FREE_AGE_S: Final = 30.0
"""Default validity of a free-running clock's calibration, in seconds.

The calibration applies for this long before and after the reference transmissions from which it was measured.

A clock whose frequency wanders by `WANDER_PPB` accumulates an error of about a microsecond in this time.
"""
MAX_DRIFT_PPM: Final = 100.0
"""The largest plausible clock drift, which is the tolerance of the cheapest crystals."""
SIGMA_NS: Final = 100.0
"""Default standard deviation of a time of arrival. It equals the delay of a reflected path that is 30 m longer."""
_SIGMA_SHARE: Final = 0.02
"""Default timing sigma in a small network, as a fraction of the signal's travel time across the network.

It applies to networks of less than 1.5 km, where it gives less than `SIGMA_NS`. In a room of 4 m, it corresponds to a
range error of 8 cm.
"""
WANDER_PPB: Final = 10.0
"""Assumed change in a clock's frequency over one second, used if the calibration data cannot determine it.

The value corresponds to a crystal with a temperature coefficient of 1 ppm/K whose temperature changes by 0.01 K.
"""
_RUN: Final = 5
"""Length of the median filter that distinguishes a clock jump from isolated outliers.

If at least three of five consecutive reference transmissions disagree with the fit, the clock is at fault.
"""
_NEAREST_S: Final = 0.01
"""Finest time step, in seconds, with which the uncertainty of a GNSS-disciplined clock is tabulated.

Within this step, a drift of 1 ppm adds an error of only 10 ns.
"""
_SAMPLED_REFERENCES: Final = 200
"""Maximum number of reference transmissions used to choose the time points of a clock's calibration curve.

A clock's uncertainty dips at each reference transmission, so the curve has points around each one. With this many
transmissions, the uncertainty hardly rises between them, and more points would only add run time.
"""
_TIME_DECIMALS: Final = 6
"""Decimal places kept in a clock curve's times, in seconds. Over 1 µs, a 1 ppm error adds only 1 ps."""


class _Sampled(NamedTuple):
    """A table of one clock's deviation from its linear fit, and of its error variance, over time.

    `times_s` holds the times, in seconds after the fit's epoch.
    """

    times_s: Floats
    wander_ns: Floats
    variance_ns2: Floats


def usual_sigma_ns(receivers: Sequence[Receiver]) -> float:
    """Return the default standard deviation of a time of arrival, which is smaller for small networks."""
    crossing_ns = longest_baseline_ns(receivers)
    return min(SIGMA_NS, float(f"{_SIGMA_SHARE * crossing_ns:.2g}")) or SIGMA_NS


def fit_clocks(  # noqa: PLR0913 - independent options
    references: Sequence[Reference],
    *,
    sigma_ns: float = SIGMA_NS,
    usual_ns: float = SIGMA_NS,
    max_age_s: float | None = None,
    max_drift_ppm: float = MAX_DRIFT_PPM,
    wander_ppb: float = WANDER_PPB,
    gnss: Collection[str] = (),
    long_delays: bool = False,
    bias_ns: float = 0.0,
) -> dict[str, FittedClock]:
    """Fit the clock of every receiver that shares a reference transmission with another receiver.

    Args:
        references: the reference transmissions, from any transmitters and at any times.
        sigma_ns: standard deviation of a time of arrival in addition to its noise, mostly due to multipath. It is a
            lower bound on each clock's reported scatter. Pass 0 to report the measured scatter.
        usual_ns: the scatter to expect if `sigma_ns` is 0.
        max_age_s: how long the calibration is valid before and after the references. The default is `GNSS_AGE_S` or
            `FREE_AGE_S`.
        wander_ppb: assumed frequency change of a free-running clock in one second, where it cannot be measured.
        gnss: ids of receivers declared as GNSS-disciplined. If the data agree, their uncertainty does not grow with
            time.
        long_delays: whether GNSS-disciplined clocks may have large constant offsets, as unequal filters cause.
        bias_ns: standard deviation of an error that no residual shows, such as that of the reference's position.

    Raises:
        CaptureError: no reference was detected by two receivers, or no plausible clocks explain the references.
    """
    references = [reference for reference in references if len(reference.sent_ns) > 1]
    if not references:
        raise CaptureError("no reference was detected by two or more receivers: check its frequency and time range")
    ids = list(dict.fromkeys(name for reference in references for name in reference.sent_ns))
    origin_ns = sorted(reference.time_ns for reference in references)[len(references) // 2]
    expected_ns = sigma_ns or usual_ns
    observations = Observations.of(references, ids, origin_ns, expected_ns)
    lines = fit_lines(observations, np.ones(len(ids), bool))
    steady, hidden_drifts = like_gnss(observations, lines, long_delays=long_delays)
    fitted = {
        name: FittedClock(None, not steady[index], int(np.sum(observations.receiver == index)), note=note)
        for index, (name, note) in enumerate(zip(ids, _obstacles(observations, lines, ~steady), strict=True))
    }
    usable = np.array([not estimate.note for estimate in fitted.values()])
    ids = [name for name, estimate in fitted.items() if not estimate.note]
    if not any(len(reference.sent_ns.keys() & ids) > 1 for reference in references):
        raise CaptureError("no clock can be estimated: measuring drift needs references at two or more different times")
    if steady.any() or not usable.all():
        apart_ns = from_middle_ns(observations, lines)[usable]
        observations = Observations.of(references, ids, origin_ns, expected_ns)
        lines = fit_lines(observations, ~steady[usable], apart_ns)
    hidden_drifts = np.where([name in gnss for name in ids], 0.0, hidden_drifts[usable])
    fit = _Fit(observations, lines, ~steady[usable], wander_ppb, max_age_s)
    lasting_ns2 = lasting_variances_ns2(references, ids, fit.unseen_ns2(sigma_ns), expected_ns) + bias_ns**2
    for index, (name, frequency_ppm) in enumerate(zip(ids, _frequencies_ppm(references, ids), strict=True)):
        clock = fit.clock(index, origin_ns, hidden_drifts[index], sigma_ns, lasting_ns2[index])
        fitted[name] = fit.judged(index, replace(clock, frequency_ppm=frequency_ppm))
    refuse_misfit(fitted, references, expected_ns, max_drift_ppm)
    return fitted


class _Fit:
    """The fitted offset, drift and wander of all receiver clocks, from which their `Clock` objects are built."""

    def __init__(
        self, seen: Observations, lines: Lines, free: Mask, wander_ppb: float, max_age_s: float | None
    ) -> None:
        self._seen, self._lines, self._free, self._wander_ppb = seen, lines, free, wander_ppb
        self._ages_s = np.where(free, FREE_AGE_S, GNSS_AGE_S) if max_age_s is None else np.full(len(free), max_age_s)
        self._times_s = (lines.times_ns - round(lines.epoch_ns)) / NANOSECONDS
        self._variance_ns2, self._residuals_ns = lines.scatter.variance_ns2, lines.residuals_ns
        self._strengths, self._sampled = np.zeros(len(free)), _Sampled(*np.empty((3, 0)))
        if free.any():
            wander = fit_wander(seen, lines, free, wander_ppb)
            self._variance_ns2, self._residuals_ns = wander.scatter.variance_ns2, wander.residuals_ns
            # The sigma is least at the references, which may lie well between two knots.
            heard_s = np.quantile(self._times_s, np.linspace(0, 1, _SAMPLED_REFERENCES), method="nearest")
            times_s = sample_times(
                np.union1d(wander.knots_s, heard_s), wander.spacing_s / 2, self._ages_s[free].max() + wander.spacing_s
            )
            self._strengths, self._sampled = wander.strengths * free, _Sampled(times_s, *wander.at(times_s))
        self._offset_variances_ns2 = np.zeros(len(free))
        steady = np.flatnonzero(~free)
        if steady.size:
            self._offset_variances_ns2[steady] = own_variances(lines.covariance[np.ix_(steady, steady)])
        self._sigmas = seen.sigmas(self._residuals_ns, self._variance_ns2)

    def unseen_ns2(self, sigma_ns: float) -> Floats:
        """Return the part of the assumed timing variance, `sigma_ns`², that each receiver's residuals do not show.

        This is the assumed variance minus the measured variance, but at least 0.
        """
        return np.maximum(sigma_ns**2 - self._variance_ns2, 0.0)

    def clock(
        self, index: int, origin_ns: int, hidden_drift: float, least_scatter_ns: float, lasting_ns2: float
    ) -> Clock:
        """Build the calibrated `Clock` of one receiver.

        If the clock appears GNSS-disciplined, its uncertainty includes any drift that was too small to detect.
        """
        heard_s, age_s = self._times_s[self._rows(index)], self._ages_s[index]
        first_s, last_s = heard_s[0] - age_s, heard_s[-1] + age_s
        if self._free[index]:
            times_s, wander_ns, variance_ns2 = self._sampled
            sampled = _Sampled(times_s, wander_ns[:, index], variance_ns2[:, index])
        else:
            sampled = self._steady(index, heard_s, hidden_drift)
        # From here on, times are relative to the start of the validity period.
        times_s = np.clip(np.concatenate([sampled.times_s, heard_s, [first_s, last_s]]), first_s, last_s) - first_s
        times_s = np.union1d(times_s.round(_TIME_DECIMALS), [10.0**-_TIME_DECIMALS])
        wander_ns = np.interp(times_s, sampled.times_s - first_s, sampled.wander_ns)
        sigma_ns = np.interp(times_s, sampled.times_s - first_s, np.sqrt(sampled.variance_ns2))
        if self._free[index]:
            # A gap is bridged as long as the clock is known no worse than at the age limit.
            far = _distances_s(times_s, heard_s - first_s) > age_s
            sigma_ns[far & (sigma_ns > sigma_ns[[0, -1]].max())] = np.inf
        sigma_ns = np.hypot(sigma_ns, np.interp(times_s, heard_s - first_s, self._missed_ns(index)))
        sigma_ns = np.hypot(sigma_ns, np.sqrt(lasting_ns2))
        scatter_ns = max(least_scatter_ns, float(np.sqrt(self._variance_ns2[index])))
        epoch_ns = origin_ns + round(self._lines.epoch_ns)
        return Clock(
            offset_ns=float(self._lines.offsets_ns[index]),
            drift_ppm=1e6 * float(self._lines.drifts[index]),
            epoch_ns=epoch_ns,
            from_ns=epoch_ns + round(first_s * NANOSECONDS),
            until_ns=epoch_ns + round(last_s * NANOSECONDS),
            scatter_ns=scatter_ns,
            curve=Curve.through(times_s, wander_ns, sigma_ns, scatter_ns),
        )

    def judged(self, index: int, clock: Clock) -> FittedClock:
        """Return the clock together with its goodness-of-fit statistics."""
        rows = self._rows(index)
        expected = self._seen.sigmas(self._residuals_ns, np.full(len(self._free), self._seen.expected_ns**2))
        return FittedClock(
            clock,
            free_running=bool(self._free[index]),
            references=len(rows),
            residual_ns=float(np.sqrt(self._variance_ns2[index])),
            largest_residual=float(expected[rows].max()),
            wander_ppb=float(np.sqrt(self._strengths[index])),
            outliers=int(np.sum(self._sigmas[rows] >= OUTLIER_SIGMAS)),
            jump_ns=float(self._missed_ns(index).max()),
        )

    def _rows(self, index: int) -> Indices:
        """Return the indices of one receiver's observations, sorted by time."""
        rows = np.flatnonzero(self._seen.receiver == index)
        return rows[np.argsort(self._times_s[rows])]

    def _missed_ns(self, index: int) -> Floats:
        """Return the size of a receiver's persistent timing error at each reference transmission.

        The value is the median-filtered residual's magnitude where several consecutive transmissions are outliers, and
        0 elsewhere.
        """
        rows = self._rows(index)
        outliers_ns = np.where(self._sigmas[rows] >= OUTLIER_SIGMAS, self._residuals_ns[rows], 0.0)
        return np.asarray(np.abs(ndimage.median_filter(outliers_ns, _RUN, mode="mirror")))

    def _steady(self, index: int, heard_s: Floats, hidden_drift: float) -> _Sampled:
        """Tabulate the wander and error variance over time for a clock that appears to be GNSS-disciplined.

        The wander is zero. The variance grows with time, since the clock might be free-running with a drift too small
        to detect.
        """
        first_s, last_s = self._times_s.min(), self._times_s.max()
        span_s, drift_ppb = max(last_s - first_s, 1 / NANOSECONDS), hidden_drift * NANOSECONDS
        times_s = sample_times(np.array([heard_s[0], heard_s.mean(), heard_s[-1]]), _NEAREST_S, self._ages_s[index])
        # A random walk from rest has the mean frequency √(q·span/3), which is no more than the hidden drift.
        strength = min(3 * drift_ppb**2 / span_s, self._wander_ppb**2)
        beyond_s = np.abs(times_s - np.clip(times_s, first_s, last_s))
        grown_ns2 = (drift_ppb * (times_s - heard_s.mean())) ** 2 + strength * beyond_s**3 / 3
        return _Sampled(times_s, np.zeros(len(times_s)), self._offset_variances_ns2[index] + grown_ns2)


def _distances_s(times_s: Floats, ascending_s: Floats) -> Floats:
    """Return the distance from each of `times_s` to the nearest value in the sorted array `ascending_s`."""
    after = np.minimum(np.searchsorted(ascending_s, times_s), len(ascending_s) - 1)
    distances_s: Floats = np.abs(times_s - ascending_s[[np.maximum(after - 1, 0), after]]).min(axis=0)
    return distances_s


def _obstacles(seen: Observations, lines: Lines, free: Mask) -> list[str]:
    """Return, for each receiver, the reason why its clock cannot be estimated, or an empty string."""
    heard = sparse.csr_array((np.ones(len(seen.receiver)), (seen.reference, seen.receiver)))
    _, groups = connected_components(heard.T @ heard, directed=False)
    # A receiver must be linked by shared references to a GNSS clock or, if there is none, to the largest group.
    linked = np.isin(groups, np.bincount(groups).argmax() if free.all() else groups[~free])
    notes = np.where(free & (lines.spans_ns < 1), "measuring its drift needs references at two different times", "")
    return list(
        map(str, np.where(linked, notes, "it shares no reference with the other receivers, directly or indirectly"))
    )


def _frequencies_ppm(references: Sequence[Reference], ids: Sequence[str]) -> list[float | None]:
    """Return each receiver's frequency error relative to the median receiver, or None if it is unknown.

    Only the references that were detected by the largest set of receivers are used.
    """
    fullest = max(references, key=lambda reference: len(reference.frequency_ppm)).frequency_ppm
    alike = [
        reference.frequency_ppm
        for reference in references
        if fullest and reference.frequency_ppm.keys() == fullest.keys()
    ]
    middles = [float(np.median(list(errors_ppm.values()))) for errors_ppm in alike]
    return [
        float(np.median([errors_ppm[name] - middle for errors_ppm, middle in zip(alike, middles, strict=True)]))
        if name in fullest
        else None
        for name in ids
    ]

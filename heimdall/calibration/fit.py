"""Estimate each receiver's clock from references: a line, its wander, and how well both are known. Pure.

Reference k was sent at an unknown time t_k; by the clock of receiver r it was sent at t_k + error_r(t_k). See
docs/methods.md, "Clocks".
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np
from scipy import ndimage, sparse
from scipy.sparse.csgraph import connected_components

from heimdall.calibration.lines import Lines, fit_lines, from_middle_ns, like_gnss
from heimdall.calibration.misfit import FittedClock, refuse_misfit
from heimdall.calibration.multipath import lasting_variances_ns2
from heimdall.calibration.observations import OUTLIER_SIGMAS, Indices, Mask, Observations
from heimdall.calibration.references import Reference
from heimdall.calibration.variances import Floats, own_variances
from heimdall.calibration.wander import fit_wander
from heimdall.errors import CaptureError
from heimdall.geo.paths import SPEED_IN_AIR_M_S
from heimdall.geo.sites import separations_m
from heimdall.receivers.clock import Clock
from heimdall.receivers.curves import Curve, sample_times
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

GNSS_AGE_S: Final = 3600.0
"""How long before and after its references a calibration holds by default, if the clock seems to follow GNSS."""
FREE_AGE_S: Final = 30.0
"""The same for a free clock. By then, a wander of `WANDER_PPB` has moved it by a microsecond."""
MAX_DRIFT_PPM: Final = 100.0
"""The tolerance of the cheapest crystals."""
SIGMA_NS: Final = 100.0
"""Of an arrival, unless stated. Chosen as an echo that is 30 m longer than the direct path."""
_SIGMA_SHARE: Final = 0.02
"""In a network of less than 1.5 km, that sigma is this share of the time to cross it: 8 cm in a room of 4 m."""
WANDER_PPB: Final = 10.0
"""Change of frequency in a second, until references show it: a crystal of 1 ppm/K in air that changes by 0.01 K."""
_RUN: Final = 5
"""If most of so many references in a row miss a clock, the clock is at fault. One or two may be outliers."""
_NEAREST_S: Final = 0.01
"""The first sample of a steady clock's sigma after a reference; by then 1 ppm has added 10 ns."""
_SAMPLED_REFERENCES: Final = 200
"""At whose times the curves are sampled. Chosen to bound the work; among more, the sigma hardly dips."""
_TIME_DECIMALS: Final = 6
"""Of a curve's seconds. In a microsecond, a clock that leaves its line by 1 ppm moves by a picosecond."""


class _Sampled(NamedTuple):
    """A clock's distance from its line, and the variance of that, at times in seconds after the lines' epoch."""

    times_s: Floats
    wander_ns: Floats
    variance_ns2: Floats


def usual_sigma_ns(receivers: Sequence[Receiver]) -> float:
    """The sigma of an arrival at these receivers, if none is stated."""
    crossing_ns = max(separations_m(tuple(receivers)), default=0.0) / SPEED_IN_AIR_M_S * NANOSECONDS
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
) -> dict[str, FittedClock]:
    """Fit the clocks of all receivers that heard a reference together with another.

    Args:
        references: of any transmitters and times.
        sigma_ns: standard deviation of a reference's arrival beyond its noise, mostly from echoes. No clock's
            scatter is stated as less; with 0, it is stated as measured.
        usual_ns: the scatter to expect if `sigma_ns` is 0.
        max_age_s: how long before and after the references the clocks hold; default: `GNSS_AGE_S` or `FREE_AGE_S`.
        wander_ppb: by how much a free clock's frequency changes in a second, where the references do not show it.
        gnss: receivers that are said to follow GNSS. If they seem to, their uncertainty does not grow with time.
        long_delays: whether clocks may follow GNSS although they are far apart, as behind unequal filters.

    Raises:
        CaptureError: no reference was heard by two receivers, or no plausible clocks explain the references.
    """
    references = [one for one in references if len(one.sent_ns) > 1]
    if not references:
        raise CaptureError("no reference was heard by two receivers")
    ids = list(dict.fromkeys(name for one in references for name in one.sent_ns))
    origin_ns = sorted(one.time_ns for one in references)[len(references) // 2]
    expected_ns = sigma_ns or usual_ns
    seen = Observations.of(references, ids, origin_ns, expected_ns)
    lines = fit_lines(seen, np.ones(len(ids), bool))
    steady, hidden_drifts = like_gnss(seen, lines, long_delays=long_delays)
    fitted = {
        name: FittedClock(None, not steady[index], int(np.sum(seen.receiver == index)), note=note)
        for index, (name, note) in enumerate(zip(ids, _obstacles(seen, lines, ~steady), strict=True))
    }
    usable = np.array([not one.note for one in fitted.values()])
    ids = [name for name, one in fitted.items() if not one.note]
    if not any(len(one.sent_ns.keys() & ids) > 1 for one in references):
        raise CaptureError("no clock can be estimated: the drifts need references at two times or more")
    if steady.any() or not usable.all():
        apart_ns = from_middle_ns(seen, lines)[usable]
        seen = Observations.of(references, ids, origin_ns, expected_ns)
        lines = fit_lines(seen, ~steady[usable], apart_ns)
    hidden_drifts = np.where([name in gnss for name in ids], 0.0, hidden_drifts[usable])
    fit = _Fit(seen, lines, ~steady[usable], wander_ppb, max_age_s)
    multipath_ns2 = lasting_variances_ns2(references, ids, fit.unseen_ns2(sigma_ns), expected_ns)
    for index, (name, frequency_ppm) in enumerate(zip(ids, _frequencies_ppm(references, ids), strict=True)):
        clock = fit.clock(index, origin_ns, hidden_drifts[index], sigma_ns, multipath_ns2[index])
        fitted[name] = fit.judged(index, replace(clock, frequency_ppm=frequency_ppm))
    refuse_misfit(fitted, references, expected_ns, max_drift_ppm)
    return fitted


class _Fit:
    """The lines with their wander, from which each receiver's clock is made."""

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
        """The part of a stated variance that each receiver's references do not show as scatter."""
        return np.maximum(sigma_ns**2 - self._variance_ns2, 0.0)

    def clock(
        self, index: int, origin_ns: int, hidden_drift: float, least_scatter_ns: float, multipath_ns2: float
    ) -> Clock:
        """A receiver's clock. If it seems to follow GNSS, its sigma allows for the drift that may be hidden."""
        heard_s, age_s = self._times_s[self._rows(index)], self._ages_s[index]
        first_s, last_s = heard_s[0] - age_s, heard_s[-1] + age_s
        if self._free[index]:
            times_s, wander_ns, variance_ns2 = self._sampled
            sampled = _Sampled(times_s, wander_ns[:, index], variance_ns2[:, index])
        else:
            sampled = self._steady(index, heard_s, hidden_drift)
        # From here on, times count from the first for which the clock holds.
        times_s = np.clip(np.concatenate([sampled.times_s, heard_s, [first_s, last_s]]), first_s, last_s) - first_s
        times_s = np.union1d(times_s.round(_TIME_DECIMALS), [10.0**-_TIME_DECIMALS])
        wander_ns = np.interp(times_s, sampled.times_s - first_s, sampled.wander_ns)
        sigma_ns = np.interp(times_s, sampled.times_s - first_s, np.sqrt(sampled.variance_ns2))
        if self._free[index]:
            # A gap is bridged as long as the clock is known no worse than at the age limit.
            far = _distances_s(times_s, heard_s - first_s) > age_s
            sigma_ns[far & (sigma_ns > sigma_ns[[0, -1]].max())] = np.inf
        sigma_ns = np.hypot(sigma_ns, np.interp(times_s, heard_s - first_s, self._missed_ns(index)))
        sigma_ns = np.hypot(sigma_ns, np.sqrt(multipath_ns2))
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
        """A clock with the figures of its fit."""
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
        """A receiver's rows in the order of time."""
        rows = np.flatnonzero(self._seen.receiver == index)
        return rows[np.argsort(self._times_s[rows])]

    def _missed_ns(self, index: int) -> Floats:
        """By how much the fit misses a clock at each of its references, where it does so in a run of them."""
        rows = self._rows(index)
        outliers_ns = np.where(self._sigmas[rows] >= OUTLIER_SIGMAS, self._residuals_ns[rows], 0.0)
        return np.asarray(np.abs(ndimage.median_filter(outliers_ns, _RUN, mode="mirror")))

    def _steady(self, index: int, heard_s: Floats, hidden_drift: float) -> _Sampled:
        """A clock that seems to follow GNSS: no wander, but the variance of a free one that would have seemed so."""
        first_s, last_s = self._times_s.min(), self._times_s.max()
        span_s, drift_ppb = max(last_s - first_s, 1 / NANOSECONDS), hidden_drift * NANOSECONDS
        times_s = sample_times(np.array([heard_s[0], heard_s.mean(), heard_s[-1]]), _NEAREST_S, self._ages_s[index])
        # A random walk from rest has the mean frequency √(q·span/3), which is no more than the hidden drift.
        strength = min(3 * drift_ppb**2 / span_s, self._wander_ppb**2)
        beyond_s = np.abs(times_s - np.clip(times_s, first_s, last_s))
        grown_ns2 = (drift_ppb * (times_s - heard_s.mean())) ** 2 + strength * beyond_s**3 / 3
        return _Sampled(times_s, np.zeros(len(times_s)), self._offset_variances_ns2[index] + grown_ns2)


def _distances_s(times_s: Floats, ascending_s: Floats) -> Floats:
    """From each time to the nearest of others."""
    after = np.minimum(np.searchsorted(ascending_s, times_s), len(ascending_s) - 1)
    distances_s: Floats = np.abs(times_s - ascending_s[[np.maximum(after - 1, 0), after]]).min(axis=0)
    return distances_s


def _obstacles(seen: Observations, lines: Lines, free: Mask) -> list[str]:
    """For each receiver, why its clock cannot be estimated, if so."""
    heard = sparse.csr_array((np.ones(len(seen.receiver)), (seen.reference, seen.receiver)))
    _, groups = connected_components(heard.T @ heard, directed=False)
    # One time scale reaches, through common references, from the clocks on GNSS; else it is that of the most.
    linked = np.isin(groups, np.bincount(groups).argmax() if free.all() else groups[~free])
    notes = np.where(free & (lines.spans_ns < 1), "its drift needs references at two times", "")
    return list(map(str, np.where(linked, notes, "no chain of common references links it to the others")))


def _frequencies_ppm(references: Sequence[Reference], ids: Sequence[str]) -> list[float | None]:
    """Each oscillator's error against the middle one, from the references that the most receivers heard."""
    fullest = max(references, key=lambda one: len(one.frequency_ppm)).frequency_ppm
    alike = [one.frequency_ppm for one in references if fullest and one.frequency_ppm.keys() == fullest.keys()]
    middles = [float(np.median(list(one.values()))) for one in alike]
    return [
        float(np.median([one[name] - middle for one, middle in zip(alike, middles, strict=True)]))
        if name in fullest
        else None
        for name in ids
    ]

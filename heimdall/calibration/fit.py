"""Estimate each receiver's clock offset and drift from references. Pure.

Reference k was sent at t_k; by the clock of receiver r it was sent at t_k + offset_r + drift_r·(t_k - epoch). Each t_k
is eliminated by subtracting its reference's weighted mean, and Student's t reweights against outliers. Only differences
of clocks can be seen. A clock that is always within microseconds of the others is taken to follow GNSS: it has no
drift, and a prior keeps its offset small, which ties everything to true time. See docs/methods.md, "Clocks".
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy import sparse
from scipy.sparse.csgraph import connected_components

from heimdall.calibration.clocks import Clock
from heimdall.calibration.references import Reference
from heimdall.errors import CaptureError
from heimdall.wire.time import NANOSECONDS

GNSS_AGE_S: Final = 3600.0
FREE_AGE_S: Final = 30.0
"""How long before and after its references a calibration holds by default."""
MAX_DRIFT_PPM: Final = 100.0
"""The tolerance of the cheapest crystals."""
_GNSS_WITHIN_NS: Final = 5000.0
"""Chosen above the delays of cables and filters, and far below the error of a clock that was set over a network."""
_GNSS_DRIFT_PPM: Final = 0.01
"""Chosen well below the 0.5 ppm of a good free oscillator."""
_GNSS_PRIOR_NS: Final = 300.0
"""Chosen as the delay of 60 m of cable."""
_UNEVEN_SIGMAS: Final = 8.0
"""Chosen so that noise never reaches it, even if its sigma is understated by half."""
_ONE_CRYSTAL_PPM: Final = 0.3
"""Chosen as ten times the error of a drift in `examples.clocks`; one lost sample there is 5 ppm."""
_ROUNDS: Final = 12
"""Of reweighting; chosen generously, since a round is cheap."""
_DEGREES: Final = 4
"""Of Student's t: a usual choice for robust fits."""
_SIGMA_PER_MEDIAN: Final = 1.4826
"""A normal distribution's sigma over its median absolute value."""

Floats = NDArray[np.float64]
Indices = NDArray[np.intp]


@dataclass(frozen=True, slots=True)
class FittedClock:
    """A receiver's clock, and how well it explains the references.

    Attributes:
        clock: None if it cannot be estimated; `note` says why.
        free_running: whether it is not disciplined by GNSS.
        references: number that the receiver heard.
        residual_ns: typical residual: a robust standard deviation.
        largest_residual: in standard deviations of a reference.
    """

    clock: Clock | None
    free_running: bool
    references: int
    residual_ns: float = 0.0
    largest_residual: float = 0.0
    note: str = ""


@dataclass(frozen=True, slots=True)
class _Observations:
    """One row for each receiver in each reference."""

    reference: Indices
    receiver: Indices
    time_ns: Floats
    sent_ns: Floats
    sigma_ns: Floats

    def centred(self, values: Floats, weights: Floats) -> Floats:
        """Values minus the weighted mean of their reference."""
        means = np.bincount(self.reference, weights * values) / np.bincount(self.reference, weights)
        centred: Floats = values - means[self.reference]
        return centred


def fit_clocks(
    references: Sequence[Reference],
    *,
    sigma_ns: float = 100.0,
    max_age_s: float | None = None,
    max_drift_ppm: float = MAX_DRIFT_PPM,
) -> dict[str, FittedClock]:
    """Fit the clocks of all receivers that heard a reference together with another.

    Args:
        references: of any transmitters and times.
        sigma_ns: standard deviation of a reference's arrival beyond its noise, mostly from echoes.
        max_age_s: how long before and after the references the clocks hold; default: `GNSS_AGE_S` or `FREE_AGE_S`.
        max_drift_ppm: greatest plausible drift.

    Raises:
        CaptureError: no reference was heard by two receivers, or a drift is not plausible.
    """
    references = [one for one in references if len(one.sent_ns) > 1]
    if not references:
        raise CaptureError("no reference was heard by two receivers")
    ids = list(dict.fromkeys(name for one in references for name in one.sent_ns))
    origin_ns = sorted(one.time_ns for one in references)[len(references) // 2]
    rows = np.array(
        [
            (index, ids.index(name), one.time_ns - origin_ns, sent, np.hypot(max(sigma_ns, 1e-3), one.sigma_ns[name]))
            for index, one in enumerate(references)
            for name, sent in one.sent_ns.items()
        ]
    )
    seen = _Observations(rows[:, 0].astype(np.intp), rows[:, 1].astype(np.intp), *rows[:, 2:].T)
    free = _free_running(seen, len(ids))
    offsets_ns, drifts, times_ns, residuals_ns = _solve(seen, free)
    epoch_ns = round(times_ns.mean())
    linked, frequencies_ppm = _linked(seen, free), _frequencies_ppm(references, ids)
    fitted = {}
    for index, name in enumerate(ids):
        own, is_free = seen.receiver == index, bool(free[index])
        if note := _why_not(linked=linked[index], drift_unknown=is_free and np.ptp(times_ns[own]) < 1):
            fitted[name] = FittedClock(None, is_free, int(own.sum()), note=note)
            continue
        residual_ns = _SIGMA_PER_MEDIAN * float(np.median(np.abs(residuals_ns[own])))
        age_ns = NANOSECONDS * (max_age_s if max_age_s is not None else FREE_AGE_S if is_free else GNSS_AGE_S)
        clock = Clock(
            offset_ns=float(offsets_ns[index]),
            drift_ppm=1e6 * float(drifts[index]),
            epoch_ns=origin_ns + epoch_ns,
            from_ns=origin_ns + round(times_ns[own].min() - age_ns),
            until_ns=origin_ns + round(times_ns[own].max() + age_ns),
            frequency_ppm=frequencies_ppm[index],
        )
        largest = float(np.max(np.abs(residuals_ns[own]) / seen.sigma_ns[own]))
        fitted[name] = FittedClock(clock, is_free, int(own.sum()), residual_ns, largest)
    _refuse_implausible(fitted, max_drift_ppm)
    return fitted


def refuse_uneven(fitted: Mapping[str, FittedClock]) -> None:
    """Raise CaptureError if a clock does not run evenly through one recording, where no outlier is to be expected."""
    worst = max(fitted, key=lambda name: fitted[name].largest_residual)
    if fitted[worst].largest_residual > _UNEVEN_SIGMAS:
        raise CaptureError(
            f"the clock of {worst} does not run evenly: it is {fitted[worst].largest_residual:,.0f} sigmas off a "
            "straight line. Either it lost samples, or the recording holds more than the reference: name the "
            "reference's seconds with --part"
        )


def mistuned(fitted: Mapping[str, FittedClock]) -> dict[str, float]:
    """The receivers whose drift differs from their tuning error, by ppm, if the two agree in most others.

    One crystal usually causes both. Then a difference shows lost samples that are too few for the other checks.
    """
    clocks = {name: one.clock for name, one in fitted.items() if one.clock and one.free_running}
    apart = {name: one.drift_ppm - one.frequency_ppm for name, one in clocks.items() if one.frequency_ppm is not None}
    middle = float(np.median(list(apart.values()) or [0.0]))
    odd = {name: ppm - middle for name, ppm in apart.items() if abs(ppm - middle) > _ONE_CRYSTAL_PPM}
    return odd if 3 * len(odd) < len(apart) else {}


def _free_running(seen: _Observations, count: int) -> NDArray[np.bool_]:
    """Which clocks are far from the middle one of their references, or leave it. If half do, none follows GNSS."""
    groups = np.split(seen.sent_ns, np.flatnonzero(np.diff(seen.reference)) + 1)
    apart_ns = np.concatenate([group - np.median(group) for group in groups])
    free = np.array(
        [
            np.median(np.abs(apart_ns[own])) > _GNSS_WITHIN_NS
            or _drifts(seen.time_ns[own], apart_ns[own], seen.sigma_ns[own])
            for own in (seen.receiver == index for index in range(count))
        ]
    )
    return np.ones(count, bool) if 2 * free.sum() >= count else free


def _drifts(times_ns: Floats, apart_ns: Floats, sigmas_ns: Floats) -> bool:
    """Whether the later half of a receiver's references lies off the earlier half by more than noise explains."""
    early, late = np.array_split(np.argsort(times_ns), 2)
    if not late.size:
        return False
    step_ns = abs(np.median(apart_ns[late]) - np.median(apart_ns[early]))
    span_ns = np.median(times_ns[late]) - np.median(times_ns[early])
    return bool(span_ns > 0 and step_ns > max(_UNEVEN_SIGMAS * np.median(sigmas_ns), 1e-6 * _GNSS_DRIFT_PPM * span_ns))


def _solve(seen: _Observations, free: NDArray[np.bool_]) -> tuple[Floats, Floats, Floats, Floats]:
    """Offsets at the mean time and drifts of the receivers; true times and residuals of the rows."""
    count, rows = len(free), np.arange(len(seen.receiver))
    prior = np.concatenate([np.where(free, 0.0, _GNSS_PRIOR_NS**-2), np.zeros(count)])
    unknowns, errors_ns, weights = np.zeros(2 * count), np.zeros(len(rows)), seen.sigma_ns**-2
    membership = sparse.csr_array((np.ones(len(rows)), (seen.reference, rows)))
    for _ in range(_ROUNDS):
        corrected_ns = seen.sent_ns - errors_ns
        times_ns = seen.time_ns + corrected_ns - seen.centred(corrected_ns, weights)
        span_ns = max(float(np.ptp(times_ns)), 1.0)
        slopes = free[seen.receiver] * (times_ns - times_ns.mean()) / span_ns
        places = np.tile(rows, 2), np.concatenate([seen.receiver, count + seen.receiver])
        design = sparse.csr_array((np.concatenate([np.ones(len(rows)), slopes]), places), (len(rows), 2 * count))
        weighted = sparse.diags_array(weights) @ design
        sums = membership @ weighted
        normal = (design.T @ weighted - sums.T @ sparse.diags_array(1 / (membership @ weights)) @ sums).toarray()
        gradient = weighted.T @ seen.centred(seen.sent_ns - design @ unknowns, weights) - prior * unknowns
        unknowns += np.linalg.lstsq(normal + np.diag(prior), gradient, rcond=1e-10)[0]
        errors_ns = design @ unknowns
        residuals_ns = seen.centred(seen.sent_ns - errors_ns, weights)
        scale_ns = np.maximum(seen.sigma_ns, _SIGMA_PER_MEDIAN * np.median(np.abs(residuals_ns)))
        weights = (_DEGREES + 1) / (_DEGREES * scale_ns**2 + residuals_ns**2)
    return unknowns[:count], unknowns[count:] / span_ns, times_ns, residuals_ns


def _linked(seen: _Observations, free: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Which receivers share a time scale: through common references with GNSS ones, else with the most others."""
    heard = sparse.csr_array((np.ones(len(seen.receiver)), (seen.reference, seen.receiver)))
    _, groups = connected_components(heard.T @ heard, directed=False)
    return np.isin(groups, np.bincount(groups).argmax() if free.all() else groups[~free])


def _why_not(*, linked: bool, drift_unknown: bool) -> str:
    if not linked:
        return "no chain of common references links it to the others"
    return "its drift needs references at two times" if drift_unknown else ""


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


def _refuse_implausible(fitted: dict[str, FittedClock], max_drift_ppm: float) -> None:
    drifts = {name: one.clock.drift_ppm for name, one in fitted.items() if one.clock}
    if not drifts:
        raise CaptureError("no clock can be estimated: the drifts need references at two times or more")
    middle = float(np.median(list(drifts.values())))
    if wrong := [f"{name} {ppm - middle:+.4g}" for name, ppm in drifts.items() if abs(ppm - middle) > max_drift_ppm]:
        raise CaptureError(
            f"implausible drift, in ppm: {', '.join(wrong)}; the limit is {max_drift_ppm:g} (--max-drift). Lost "
            "samples or a restart between the references look like this: record again in one unbroken stream"
        )

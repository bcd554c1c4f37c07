"""Detect, before locating, that timestamps have been rounded or are in a different unit than declared."""

import logging
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import islice, pairwise
from typing import Final

import numpy as np

from heimdall.errors import CaptureError
from heimdall.inputs.timestamps.counters import FRACTIONS_BELOW_NS, Counter, Exact
from heimdall.inputs.timestamps.receptions import Reception
from heimdall.numerics.geo.paths import METRES_PER_NS, SPEED_IN_AIR_M_S, earth_centred_m
from heimdall.numerics.geo.rounding import STEPS_PER_SIGMA
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, coordinates_of, separations_m
from heimdall.wire.job import Arrival, Arrivals
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.warnings import WarningCode, Warnings

logger = logging.getLogger(__name__)

Stamps = Mapping[str, Exact]
"""The timestamps of one transmission by receiver id, in the unit of the table's column."""

Listed = Mapping[str, Reception]
"""The known receivers' fields, by receiver id."""

SURVEYED: Final = 300
"""Number of transmissions examined for rounding. It gives several timestamps per receiver, and takes about 10 ms."""
_BY_CHANCE: Final = 1e-4
"""False-alarm probability of the test for rounding. It is lenient, since a false alarm only widens the ellipses."""
_NEGLIGIBLE: Final = 0.1
"""Fraction of a clock's sigma below which the rounding error of its timestamps is ignored.

The errors add in quadrature, so such rounding increases the total sigma by less than 0.5 %.
"""
_MILLISECOND_NS: Final = 1e6
_STEPS_PER_PERIOD: Final = 20
"""Fewest rounding steps in a sample period that is searched for. In nanoseconds, this allows up to 50 MS/s."""
_FEWEST_PHASES: Final = 3
"""Number of different timestamps below which some sample rate would always fit."""
_SPREADSHEET_DIGITS: Final = 15
_UNIX_TIME_S: Final = (1e9, 4e9)
"""The range of plausible Unix times in seconds, from the year 2001 to 2096."""
_COARSER_UNITS: Final = {"arrival_ns": ("microseconds", "arrival_us"), "arrival_us": ("milliseconds", "")}
_NEXT_UNIT: Final = 1000


@dataclass(frozen=True, slots=True)
class Resolution:
    """The rounding and unit problems found in a sample of timestamps.

    Attributes:
        sigma_ns: the standard deviation of the rounding error, for each receiver where it is significant.
        note: a message for the user about the rounding, if there is any.
        doubts: a warning about the timestamps' unit, keyed by warning code.
    """

    sigma_ns: Mapping[str, float] = field(default_factory=dict)
    note: str | None = None
    doubts: Warnings | None = None


def resolution_of(sample: Sequence[Stamps], counter: Counter, listed: Listed, where: str) -> Resolution:
    """Detect rounding and unit errors in the timestamps of a sample of transmissions.

    Raises:
        CaptureError: the rounding step exceeds the signal's time to cross the network, or the unit is wrong.
    """
    by_receiver: dict[str, list[Exact]] = {}
    for stamps in sample:
        for name, stamp in stamps.items():
            by_receiver.setdefault(name, []).append(stamp)
    pooled = [stamp for group in by_receiver.values() for stamp in group]
    if not any(pooled):
        return Resolution()
    unit_ns = float(counter.unit_ns)
    step, cause = _step(pooled)
    step_ns = step * unit_ns
    # Receivers at one site have no crossing time. The model reports that error.
    crossing_ns = crossing_time_ns(listed, by_receiver) or math.inf
    if step_ns > crossing_ns:
        raise CaptureError(
            f"{where}: {counter.column} is too coarse for locating: its resolution is {duration(step_ns)} (as in the "
            f"value {max(pooled)}), but a signal crosses the whole network in {duration(crossing_ns)}{cause}"
        )
    steps_ns = dict.fromkeys(listed, step_ns)
    for name, receiver_stamps in by_receiver.items():
        receiver_step_ns = _step(receiver_stamps)[0] * unit_ns
        period_ns = _sample_period_ns(receiver_stamps, unit_ns, receiver_step_ns) or 0.0
        # A sigma that was chosen for such timestamps includes their period, unless it is too small for that.
        if period_ns / STEPS_PER_SIGMA > (listed[name].get("time_sigma_ns") or 0.0):
            receiver_step_ns = period_ns
        # A longer step is the transmission schedule, as seen by a receiver that serves as the time origin.
        if step_ns < receiver_step_ns < crossing_ns:
            steps_ns[name] = receiver_step_ns
    coarse = {name: step for name, step in steps_ns.items() if _matters(step, listed[name].get("time_sigma_ns"))}
    return Resolution(
        {name: step / STEPS_PER_SIGMA for name, step in coarse.items()},
        _note({name: step for name, step in coarse.items() if name in by_receiver}, by_receiver.keys(), cause),
        _doubt_about_unit(sample, counter, listed, where),
    )


class Rounding:
    """Detects rounded timestamps in jobs that are ready to locate, and increases their sigmas accordingly.

    Sigmas that the table reader has already widened are left as they are.
    """

    def __init__(self) -> None:
        self._sample: list[Stamps] = []
        self._listed: dict[str, Reception] = {}
        self._surveyed = 0
        self._resolution: Resolution | CaptureError = Resolution()
        self._logged_note: str | None = None

    @property
    def matters(self) -> bool:
        """Whether the timestamps are rounded so coarsely that each job's sigmas must be increased with `widened()`."""
        return isinstance(self._resolution, CaptureError) or bool(self._resolution.sigma_ns)

    def survey(self, jobs: Iterable[Arrivals]) -> None:
        """Collect these jobs' timestamps, and re-estimate the rounding step whenever the collection has doubled."""
        for job in islice(jobs, SURVEYED - len(self._sample)):
            self._sample.append({arrival.id: Decimal(repr(arrival.arrival_ns)) for arrival in job.receivers})
            self._listed.update((arrival.id, vars(arrival)) for arrival in job.receivers)
        if len(self._sample) > 2 * self._surveyed:
            self._surveyed = len(self._sample)
            try:  # Jobs are always in nanoseconds, so the unit is not checked.
                self._resolution = resolution_of(
                    self._sample, Counter("the stamp", 1, None), self._listed, "rounded stamps"
                )
            except CaptureError as error:
                self._resolution = error

    def widened(self, job: Arrivals) -> Arrivals:
        """Return the job with its arrival sigmas widened to cover the rounding error.

        Raises:
            CaptureError: the timestamps are too coarse to give a position.
        """
        resolution = self._resolution
        if isinstance(resolution, CaptureError):
            raise CaptureError(str(resolution))
        # The 1 % margin avoids widening again a sigma that the table reader computed with slightly different rounding.
        lacking = [
            1.01 * _allowed_for_ns(arrival) < resolution.sigma_ns.get(arrival.id, 0.0) for arrival in job.receivers
        ]
        if not any(lacking):
            return job
        if resolution.note not in {None, self._logged_note}:
            self._logged_note = resolution.note
            logger.warning("%s", resolution.note)
        arrivals = [
            arrival.model_copy(
                update={
                    "arrival_sigma_ns": math.hypot(arrival.arrival_sigma_ns or 0.0, resolution.sigma_ns[arrival.id])
                }
            )
            if lacks
            else arrival
            for arrival, lacks in zip(job.receivers, lacking, strict=True)
        ]
        return job.model_copy(update={"receivers": arrivals})


def covering_network(job: Arrivals) -> Arrivals:
    """Return the job with sigmas of at least half its crossing time, for timestamps that may say nothing."""
    least_ns = max(separations_m(tuple(job.receivers)), default=0.0) / 2 / METRES_PER_NS
    arrivals = [
        arrival.model_copy(update={"arrival_sigma_ns": max(arrival.arrival_sigma_ns or 0.0, least_ns)})
        for arrival in job.receivers
    ]
    return job.model_copy(update={"receivers": arrivals})


def _allowed_for_ns(arrival: Arrival) -> float:
    """Return how much rounding error, as a standard deviation, a time of arrival already allows for.

    This is normally its `arrival_sigma_ns`. A large timestamp may have its fractional nanoseconds stored in
    `time_error_ns`, and then only appears to be rounded. In that case, the result is at least the error of rounding to
    1 ns.
    """
    has_fraction = arrival.time_error_ns is not None and abs(arrival.arrival_ns) >= FRACTIONS_BELOW_NS
    return max(arrival.arrival_sigma_ns or 0.0, 1 / STEPS_PER_SIGMA if has_fraction else 0.0)


def duration(time_ns: float, digits: int = 3) -> str:
    """Format a duration with a suitable unit, such as `2.9 µs`."""
    rounded_ns = float(f"{time_ns:.{digits}g}")
    for unit_ns, unit in ((1e9, "s"), (1e6, "ms"), (1e3, "µs")):
        if rounded_ns >= unit_ns:
            return f"{rounded_ns / unit_ns:g} {unit}"
    return f"{rounded_ns:g} ns"


def crossing_time_ns(listed: Listed, ids: Iterable[str]) -> float:
    """Estimate a signal's travel time across these receivers, from the diagonal of their bounding box."""
    places = coordinates_of(listed[name]["geolocation"] for name in ids)
    return float(np.linalg.norm(np.ptp(earth_centred_m(*places), axis=0))) / SPEED_IN_AIR_M_S * NANOSECONDS


def _step(stamps: Sequence[Exact]) -> tuple[float, str]:
    """Return the quantisation step of the timestamps, in their unit, and a hint about its likely cause."""
    distinct = {Decimal(stamp) for stamp in stamps if stamp}  # 0 stands for no stamp, or is the origin.
    if not distinct:
        return 0.0, ""
    last_digit = min(int(value.as_tuple().exponent) for value in distinct)
    common = math.gcd(*(int(value.scaleb(-last_digit)) for value in distinct))
    decimal, binary = 10 ** (len(str(common)) - len(str(common).rstrip("0"))), common & -common
    multiple = 1
    for coarser in (max(decimal, binary), common):
        if _is_no_chance(coarser / multiple, len(distinct)):
            multiple = coarser
    step = multiple * 10.0**last_digit
    largest = max(map(abs, distinct))
    float_step = math.ulp(float(largest))
    # A float is written with some digits more than it has. Then its step shows only when they are read as a float.
    if step < float_step and _is_no_chance(float_step / step, len(distinct)) and all(map(_is_float, distinct)):
        step = float_step
    if step == float_step:
        return step, ". The column was probably stored as floating point: keep the column as text or 64-bit integers"
    if last_digit > 0 or largest.adjusted() - round(math.log10(step)) == _SPREADSHEET_DIGITS - 1:
        return (
            step,
            (
                ". A spreadsheet may have rounded the column: import the column as text, or subtract a recent start "
                "time to shorten the numbers"
            ),
        )
    return step, ""


def _sample_period_ns(stamps: Sequence[Exact], unit_ns: float, step_ns: float) -> float | None:
    """Return the period of the sample clock whose ticks the timestamps are, if they were converted and rounded again.

    Such a period is seldom a multiple of the last digit: at 2.4 MS/s it is 416.67 ns. But sample rates are whole
    kilohertz, so the ticks repeat every millisecond, and all rates can be tried.

    Args:
        step_ns: the step to which the converted timestamps are rounded.
    """
    phases_ns = {float(stamp - stamps[0]) * unit_ns % _MILLISECOND_NS for stamp in stamps if stamp} - {0.0}
    if len(phases_ns) < _FEWEST_PHASES:
        return None
    tolerance_ns = max(step_ns, 1.0)
    periods_ns = _MILLISECOND_NS / np.arange(1, _MILLISECOND_NS // (_STEPS_PER_PERIOD * tolerance_ns))
    for phase_ns in phases_ns:
        periods_ns = periods_ns[np.abs(phase_ns - np.rint(phase_ns / periods_ns) * periods_ns) <= tolerance_ns]
        if not periods_ns.size:
            return None
    # Phases that differ only by rounding, as from a transmitter at rest, are one piece of evidence.
    period_ns = float(periods_ns[0])
    ticks = len({round(phase_ns / period_ns) for phase_ns in phases_ns} - {0, round(_MILLISECOND_NS / period_ns)})
    evidence = min(ticks, _unrelated_gaps(round(float(stamp - stamps[0]) * unit_ns / period_ns) for stamp in stamps))
    rates_tried = _MILLISECOND_NS / period_ns
    return period_ns if rates_tried * (2 * tolerance_ns / period_ns) ** evidence < _BY_CHANCE else None


def _unrelated_gaps(ticks: Iterable[int]) -> int:
    """Count the different gaps between timestamps, apart from multiples of the shortest.

    A periodic beacon has only one, even if packets are lost. A sample rate that fits one gap then fits them all.
    """
    gaps = [later - earlier for earlier, later in pairwise(sorted(set(ticks)))]
    shortest = min(gaps, default=1)
    return len({gap % shortest for gap in gaps})


def _is_no_chance(ratio: float, count: int) -> bool:
    """Return whether `count` round timestamps are significant evidence of rounding.

    Without rounding, each timestamp would be a round number with the probability 1/`ratio`.
    """
    return count >= FEWEST_RECEIVERS and ratio**-count < _BY_CHANCE


def _is_float(stamp: Decimal) -> bool:
    """Return whether a timestamp equals the nearest float in all its significant digits."""
    last_digit = int(stamp.normalize().as_tuple().exponent)
    return 2 * abs(Decimal(float(stamp)) - stamp) <= Decimal(1).scaleb(last_digit)


def _matters(step_ns: float, clock_sigma_ns: float | None) -> bool:
    """Return whether the error from rounding to `step_ns` is significant compared with the clock's sigma.

    If that sigma is unknown, any step above 1 ns is significant.
    """
    return step_ns / STEPS_PER_SIGMA > _NEGLIGIBLE * clock_sigma_ns if clock_sigma_ns else step_ns > 1


def _note(steps_ns: Mapping[str, float], heard: Collection[str], cause: str) -> str | None:
    if not steps_ns:
        return None
    step_ns = max(steps_ns.values())
    names = [name for name, own_ns in steps_ns.items() if own_ns == step_ns]
    whose = "the timestamps" if len(names) == len(heard) else f"the timestamps of {', '.join(names)}"
    return (
        f"{whose} have a resolution of {duration(step_ns)}, which adds {duration(step_ns / STEPS_PER_SIGMA, 2)} to "
        f"their standard deviation{cause}"
    )


def _doubt_about_unit(sample: Sequence[Stamps], counter: Counter, listed: Listed, where: str) -> Warnings | None:
    """Return a warning if the timestamps seem to be in a unit 1,000 times larger than their column says.

    With that mistake, a transmission's timestamps differ by at most a thousandth of the travel time across the network.
    However, the same happens if the transmitter is equally far from all receivers, so this alone gives only a warning.

    Raises:
        CaptureError: the timestamps are also plausible Unix times in the larger unit, which confirms the mistake.
    """
    judged = [stamps for stamps in sample if len(stamps) >= FEWEST_RECEIVERS]
    if counter.column not in _COARSER_UNITS or not judged:
        return None
    unit_ns = float(counter.unit_ns) * _NEXT_UNIT
    close = 0
    for stamps in judged:
        # Twice the crossing time leaves room for noise.
        if float(max(stamps.values()) - min(stamps.values())) * unit_ns < 2 * crossing_time_ns(listed, stamps):
            close += 1
    if 2 * close <= len(judged):
        return None
    unit, column = _COARSER_UNITS[counter.column]
    doubt = f"the time differences are far too small for the receivers' distances: {counter.column} may be in {unit}"
    if column:
        doubt += f"; if so, name the column {column}"
    if _UNIX_TIME_S[0] < float(max(judged[0].values())) * unit_ns / 1e9 < _UNIX_TIME_S[1]:
        raise CaptureError(f"{where}: {doubt}")
    return {WarningCode.STAMP_UNIT: doubt}

"""What stamps show before any is located: the step to which they were rounded, and a unit that is not the column's."""

import logging
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import islice
from typing import Final

import numpy as np

from heimdall.errors import CaptureError
from heimdall.geo.paths import SPEED_IN_AIR_M_S, earth_centred_m
from heimdall.stamps.counters import FRACTIONS_BELOW_NS, Counter, Exact
from heimdall.stamps.receptions import FEWEST_STAMPS, Reception
from heimdall.wire.job import Arrival, Arrivals
from heimdall.wire.time import NANOSECONDS

logger = logging.getLogger(__name__)

Stamps = Mapping[str, Exact]
"""Of one transmission: receiver's id → stamp, in the column's unit."""

Listed = Mapping[str, Reception]
"""Receiver's id → its fields."""

SURVEYED: Final = 300
"""Transmissions that are examined for rounding. Chosen to give each receiver several stamps, within some 10 ms."""
STEPS_PER_SIGMA: Final = math.sqrt(12)
"""An error that is spread evenly over a step has the standard deviation step/√12."""
_BY_CHANCE: Final = 1e-4
"""Stamps are taken for rounded if exact ones would look like them more rarely than this. It is lenient, because a wrong
verdict only widens the ellipses."""
_NEGLIGIBLE: Final = 0.1
"""A rounding error below this share of the clock's sigma adds less than 0.5 % to it."""
_SPREADSHEET_DIGITS: Final = 15
_UNIX_TIME_S: Final = (1e9, 4e9)
"""The years 2001 to 2096."""
_COARSER_UNITS: Final = {"arrival_ns": ("microseconds", "arrival_us"), "arrival_us": ("milliseconds", "")}
_NEXT_UNIT: Final = 1000


@dataclass(frozen=True, slots=True)
class Resolution:
    """What a sample of the stamps shows.

    Attributes:
        sigma_ns: receiver's id → standard deviation of its rounding, where that matters.
        note: says so.
        doubts: the warning about the stamps' unit, by its code.
    """

    sigma_ns: Mapping[str, float] = field(default_factory=dict)
    note: str | None = None
    doubts: Mapping[str, str] | None = None


def resolution_of(sample: Sequence[Stamps], counter: Counter, listed: Listed, where: str) -> Resolution:
    """Examine the stamps of some transmissions.

    Raises:
        CaptureError: their step is longer than a signal takes across the receivers, or they are in another unit.
    """
    by_receiver: dict[str, list[Exact]] = {}
    for stamps in sample:
        for name, stamp in stamps.items():
            by_receiver.setdefault(name, []).append(stamp)
    every = [stamp for own in by_receiver.values() for stamp in own]
    if not any(every):
        return Resolution()
    unit_ns = float(counter.unit_ns)
    step, cause = _step(every)
    step_ns = step * unit_ns
    # Receivers at one site have no crossing time; that is for the model to say.
    crossing_ns = crossing_time_ns(listed, by_receiver) or math.inf
    if step_ns > crossing_ns:
        raise CaptureError(
            f"{where}: {counter.column} has steps of {duration(step_ns)}, such as {max(every)}, and a signal crosses "
            f"the receivers in {duration(crossing_ns)}: no position is left in it{cause}"
        )
    steps_ns = dict.fromkeys(listed, step_ns)
    for name, own in by_receiver.items():
        # Longer steps of one receiver are the transmissions' schedule: differences may be stated against it.
        if step_ns < (own_ns := _step(own)[0] * unit_ns) < crossing_ns:
            steps_ns[name] = own_ns
    coarse = {name: step for name, step in steps_ns.items() if _matters(step, listed[name].get("time_sigma_ns"))}
    return Resolution(
        {name: step / STEPS_PER_SIGMA for name, step in coarse.items()},
        _note({name: step for name, step in coarse.items() if name in by_receiver}, by_receiver.keys(), cause),
        _doubt_about_unit(sample, counter, listed, where),
    )


class Rounding:
    """The rounding of stamps that are jobs already, such as uplinks. What a table's reader has allowed for stays."""

    def __init__(self) -> None:
        self._sample: list[Stamps] = []
        self._listed: dict[str, Reception] = {}
        self._surveyed = 0
        self._found: Resolution | CaptureError = Resolution()
        self._said: str | None = None

    @property
    def matters(self) -> bool:
        """Whether `widened` may do anything."""
        return isinstance(self._found, CaptureError) or bool(self._found.sigma_ns)

    def survey(self, jobs: Iterable[Arrivals]) -> None:
        """Learn from more jobs."""
        for job in islice(jobs, SURVEYED - len(self._sample)):
            self._sample.append({one.id: Decimal(repr(one.arrival_ns)) for one in job.receivers})
            self._listed.update((one.id, vars(one)) for one in job.receivers)
        if len(self._sample) > 2 * self._surveyed:
            self._surveyed = len(self._sample)
            try:  # Their unit is the wire's, which leaves no doubt about it.
                self._found = resolution_of(self._sample, Counter("the stamp", 1, None), self._listed, "rounded stamps")
            except CaptureError as error:
                self._found = error

    def widened(self, job: Arrivals) -> Arrivals:
        """The job, with stamps whose sigmas cover the rounding. Raises CaptureError if that leaves no position."""
        if isinstance(found := self._found, CaptureError):
            raise CaptureError(str(found))
        # A table's sigmas have been through the same arithmetic, but for its last digits.
        lacking = [1.01 * _allowed_for_ns(one) < found.sigma_ns.get(one.id, 0.0) for one in job.receivers]
        if not any(lacking):
            return job
        if found.note not in {None, self._said}:
            self._said = found.note
            logger.warning("%s", found.note)
        arrivals = [
            one.model_copy(update={"arrival_sigma_ns": math.hypot(one.arrival_sigma_ns or 0.0, found.sigma_ns[one.id])})
            if lacks
            else one
            for one, lacks in zip(job.receivers, lacking, strict=True)
        ]
        return job.model_copy(update={"receivers": arrivals})


def _allowed_for_ns(one: Arrival) -> float:
    """The rounding that a stamp's sigma covers. A whole nanosecond may have its fraction in `time_error_ns`."""
    has_fraction = one.time_error_ns is not None and abs(one.arrival_ns) >= FRACTIONS_BELOW_NS
    return max(one.arrival_sigma_ns or 0.0, has_fraction / STEPS_PER_SIGMA)


def duration(time_ns: float, digits: int = 3) -> str:
    """A time in the unit that suits it, such as `2.9 µs`."""
    rounded_ns = float(f"{time_ns:.{digits}g}")
    size, unit = next((one for one in ((1e9, "s"), (1e6, "ms"), (1e3, "µs")) if rounded_ns >= one[0]), (1, "ns"))
    return f"{rounded_ns / size:g} {unit}"


def crossing_time_ns(listed: Listed, ids: Iterable[str]) -> float:
    """About the time that a signal takes across these receivers: along the diagonal of the box around them."""
    places = np.array(
        [(at.latitude, at.longitude, at.altitude_m) for at in (listed[one]["geolocation"] for one in ids)]
    )
    return float(np.linalg.norm(np.ptp(earth_centred_m(*places.T), axis=0))) / SPEED_IN_AIR_M_S * NANOSECONDS


def _step(stamps: Sequence[Exact]) -> tuple[float, str]:
    """The step of rounded stamps, in their unit, and what may have rounded them."""
    distinct = {Decimal(stamp) for stamp in stamps if stamp}  # 0 stands for no stamp, or is the origin.
    if not distinct:
        return 0.0, ""
    last_digit = min(int(one.as_tuple().exponent) for one in distinct)
    common = math.gcd(*(int(one.scaleb(-last_digit)) for one in distinct))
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
        return step, "; it was stored as floating point: keep the column as text or 64-bit integers"
    if last_digit > 0 or largest.adjusted() - round(math.log10(step)) == _SPREADSHEET_DIGITS - 1:
        return step, "; a spreadsheet may have rounded it: import the column as text, or count from a nearer origin"
    return step, ""


def _is_no_chance(ratio: float, count: int) -> bool:
    """Whether `count` stamps are too many to fall by chance on steps that are `ratio` times as long as their own."""
    return count >= FEWEST_STAMPS and ratio**-count < _BY_CHANCE


def _is_float(stamp: Decimal) -> bool:
    """Whether the nearest float agrees with a stamp in all digits but its final zeros."""
    last_digit = int(stamp.normalize().as_tuple().exponent)
    return 2 * abs(Decimal(float(stamp)) - stamp) <= Decimal(1).scaleb(last_digit)


def _matters(step_ns: float, clock_sigma_ns: float | None) -> bool:
    """Without a clock's sigma to compare with, whole nanoseconds count as exact."""
    return step_ns / STEPS_PER_SIGMA > _NEGLIGIBLE * clock_sigma_ns if clock_sigma_ns else step_ns > 1


def _note(steps_ns: Mapping[str, float], heard: Collection[str], cause: str) -> str | None:
    if not steps_ns:
        return None
    step_ns = max(steps_ns.values())
    names = [name for name, own_ns in steps_ns.items() if own_ns == step_ns]
    whose = "the stamps" if len(names) == len(heard) else f"the stamps of {', '.join(names)}"
    return (
        f"{whose} have a resolution of {duration(step_ns)}, which adds {duration(step_ns / STEPS_PER_SIGMA, 2)} to "
        f"their sigma{cause}"
    )


def _doubt_about_unit(sample: Sequence[Stamps], counter: Counter, listed: Listed, where: str) -> dict[str, str] | None:
    """Stamps in the next coarser unit differ by at most a thousandth of the time that a signal takes to cross.

    True stamps do so only for a transmitter that is equally far from all receivers. So the table is refused only if its
    stamps are also Unix time in that unit.
    """
    judged = [stamps for stamps in sample if len(stamps) >= FEWEST_STAMPS]
    if counter.column not in _COARSER_UNITS or not judged:
        return None
    unit_ns = float(counter.unit_ns) * _NEXT_UNIT
    close = 0
    for stamps in judged:
        # Twice the crossing time leaves room for noise.
        close += float(max(stamps.values()) - min(stamps.values())) * unit_ns < 2 * crossing_time_ns(listed, stamps)
    if 2 * close <= len(judged):
        return None
    unit, column = _COARSER_UNITS[counter.column]
    doubt = f"the stamps differ far less than the receivers' distances allow: {counter.column} may hold {unit}"
    doubt += f"; if so, name the column {column}" if column else ""
    if _UNIX_TIME_S[0] < float(max(judged[0].values())) * unit_ns / 1e9 < _UNIX_TIME_S[1]:
        raise CaptureError(f"{where}: {doubt}")
    return {"stamp_unit": doubt}

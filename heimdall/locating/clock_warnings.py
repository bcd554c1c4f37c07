"""Identify the faulty receiver clock when measured time differences are physically impossible.

Correlation peaks are searched for up to the delay of the longest baseline plus a sky-wave detour. That range is wider
than necessary for closer receivers and for other propagation modes. A peak that a clock error has moved to an
impossible delay can therefore still be found.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from heimdall.dsp.arrival.searching.fading import Company
from heimdall.dsp.arrival.searching.faults import Fault
from heimdall.geo.sites import separations_m
from heimdall.locating.signal_warnings import Row
from heimdall.model.arrival_columns import clock_sigma_ns
from heimdall.model.contract.timing import Timing
from heimdall.model.measures import ARRIVAL_FIGURES, ARRIVALS, FAULTS, SIGNAL
from heimdall.model.propagation import SHORT_WAVE_HZ, PathPrior
from heimdall.model.stated_arrivals import ECHO_NS, SKY_WAVE_NS, greatest_difference_ns
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

CLOCK_WARNING_FLAGS: Final = {"clock_offset": "inconsistent"}
"""Maps each warning code to the flag that is set with it."""
_PEAK_SHARE: Final = 0.5
"""Largest shift of a correlation peak that noise can cause, as a fraction of the peak's width (1/bandwidth).

A fixed bound is used because the measured timing uncertainties are not stored with cached model outputs.
"""
_NS_PER_MS: Final = 1e6


class _Conflict(NamedTuple):
    """The ids of two receivers whose times of arrival differ by `excess_ns` more than is possible."""

    excess_ns: float
    early: str
    late: str


def clock_warnings(
    row: Row, used: Mapping[int, Receiver], timing: Timing, prior: PathPrior, frequency_hz: float | None
) -> Iterator[tuple[str, str]]:
    """Yield a (code, message) warning if times of arrival measured from IQ differ by more than is possible.

    Args:
        row: the measurements for this fix.
        used: the receivers used in the fix, keyed by their row in the model's tensors.
        prior: the propagation that the fix assumes.
    """
    # The lag of another transmitter or of another correlation peak says nothing about a clock.
    if FAULTS not in row or row[SIGNAL].item(-1) == Company.SECOND_TRANSMITTER:
        return
    unambiguous = {index: used[index] for index in used if not int(row[FAULTS][0, index]) & Fault.AMBIGUOUS}
    by_sky = prior.propagation == "sky"
    conflicts = list(_conflicts(row, unambiguous, timing, SKY_WAVE_NS if by_sky else ECHO_NS))
    if not conflicts:
        return
    may_reflect = not by_sky and not prior.stated and (frequency_hz or 0.0) <= SHORT_WAVE_HZ[1]
    caveat = ", unless a sky wave explains it" if may_reflect else ""
    yield "clock_offset", f"{_describe(conflicts)}{caveat}: correct the clock, or measure it with `heimdall calibrate`"


def _conflicts(row: Row, receivers: Mapping[int, Receiver], timing: Timing, detour_ns: float) -> Iterator[_Conflict]:
    delays_ns = row[ARRIVALS][ARRIVAL_FIGURES.index("arrival_ns")].tolist()
    low_hz, high_hz = row[SIGNAL][:2].tolist()
    noise_ns = _PEAK_SHARE * NANOSECONDS / (high_hz - low_hz)
    for pair, apart_m in zip(combinations(receivers, 2), separations_m(tuple(receivers.values())), strict=True):
        early, late = sorted(pair, key=lambda index: delays_ns[index])
        sigma_ns = math.hypot(*(clock_sigma_ns(receivers[index], timing) for index in pair))
        possible_ns = greatest_difference_ns(apart_m, sigma_ns, detour_ns) + noise_ns
        if (excess_ns := delays_ns[late] - delays_ns[early] - possible_ns) > 0:
            yield _Conflict(excess_ns, receivers[early].id, receivers[late].id)


def _describe(conflicts: Sequence[_Conflict]) -> str:
    """Return a message that says which receiver's clock seems to be wrong.

    A conflict is a pair of receivers with an impossible time difference. If one receiver is part of every conflict, the
    message names that receiver. Otherwise it names the pair with the worst conflict.
    """
    worst = max(conflicts)
    offset = f"at least {worst.excess_ns / _NS_PER_MS:.3g} ms"
    share_late = all(conflict.late == worst.late for conflict in conflicts)
    share_early = all(conflict.early == worst.early for conflict in conflicts)
    if share_late and not share_early:
        return f"the timestamps of {worst.late} are {offset} late"
    if share_early and not share_late:
        return f"the timestamps of {worst.early} are {offset} early"
    return f"the timestamps of {worst.late} are {offset} late relative to those of {worst.early} (either may be wrong)"

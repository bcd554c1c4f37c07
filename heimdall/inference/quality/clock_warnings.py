"""Identify the faulty receiver clock when measured time differences are physically impossible.

Correlation peaks are searched for up to the delay of the longest baseline plus a sky-wave detour. That range is wider
than necessary for closer receivers and for other propagation modes. A peak that a clock error has moved to an
impossible delay can therefore still be found.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from heimdall.inference.features.propagation import may_be_sky_wave
from heimdall.inference.features.stated_arrivals import ECHO_NS, SKY_WAVE_NS, greatest_difference_ns
from heimdall.inference.quality.evidence import Evidence
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.arrival.searching.measurement.fading import Company
from heimdall.numerics.geo.sites import separations_m
from heimdall.wire.time import NANOSECONDS

_PEAK_SHARE: Final = 0.5
"""Largest shift of a correlation peak that noise can cause, as a fraction of the peak's width (1/bandwidth)."""
_NS_PER_MS: Final = 1e6


class _Conflict(NamedTuple):
    """The ids of two receivers whose times of arrival differ by `excess_ns` more than is possible."""

    excess_ns: float
    early: str
    late: str


def impossible_delays(evidence: Evidence) -> str | None:
    """Return the cause and the cure if times of arrival measured from IQ differ by more than is possible.

    Supplied timestamps are checked before solving instead.
    """
    measured, job, prior = evidence.measured, evidence.job, evidence.prior
    # The lag of another transmitter or of another correlation peak says nothing about a clock.
    if measured.signal is None or measured.signal.company == Company.SECOND_TRANSMITTER:
        return None
    ambiguous = measured.having(Fault.AMBIGUOUS)
    compared = [index for index, is_used in enumerate(evidence.used) if is_used and index not in ambiguous]
    by_sky = prior.propagation == "sky"
    low_hz, high_hz = measured.signal.band_hz
    allowance_ns = (SKY_WAVE_NS if by_sky else ECHO_NS) + _PEAK_SHARE * NANOSECONDS / (high_hz - low_hz)
    if not (conflicts := list(_conflicts(evidence, compared, allowance_ns))):
        return None
    cause = f"{_describe(conflicts)}: correct the clock, or measure it with `heimdall calibrate`"
    may_reflect = not (by_sky or prior.stated) and may_be_sky_wave(None, job.center_frequency_hz, is_measured=True)
    return f"{cause}. If a sky wave explains it, set the propagation to `sky`" if may_reflect else cause


def _conflicts(evidence: Evidence, compared: Sequence[int], allowance_ns: float) -> Iterator[_Conflict]:
    receivers, delays_ns, sigmas_ns = evidence.receivers, evidence.measured.delay_ns, evidence.measured.sigma_ns
    apart_m = separations_m(tuple(receivers[index] for index in compared))
    for pair, chord_m in zip(combinations(compared, 2), apart_m, strict=True):
        early, late = sorted(pair, key=delays_ns.__getitem__)
        possible_ns = greatest_difference_ns(chord_m, math.hypot(sigmas_ns[early], sigmas_ns[late]), allowance_ns)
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

"""The columns of jobs that state their times of arrival, without the stamps that no position could explain. Pure."""

import math
from collections import Counter
from collections.abc import Sequence
from itertools import combinations, starmap
from operator import gt, sub
from typing import Final

import numpy as np

from heimdall.geo.paths import MEAN_RADIUS_M, SPEED_IN_AIR_M_S
from heimdall.geo.sites import separations_m, shared_sites
from heimdall.jobs.recording import IqCapture
from heimdall.model.arrival_columns import Columns, clock_sigma_ns
from heimdall.model.contract.timing import Timing
from heimdall.model.propagation import SHORT_WAVE_HZ
from heimdall.model.receiver_rows import Item

_NAMES: Final = ("arrival_ns", "arrival_sigma_ns", "time_sigma_ns", "arrival_heard")
STATED_DELAY: Final = "stated_delay_ns"
"""A column beside the contract's: the delay for the result, also of a stamp that is left out."""

_NS_PER_M: Final = 1e9 / SPEED_IN_AIR_M_S
_STAMP_SIGMAS: Final = 6.0
"""A normal error exceeds this in 2 of 10⁹ pairs. Smaller faults are for the solver, which tests all stamps at once."""
ECHO_NS: Final = 30e3
"""A detour of 9 km, for a receiver that hears only a reflection; the search in IQ allows the same."""
SKY_WAVE_NS: Final = 5e6
"""Two hops at a height of 375 km arrive at most this long after a ground wave."""
_FLATTENING_ALLOWANCE: Final = 1.01
"""Arcs on the ellipsoid differ from those on a sphere by less than this factor."""


def stated_columns(items: Sequence[Item], channels: Sequence[int], timing: Timing) -> Columns:
    """The columns (B, R) of jobs whose receivers have the same channels. No echo is known, so tilts are 0."""
    values = np.array([_figures(item, channels, timing) for item in items]).transpose(1, 0, 2)
    columns = dict(zip(_NAMES, values, strict=True))
    delay_ns, heard = columns["arrival_ns"], columns["arrival_heard"]
    delay_ns -= (delay_ns * heard).sum(axis=1, keepdims=True) / np.maximum(heard.sum(axis=1, keepdims=True), 1.0)
    return columns | {"arrival_ns": delay_ns * heard, "arrival_tilt_ns": 0.0 * heard, STATED_DELAY: delay_ns}


def _figures(item: Item, channels: Sequence[int], timing: Timing) -> list[list[float]]:
    """The values of `_NAMES` for each receiver of one job."""
    capture = item.capture
    stated = capture.arrivals
    assert stated is not None, "items of one group have the same number of samples: all have IQ, or none"
    receivers = item.rows.of(capture.receivers)
    delay_ns = [stated.delay_ns[channel] - (capture.receivers[channel].time_error_ns or 0.0) for channel in channels]
    sigma_ns = [stated.sigma_ns[channel] for channel in channels]
    clock_ns = [clock_sigma_ns(receiver, timing) for receiver in receivers]
    heard = [1.0] * len(channels)
    apart_m = separations_m(receivers)
    differences_m = map(abs, starmap(sub, combinations([one / _NS_PER_M for one in delay_ns], 2)))
    if any(map(gt, differences_m, apart_m)):
        errors_ns = list(map(math.hypot, sigma_ns, clock_ns))
        for index in _impossible(delay_ns, errors_ns, apart_m, _detour_ns(capture)):
            # A model that does not read `arrival_heard` sees a stamp that says nothing, as for IQ without the signal.
            heard[index], sigma_ns[index] = 0.0, max(apart_m) * _NS_PER_M + ECHO_NS
    for site in shared_sites(receivers):
        # They share their echoes, and often their clock: together they weigh as much as one.
        widening = math.sqrt(max(sum(heard[index] for index in site), 1.0))
        for index in site:
            sigma_ns[index] *= widening
            clock_ns[index] *= widening
    return [delay_ns, sigma_ns, clock_ns, heard]


def _detour_ns(capture: IqCapture) -> float:
    """How much longer than the direct path a signal's path may be."""
    propagation = capture.transmitter.propagation if capture.transmitter else None
    may_reflect = propagation is None and 0 < (capture.center_frequency_hz or 0) <= SHORT_WAVE_HZ[1]
    return SKY_WAVE_NS if may_reflect or propagation == "sky" else ECHO_NS


def greatest_difference_ns(chord_m: float, sigma_ns: float, detour_ns: float) -> float:
    """The most by which the times of arrival at two receivers can differ.

    Args:
        chord_m: the straight distance between the receivers.
        sigma_ns: the standard deviation of the difference.
        detour_ns: how much longer than the direct path a signal's path may be.
    """
    arc_m = max(2 * MEAN_RADIUS_M * math.asin(min(chord_m / (2 * MEAN_RADIUS_M), 1.0)), chord_m)
    return _FLATTENING_ALLOWANCE * arc_m * _NS_PER_M + detour_ns + _STAMP_SIGMAS * sigma_ns


def _impossible(
    delay_ns: Sequence[float], sigma_ns: Sequence[float], apart_m: Sequence[float], detour_ns: float
) -> set[int]:
    """The receivers whose stamps contradict most of the others.

    Two stamps contradict each other if they differ by more than the signal needs from one receiver to the other.
    """
    conflicts = []
    for (a, b), chord_m in zip(combinations(range(len(delay_ns)), 2), apart_m, strict=True):
        possible_ns = greatest_difference_ns(chord_m, math.hypot(sigma_ns[a], sigma_ns[b]), detour_ns)
        if abs(delay_ns[a] - delay_ns[b]) > possible_ns:
            conflicts.append((a, b))
    left_out: set[int] = set()
    while counts := Counter(index for pair in conflicts if left_out.isdisjoint(pair) for index in pair):
        most = max(counts.values())
        if 2 * most <= len(delay_ns) - len(left_out) - 1:  # Either side may be wrong; the solver can tell.
            break
        left_out |= {index for index, count in counts.items() if count == most}
    return left_out

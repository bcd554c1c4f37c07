"""Compute the feature columns of jobs that supply times of arrival, excluding physically impossible ones."""

import math
from collections import Counter
from collections.abc import Sequence
from itertools import combinations, starmap
from operator import gt, sub
from typing import Final

import numpy as np

from heimdall.inference.contract.timing import Timing
from heimdall.inference.features.arrival_columns import ECHO_BASELINES, Columns, clock_sigma_ns
from heimdall.inference.features.propagation import may_be_sky_wave
from heimdall.inference.features.receiver_rows import AssignedCapture
from heimdall.inference.parsing.recording import IqCapture
from heimdall.numerics.geo.paths import MEAN_RADIUS_M, SPEED_IN_AIR_M_S
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, separations_m, shared_sites

_NAMES: Final = ("arrival_ns", "arrival_sigma_ns", "time_sigma_ns", "arrival_heard")
STATED_DELAY: Final = "stated_delay_ns"
"""Name of an extra column with the relative times of arrival to report in the result.

The column also covers receivers that were excluded from the fix.
"""

_NS_PER_M: Final = 1e9 / SPEED_IN_AIR_M_S
_STAMP_SIGMAS: Final = 6.0
"""Noise margin for deciding that two timestamps are impossibly far apart, in standard deviations.

Gaussian noise exceeds this margin in 2 of 10⁹ pairs. Smaller errors are left to the solver, which tests all timestamps
jointly.
"""
ECHO_NS: Final = 30e3
"""Largest multipath delay to allow for, which is a detour of 9 km. The lag search in IQ uses the same value."""
SKY_WAVE_NS: Final = 5e6
"""Largest delay of a sky wave behind the ground wave: two hops at a height of 375 km."""
_FLATTENING_ALLOWANCE: Final = 1.01
"""Upper bound on the ratio of an arc's length on the WGS84 ellipsoid to its spherical approximation."""


def stated_columns(items: Sequence[AssignedCapture], channels: Sequence[int], timing: Timing) -> Columns:
    """Return the (batch, receiver) timing columns for jobs that supply times of arrival.

    All jobs must use the same channels. The spectral tilt is 0, since multipath cannot be measured without IQ.
    """
    values = np.array([_figures(item, channels, timing) for item in items]).transpose(1, 0, 2)
    columns = dict(zip(_NAMES, values, strict=True))
    delay_ns, heard = columns["arrival_ns"], columns["arrival_heard"]
    delay_ns -= (delay_ns * heard).sum(axis=1, keepdims=True) / np.maximum(heard.sum(axis=1, keepdims=True), 1.0)
    return columns | {"arrival_ns": delay_ns * heard, "arrival_tilt_ns": 0.0 * heard, STATED_DELAY: delay_ns}


def _figures(item: AssignedCapture, channels: Sequence[int], timing: Timing) -> list[list[float]]:
    """Return one job's delays, arrival sigmas, clock sigmas and validity flags, each with one value per receiver."""
    capture = item.capture
    stated = capture.arrivals
    assert stated is not None, "items of one group have the same number of samples: all have IQ, or none"
    receivers = item.rows.of(capture.receivers)
    delay_ns = [stated.delay_ns[channel] - (capture.receivers[channel].time_error_ns or 0.0) for channel in channels]
    sigma_ns = [stated.sigma_ns[channel] for channel in channels]
    clock_ns = [clock_sigma_ns(receiver, timing) for receiver in receivers]
    heard = [1.0] * len(channels)
    apart_m = separations_m(receivers)
    differences_m = map(abs, starmap(sub, combinations([delay / _NS_PER_M for delay in delay_ns], 2)))
    if any(map(gt, differences_m, apart_m, strict=True)):
        errors_ns = list(map(math.hypot, sigma_ns, clock_ns, strict=True))
        for index in _left_out(capture, delay_ns, errors_ns, apart_m):
            # A huge sigma makes the timestamp harmless even for a model that does not read `arrival_heard`.
            heard[index], sigma_ns[index] = 0.0, max(apart_m) * _NS_PER_M + ECHO_NS
    for site in shared_sites(receivers):
        # Co-located receivers share their multipath and often their clock, so together they weigh as one.
        widening = math.sqrt(max(sum(heard[index] for index in site), 1.0))
        for index in site:
            sigma_ns[index] *= widening
            clock_ns[index] *= widening
    return [delay_ns, sigma_ns, clock_ns, heard]


def _left_out(
    capture: IqCapture, delay_ns: Sequence[float], sigma_ns: Sequence[float], apart_m: Sequence[float]
) -> set[int]:
    """Return the indices of the timestamps that neither multipath nor a sky wave can explain."""
    if may_be_sky_wave(capture.transmitter, capture.center_frequency_hz, is_measured=False):
        return _impossible(delay_ns, sigma_ns, apart_m, SKY_WAVE_NS)
    if (echo_ns := ECHO_BASELINES * max(apart_m) * _NS_PER_M) < ECHO_NS:
        suspects = _impossible(delay_ns, sigma_ns, apart_m, echo_ns)
        # This limit is only a guess, so it must not cost the job its fix.
        if len(delay_ns) - len(suspects) >= FEWEST_RECEIVERS and _stand_apart(suspects, delay_ns):
            return suspects
    return _impossible(delay_ns, sigma_ns, apart_m, ECHO_NS)


def _stand_apart(suspects: set[int], delay_ns: Sequence[float]) -> bool:
    """Return whether these timestamps are farther from all others than those are from each other.

    If not, as when half of the receivers are late, the suspects may be the healthy ones.
    """
    others = [delay for index, delay in enumerate(delay_ns) if index not in suspects]
    gaps = [abs(delay_ns[index] - other) for index in suspects for other in others]
    return len(others) > len(suspects) > 0 and min(gaps) > max(others) - min(others)


def greatest_difference_ns(chord_m: float, sigma_ns: float, detour_ns: float) -> float:
    """Return the largest physically possible difference between the times of arrival at two receivers.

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
    """Return the indices of the receivers whose timestamps conflict with most of the other timestamps.

    Two timestamps conflict if they differ by more than the signal's travel time between the receivers, plus margins.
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

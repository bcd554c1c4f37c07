"""Compensate samples for calibrated clock drift and frequency offset."""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from heimdall.inputs.receivers.listed import clock_of, listed
from heimdall.numerics.signal.streamed import Oscillator
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

_NEGLIGIBLE_SIGMAS: Final = 0.3
"""Largest clock drift within a recording that is left uncompensated, as a fraction of the timing sigma.

The worst case is a burst at either end of the recording, whose timing variance then grows by 0.3² = 9 %.
"""
_NEGLIGIBLE_SAMPLES: Final = 0.125
"""Largest clock drift, in samples, that is left uncompensated. More would smear the correlation peak."""


def oscillators_of(
    receivers: Sequence[Receiver], middle_ns: int, length: int, rate_hz: float, center_frequency_hz: float | None
) -> tuple[list[Oscillator], list[Receiver]]:
    """Return the drift and frequency corrections for each receiver's samples, and updated receivers.

    The clocks of the updated receivers describe only the error that remains after these corrections.
    """
    duration_ns = round(length / rate_hz * NANOSECONDS)
    start_ns, oscillators, steadied = middle_ns - duration_ns // 2, [], []
    for receiver in receivers:
        oscillator, clock = Oscillator(), clock_of(receiver)
        if clock is not None:
            # Between its knots, a clock is straight.
            since_ns = np.array([0, duration_ns // 2, duration_ns, *clock.knots_ns(start_ns, duration_ns)]).round()
            since_ns = np.unique(since_ns).astype(np.int64)
            late_ns = np.array([clock.error_ns(start_ns + at) for at in since_ns.tolist()]) - clock.error_ns(middle_ns)
            sigma_ns = receiver.time_sigma_ns or clock.scatter_ns or math.inf
            if np.abs(late_ns).max() > min(_NEGLIGIBLE_SIGMAS * sigma_ns, _NEGLIGIBLE_SAMPLES * NANOSECONDS / rate_hz):
                at, late = (np.array([since_ns - late_ns, late_ns]) * rate_hz / NANOSECONDS).tolist()
                oscillator = Oscillator(tuple(at), tuple(late))
                clock = clock.stopped(middle_ns)
            tuning_hz = 1e-6 * (clock.frequency_ppm or 0.0) * (center_frequency_hz or 0.0)
            oscillator, clock = oscillator._replace(tuning_hz=tuning_hz), replace(clock, frequency_ppm=None)
        oscillators.append(oscillator)
        steadied.append(listed(receiver, clock=clock))
    return oscillators, steadied

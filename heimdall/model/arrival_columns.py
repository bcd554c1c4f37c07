"""The columns of receiver features that hold times of arrival. Pure."""

from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.dsp.arrival.estimate import arrivals
from heimdall.model.contract.timing import Timing
from heimdall.wire.geo import Receiver

_NS: Final = 1e9

Columns = dict[str, NDArray[np.float64]]


def arrival_columns(
    samples: NDArray[np.complex64], sample_rate_hz: float, receivers: Sequence[Receiver], timing: Timing
) -> Columns:
    """Compute all columns that need `timing`, each float64 (R,).

    Args:
        samples: complex64 (R, N), with equal time stamps of the first samples.
        sample_rate_hz: of the samples.
        receivers: of the rows, with what is known of their clocks.
        timing: the contract's.
    """
    error_s = np.array([receiver.time_error_ns or 0.0 for receiver in receivers]) / _NS
    found = arrivals(samples, sample_rate_hz, timing.spec, error_s)
    return {
        "arrival_ns": found.lag_s * _NS,
        "arrival_sigma_ns": found.sigma_s * _NS,
        "arrival_tilt_ns": found.tilt_s * _NS,
        "arrival_coherence": found.coherence,
        "arrival_offset_hz": found.offset_hz,
        "arrival_heard": found.heard,
        "time_sigma_ns": np.array([_clock_sigma_ns(receiver, timing) for receiver in receivers]),
    }


def _clock_sigma_ns(receiver: Receiver, timing: Timing) -> float:
    stated = timing.time_sigma_ns if receiver.time_sigma_ns is None else receiver.time_sigma_ns
    assert stated is not None, "admission refuses a receiver that must state it and does not"
    return stated

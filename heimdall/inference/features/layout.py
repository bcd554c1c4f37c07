"""Decide whether a measured recording was misread: its receivers or its I and Q lie apart, or are miscounted.

Statistics of the samples only raise a suspicion. Another layout must then explain the recordings clearly better.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.contract.timing import Timing
from heimdall.inference.features.arrival_columns import ArrivalMeasurement, TimingJob, measure_arrivals
from heimdall.inference.parsing.recording import IqCapture
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.channel_layout import FRAMES, has_other_channel_count, is_one_stream, is_ramp
from heimdall.numerics.signal.channel_multiples import holds_divisor, holds_multiple
from heimdall.numerics.signal.layouts import Mistake, Rival, rivals, suspected_mistakes
from heimdall.wire.time import NANOSECONDS

_FAULTS: Final = {
    Mistake.PLANAR: Fault.PLANAR,
    Mistake.BACK_TO_BACK: Fault.BACK_TO_BACK,
    Mistake.CHANNEL_COUNT: Fault.OTHER_CHANNEL_COUNT,
}
_MOST_REORDERED: Final = 1 << 22
"""Most samples that are copied into other layouts. That is 32 MiB, and more than a message holds."""
_AS_COHERENT: Final = 0.9
"""Share of the declared layout's coherence that another needs, if it predicts the samples clearly better."""
_FAR_LESS_UNSHARED: Final = 1 / 3
"""Share of the power that the receivers do not have in common, to which another layout must otherwise reduce it."""
_LEAST_UNSHARED: Final = 0.005
"""Less of such power is no further evidence, because it depends on the band that the search has chosen."""


def with_layout_checked(
    measurement: ArrivalMeasurement, capture: IqCapture, channels: Sequence[int], job: TimingJob, timing: Timing
) -> ArrivalMeasurement:
    """Add the fault of a misread layout to a measurement that would give a fix."""
    lags = _lags_in_samples(measurement, capture, channels, job.sample_rate_hz)
    if len(lags) < FEWEST_RECEIVERS:
        return measurement
    first = round(measurement.signal.start_s * job.sample_rate_hz)
    end = first + min(round(measurement.signal.duration_s * job.sample_rate_hz), FRAMES)
    samples = capture.samples[:, first:end] if capture.streamed is None else capture.streamed.read(first, end)
    is_whole = capture.streamed is None and capture.windows == 1
    suspected = suspected_mistakes(samples)
    # Skipping samples folds a wide signal over itself, which looks like a second transmitter.
    if measurement.found.second_transmitter:
        suspected |= Mistake.BACK_TO_BACK | Mistake.CHANNEL_MULTIPLE
    # A part of a dataset shows only how many channels it has.
    may_reorder = is_whole and capture.samples.size <= _MOST_REORDERED
    possible = suspected if may_reorder else suspected & Mistake.CHANNEL_COUNT
    for rival in rivals(capture.samples if may_reorder else samples, possible) if possible else ():
        if _explains_better(rival, measurement, channels, job, timing):
            return _with_fault(measurement, _FAULTS[rival.mistake], len(channels))
    # A weak signal is hardly predictable in any layout. Its delays, and its receivers' phases, still show these two.
    # A folded signal bends the ramp.
    has_ramp = is_ramp(list(lags.values()), list(lags), len(capture.receivers))
    are_odd = has_ramp or measurement.found.second_transmitter or max(lags.values()) - min(lags.values()) < 1
    if (are_odd or Mistake.CHANNEL_COUNT in suspected) and has_other_channel_count(samples):
        return _with_fault(measurement, Fault.OTHER_CHANNEL_COUNT, len(channels))
    seems_one_stream = are_odd and is_one_stream(samples)
    if seems_one_stream and (_correlates_back_to_back(capture, channels, job, timing) if is_whole else has_ramp):
        return _with_fault(measurement, Fault.BACK_TO_BACK, len(channels))
    if (Mistake.CHANNEL_MULTIPLE in suspected and holds_multiple(samples, list(lags))) or holds_divisor(samples, lags):
        return _with_fault(measurement, Fault.OTHER_CHANNEL_COUNT, len(channels))
    return measurement


def _explains_better(
    rival: Rival, declared: ArrivalMeasurement, channels: Sequence[int], job: TimingJob, timing: Timing
) -> bool:
    """Return whether another layout is clearly better in one respect, and as good in the other.

    The two respects are how well a receiver's samples follow from their past, and how coherent the receivers are.
    """
    kept = [at for at, channel in enumerate(channels) if channel < len(rival.samples)]
    samples, receivers = rival.samples[[channels[at] for at in kept]], [job.receivers[at] for at in kept]
    other = _measured(replace(job, receivers=receivers), samples, timing)
    if other.columns["arrival_heard"].sum() < max(min(FEWEST_RECEIVERS, len(kept)), 2):
        return False
    ours, theirs = _coherence(declared, kept), _coherence(other, range(len(kept)))
    if rival.is_more_predictable:
        return theirs > _AS_COHERENT * ours
    return max(1 - theirs**2, _LEAST_UNSHARED) < _FAR_LESS_UNSHARED * (1 - ours**2)


def _coherence(measurement: ArrivalMeasurement, rows: Sequence[int]) -> float:
    """Return these receivers' mean coherence, without the highest, which is that of the reference with itself."""
    heard = measurement.columns["arrival_coherence"] * measurement.columns["arrival_heard"]
    return float(np.sort(heard[list(rows)])[:-1].mean())


def _measured(job: TimingJob, samples: NDArray[np.complex64], timing: Timing) -> ArrivalMeasurement:
    (measurement,) = measure_arrivals([replace(job, samples=samples, may_loop=False)], timing)
    return measurement


def _with_fault(measurement: ArrivalMeasurement, fault: Fault, count: int) -> ArrivalMeasurement:
    faults = {row: measurement.found.faults.get(row, Fault(0)) | fault for row in range(count)}
    return replace(measurement, found=replace(measurement.found, faults=faults))


def _lags_in_samples(
    measurement: ArrivalMeasurement, capture: IqCapture, channels: Sequence[int], rate_hz: float
) -> dict[int, float]:
    """Return the lag of each channel that detects the signal, as stored: with the clock error that the job states."""
    lags_ns, heard = (measurement.columns[name].tolist() for name in ("arrival_ns", "arrival_heard"))
    return {
        channel: (lag_ns + (capture.receivers[channel].time_error_ns or 0.0)) * rate_hz / NANOSECONDS
        for channel, lag_ns, is_heard in zip(channels, lags_ns, heard, strict=True)
        if is_heard
    }


def _correlates_back_to_back(capture: IqCapture, channels: Sequence[int], job: TimingJob, timing: Timing) -> bool:
    """In a correct recording, the other layout compares different times, and finds nothing in common."""
    other = capture.samples.T.reshape(capture.samples.shape)[list(channels)]
    return bool(_measured(job, other, timing).columns["arrival_heard"].sum() >= FEWEST_RECEIVERS)

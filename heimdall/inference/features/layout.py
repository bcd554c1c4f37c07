"""Decide whether the channels of a measured recording were misread: they lie back to back, or are miscounted."""

from collections.abc import Sequence
from dataclasses import replace

from heimdall.inference.contract.timing import Timing
from heimdall.inference.features.arrival_columns import ArrivalMeasurement, TimingJob, measure_arrivals
from heimdall.inference.parsing.recording import IqCapture
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.channel_layout import FRAMES, has_other_channel_count, is_one_stream, is_ramp
from heimdall.wire.time import NANOSECONDS


def with_layout_checked(
    measurement: ArrivalMeasurement, capture: IqCapture, channels: Sequence[int], job: TimingJob, timing: Timing
) -> ArrivalMeasurement:
    """Add the fault of a misread layout. The delays are cheap to test, so they decide whether the samples are.

    Receivers count as back to back only if the delays, the samples and the other layout all show it.
    """
    lags = _lags_in_samples(measurement, capture, channels, job.sample_rate_hz)
    if len(lags) < FEWEST_RECEIVERS:
        return measurement
    # Skipping samples folds a wide signal over itself, which bends the ramp and looks like a second transmitter.
    has_ramp = is_ramp(list(lags.values()), list(lags), len(capture.receivers))
    if not (has_ramp or measurement.found.second_transmitter or max(lags.values()) - min(lags.values()) < 1):
        return measurement
    first = round(measurement.signal.start_s * job.sample_rate_hz)
    end = first + min(round(measurement.signal.duration_s * job.sample_rate_hz), FRAMES)
    samples = capture.samples[:, first:end] if capture.streamed is None else capture.streamed.read(first, end)
    if has_other_channel_count(samples):
        return _with_fault(measurement, Fault.OTHER_CHANNEL_COUNT, len(channels))
    if not is_one_stream(samples):
        return measurement
    is_whole = capture.streamed is None and capture.windows == 1
    if not (_correlates_back_to_back(capture, channels, job, timing) if is_whole else has_ramp):
        return measurement
    return _with_fault(measurement, Fault.BACK_TO_BACK, len(channels))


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
    (again,) = measure_arrivals([replace(job, samples=other, may_loop=False)], timing)
    return bool(again.columns["arrival_heard"].sum() >= FEWEST_RECEIVERS)

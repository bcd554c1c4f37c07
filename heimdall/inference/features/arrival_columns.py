"""Measure times of arrival in IQ, and return them as per-receiver feature columns for a model."""

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors.jobs import NonFiniteIq
from heimdall.inference.contract.timing import Timing
from heimdall.inference.features.propagation import may_be_sky_wave, stated_propagation
from heimdall.inference.features.receiver_rows import dead_channels
from heimdall.numerics.arrival.fixed_band.correlator import arrivals_in_parts, arrivals_together
from heimdall.numerics.arrival.recordings import AlignedRecordings, around
from heimdall.numerics.arrival.searching.comparison import SearchSpec
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.arrival.searching.found import FoundSignal
from heimdall.numerics.arrival.searching.search import find_signals
from heimdall.numerics.arrival.spec import ArrivalSpec, Band
from heimdall.numerics.geo.paths import SPEED_OF_LIGHT_M_S
from heimdall.numerics.geo.receiver_geometry import longest_baseline_m
from heimdall.numerics.signal.progress import report_progress
from heimdall.numerics.signal.streamed import StreamedSamples
from heimdall.wire.geo import Receiver
from heimdall.wire.result import Signal
from heimdall.wire.transmitter import Transmitter

_NS: Final = 1e9
_SPHERE_ERROR: Final = 1.005
"""Largest ratio of a distance on the WGS84 ellipsoid to its spherical approximation."""
_CLOCK_SIGMAS: Final = 4.0
"""Margin added to the correlation's lag search range for receiver clock errors, in standard deviations.

The offset between the two least accurate clocks exceeds this margin in 1 of 16,000 jobs.
"""
_ECHO_S: Final = 30e-6
"""Margin of the lag search for multipath and for the receivers' heights."""
ECHO_BASELINES: Final = 3.0
"""Largest plausible detour in a small network, in longest baselines. A longer path has met too many walls."""
_SKY_WAVE_S: Final = 2e-3
"""Margin of the lag search for sky waves: the extra delay of a reflection at a height of 300 km."""
_TOGETHER_SAMPLES: Final = 1 << 19
"""Maximum total number of IQ samples measured in one batch. More would not fit in the CPU cache."""
_ALIGNED: Final = 0.1
"""Largest known clock error for which the samples are not realigned, as a fraction of the lag search range.

Such a small error is simply subtracted from the measured time of arrival.
"""
_OSCILLATOR_ERROR: Final = 1e-6
"""Relative frequency error to allow for in each receiver. This is the tolerance of a TCXO."""
_MAX_OSCILLATOR_ERROR_HZ: Final = 250.0
"""Cap on the frequency error allowed for in each receiver. Search time grows with the range of offsets."""

Columns = dict[str, NDArray[np.float64]]


@dataclass(frozen=True, slots=True)
class TimingJob:
    """The recordings of one transmission, with the metadata needed to measure times of arrival.

    Attributes:
        samples: shape (R, N), in memory or in files. All rows start at the same timestamp.
        receivers: one receiver per row.
        windows: number of windows in the parent job, which share the signal search's compute budget.
        may_loop: whether to search for a looped signal too. That needs clocks that agree to within its period.
    """

    samples: NDArray[np.complex64] | StreamedSamples
    sample_rate_hz: float
    receivers: Sequence[Receiver]
    center_frequency_hz: float | None = None
    transmitter: Transmitter | None = None
    windows: int = 1
    may_loop: bool = True


@dataclass(frozen=True, slots=True)
class ArrivalMeasurement:
    """The times of arrival and the diagnostics that were measured in a job.

    Attributes:
        columns: the timing feature columns by name, each a float64 array with one value per receiver.
        signal: the band and the time span that were used.
        found: what the search has found, with the faults of the recordings by row.
    """

    columns: Columns
    signal: Signal
    found: FoundSignal


def measure_arrivals(jobs: Sequence[TimingJob], timing: Timing) -> list[ArrivalMeasurement]:
    """Measure the times of arrival in each job. No job's result depends on the others."""
    spec = None if timing.searches else timing.spec
    alike: dict[tuple[tuple[int, ...], float], list[int]] = defaultdict(list)
    found: dict[int, FoundSignal] = {}
    searches: dict[int, tuple[AlignedRecordings, SearchSpec]] = {}
    chosen = [_bands(job, timing) for job in jobs]
    for index, (job, (bands, source)) in enumerate(zip(jobs, chosen, strict=True)):
        if spec is None or source == "stated":
            searches[index] = _search_of(job, timing, bands)
        elif job.samples.size > _TOGETHER_SAMPLES or _needs_aligning(job.receivers, spec):
            found[index] = _in_parts(job, spec)
        else:
            alike[job.samples.shape, job.sample_rate_hz].append(index)
    found.update(zip(searches, _searched(list(searches.values())), strict=True))
    for ((count, length), rate), indices in alike.items():
        assert spec is not None
        step = _TOGETHER_SAMPLES // (count * length)
        for group in (indices[first : first + step] for first in range(0, len(indices), step)):
            errors_s = np.array([_time_errors_s(jobs[index].receivers) for index in group])
            estimates = arrivals_together([np.asarray(jobs[index].samples) for index in group], rate, spec, errors_s)
            found |= {
                i: FoundSignal(estimate, spec.edges_hz, (0, length))
                for i, estimate in zip(group, estimates, strict=True)
            }
    measured = [_measurement(job, timing, found[index], chosen[index][1]) for index, job in enumerate(jobs)]
    report_progress(1.0)
    return measured


def required_samples(
    timing: Timing,
    sample_rate_hz: float,
    receivers: Sequence[Receiver],
    center_frequency_hz: float | None = None,
    transmitter: Transmitter | None = None,
) -> int:
    """Return the minimum number of samples per receiver, including those lost by aligning the recordings."""
    minimum = timing.min_samples(sample_rate_hz)
    spread_s = _clock_spread_s(receivers)
    if not timing.searches:
        return minimum + (math.ceil(spread_s * sample_rate_hz) if spread_s > timing.spec.max_lag_s else 0)
    max_lag_s = _max_lag_s(timing, receivers, center_frequency_hz, transmitter)
    return minimum + math.ceil((spread_s + max_lag_s) * sample_rate_hz)


def clock_sigma_ns(receiver: Receiver, timing: Timing) -> float:
    """Return the standard deviation of a receiver's clock, falling back to the model contract's default."""
    stated = timing.time_sigma_ns if receiver.time_sigma_ns is None else receiver.time_sigma_ns
    assert stated is not None, "admission refuses a receiver that must state it and does not"
    return stated


def _measurement(job: TimingJob, timing: Timing, found: FoundSignal, source: str) -> ArrivalMeasurement:
    rate = job.sample_rate_hz
    columns = {
        "arrival_ns": found.arrivals.lag_s * _NS,
        "arrival_sigma_ns": found.arrivals.sigma_s * _NS,
        "arrival_tilt_ns": found.arrivals.tilt_s * _NS,
        "arrival_coherence": found.arrivals.coherence,
        "arrival_offset_hz": found.arrivals.offset_hz,
        "arrival_heard": found.arrivals.heard,
        "time_sigma_ns": np.array([clock_sigma_ns(receiver, timing) for receiver in job.receivers]),
    }
    start, stop = found.span
    signal = Signal(band_hz=found.band, start_s=start / rate, duration_s=(stop - start) / rate, source=source)
    return ArrivalMeasurement(columns, signal, found if found.arrivals.heard.all() else _naming_dead(job, found))


def _naming_dead(job: TimingJob, found: FoundSignal) -> FoundSignal:
    """Mark the receivers whose samples are constant. Of a streamed recording, only the middle is read for that."""
    samples, length = job.samples, job.samples.shape[1]
    if isinstance(samples, StreamedSamples):
        samples = samples.read(*around(length // 2, _TOGETHER_SAMPLES // len(samples), (0, length)))
    return replace(found, faults={**found.faults, **dict.fromkeys(dead_channels(samples), Fault.CONSTANT)})


def _bands(job: TimingJob, timing: Timing) -> tuple[tuple[Band, ...] | None, str]:
    """Return the frequency bands in which to measure times of arrival, and a label for their source.

    The label is "contract" for bands fixed by the model contract, and "stated" for a band given by the job. The
    contract takes precedence, because the model was made for its bands. If neither gives a band, return None and
    "found": the signal must then be searched for.
    """
    if timing.bands != "auto":
        return tuple(timing.bands), "contract"
    stated = job.transmitter.band_hz if job.transmitter else None
    if stated is None:
        return None, "found"
    return ((max(stated[0], -job.sample_rate_hz / 2), min(stated[1], job.sample_rate_hz / 2)),), "stated"


def _search_of(job: TimingJob, timing: Timing, bands: tuple[Band, ...] | None) -> tuple[AlignedRecordings, SearchSpec]:
    max_lag_s = _max_lag_s(timing, job.receivers, job.center_frequency_hz, job.transmitter)
    crossing_s = _crossing_s(job.receivers)
    unlikely_s = max(_ECHO_S - ECHO_BASELINES * crossing_s, 0.0) if timing.max_lag_s == "auto" else 0.0
    spec = SearchSpec(
        bands=bands,
        max_lag_s=max_lag_s,
        likely_lag_s=max_lag_s - unlikely_s,
        max_offset_hz=_max_offset_hz(timing, job.center_frequency_hz),
        clock_sigmas_s=tuple(clock_sigma_ns(receiver, timing) / _NS for receiver in job.receivers),
        false_alarm=timing.false_alarm,
        windows=job.windows,
        centre_hz=job.center_frequency_hz or 0.0,
        may_retune=timing.max_offset_hz == "auto",
        may_fly=stated_propagation(job.transmitter) == "line_of_sight",
        may_loop=job.may_loop,
        crossing_s=crossing_s,
    )
    return AlignedRecordings.aligned(job.samples, job.sample_rate_hz, np.array(_time_errors_s(job.receivers))), spec


def _searched(searches: Sequence[tuple[AlignedRecordings, SearchSpec]]) -> list[FoundSignal]:
    try:
        return find_signals(searches)
    except OverflowError as error:
        raise NonFiniteIq(
            "the power of the samples overflows: they lie far beyond full scale (±1). Check that the datatype is "
            "right, and that no file header, such as that of .npy, comes before the samples"
        ) from error


def _in_parts(job: TimingJob, spec: ArrivalSpec) -> FoundSignal:
    rate, errors_s = job.sample_rate_hz, np.array(_time_errors_s(job.receivers))
    if _needs_aligning(job.receivers, spec):
        recordings = AlignedRecordings.aligned(job.samples, rate, errors_s)
    else:
        recordings = AlignedRecordings.unaligned(job.samples, rate, errors_s)
    return FoundSignal(arrivals_in_parts(recordings, spec), spec.edges_hz, (0, recordings.length))


def _needs_aligning(receivers: Sequence[Receiver], spec: ArrivalSpec) -> bool:
    """Return whether the known clock errors could move an arrival outside the fixed lag search range."""
    spread_s = _clock_spread_s(receivers)
    return spread_s > _ALIGNED * spec.max_lag_s and spread_s + _crossing_s(receivers) > spec.max_lag_s


def _clock_spread_s(receivers: Sequence[Receiver]) -> float:
    errors_s = _time_errors_s(receivers)
    return max(errors_s, default=0.0) - min(errors_s, default=0.0)


def _time_errors_s(receivers: Sequence[Receiver]) -> list[float]:
    return [(receiver.time_error_ns or 0.0) / _NS for receiver in receivers]


def _max_lag_s(
    timing: Timing, receivers: Sequence[Receiver], center_frequency_hz: float | None, transmitter: Transmitter | None
) -> float:
    """Return the largest time difference of arrival to search for, after known clock errors are removed."""
    if timing.max_lag_s != "auto":
        return timing.max_lag_s
    clocks_ns = sorted(receiver.time_sigma_ns or timing.time_sigma_ns or 0.0 for receiver in receivers)[-2:]
    crossing_s = _crossing_s(receivers)
    sky_s = min(_SKY_WAVE_S, crossing_s) if may_be_sky_wave(transmitter, center_frequency_hz, is_measured=True) else 0.0
    return crossing_s + _CLOCK_SIGMAS * math.hypot(*clocks_ns) / _NS + _ECHO_S + sky_s


def _max_offset_hz(timing: Timing, center_frequency_hz: float | None) -> float:
    """Return the largest frequency offset between two receivers to search for."""
    if timing.max_offset_hz != "auto":
        return timing.max_offset_hz
    return 2 * min(_OSCILLATOR_ERROR * abs(center_frequency_hz or math.inf), _MAX_OSCILLATOR_ERROR_HZ)


def _crossing_s(receivers: Sequence[Receiver]) -> float:
    """Return the signal's travel time over the longest baseline between two receivers."""
    places = tuple((receiver.geolocation.latitude, receiver.geolocation.longitude) for receiver in receivers)
    return _SPHERE_ERROR * _longest_baseline_m(places) / SPEED_OF_LIGHT_M_S if places else 0.0


_longest_baseline_m = lru_cache(maxsize=256)(longest_baseline_m)

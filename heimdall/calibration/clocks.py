"""Correct jobs by their receivers' calibrated clocks. See docs/methods.md, "Clocks"."""

import math
import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self, TypeVar

import numpy as np

from heimdall.calibration.model import Clock
from heimdall.calibration.table import read_clocks
from heimdall.capture import Capture
from heimdall.dsp.resampling import resample
from heimdall.dsp.streamed import StreamedSamples
from heimdall.errors import CaptureError
from heimdall.iq import sample_bytes
from heimdall.wire.geo import Receiver
from heimdall.wire.job import Arrivals
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns

Job = TypeVar("Job", Capture, Arrivals)
AnyReceiver = TypeVar("AnyReceiver", bound=Receiver)

_ADVICE: Final = "calibrate with references that are nearer in time, or with a greater --max-age"
_SMEAR_SAMPLES: Final = 0.25
"""A recording whose drift adds up to more than this is resampled. Chosen so that its ends are within 1/8 sample."""
_HEADROOM: Final = 1.001
"""Keeps the largest sample below full scale after rounding to 16 bits."""


@dataclass(frozen=True, slots=True)
class Calibration:
    """The clocks that `heimdall calibrate` has estimated, by receiver id."""

    clocks: Mapping[str, Clock] = field(default_factory=dict)

    @classmethod
    def read(cls, path: str | os.PathLike[str] | None) -> Self:
        """Read the clocks in a receivers' table; there are none in other tables, in GeoJSON, or without a path.

        Raises:
            CaptureError: the file cannot be read, or a clock's cells are not valid.
        """
        return cls() if path is None else cls(read_clocks(Path(path), f"--receivers {path}"))

    def correct(self, job: Job) -> Job:
        """Add each clock's error to its receiver's `time_error_ns`, and its uncertainty to `time_sigma_ns`.

        Drift and mistuning are taken out of IQ.

        Raises:
            CaptureError: the job has no time, or the calibration does not hold at its time.
        """
        if not self.clocks or not any(one.id in self.clocks for one in job.receivers):
            return job
        if isinstance(job, Arrivals):
            return job.model_copy(update={"receivers": [self._stating(one, one.arrival_ns) for one in job.receivers]})
        if job.capture_time is None:
            raise CaptureError("the calibrated clocks need the time of the recording's first sample: give --time")
        middle_ns = parse_datetime_ns(job.capture_time) + round(job.duration_s / 2 * NANOSECONDS)
        receivers = [self._stating(one, middle_ns) for one in job.receivers]
        return replace(self._steadied(job, middle_ns), receivers=receivers)

    def _stating(self, receiver: AnyReceiver, stamp_ns: float) -> AnyReceiver:
        clock = self.clocks.get(receiver.id)
        if clock is None:
            return receiver
        error_ns, sigma_ns = clock.at(stamp_ns)
        true_ns = round(stamp_ns) - round(error_ns)
        if (beyond_ns := max(clock.from_ns - true_ns, true_ns - clock.until_ns)) > 0:
            raise CaptureError(
                f"the calibration of {receiver.id} holds from {format_datetime_ns(clock.from_ns)[:19]} to "
                f"{format_datetime_ns(clock.until_ns)[:19]}, and this is {beyond_ns / NANOSECONDS:,.1f} s outside: "
                + _ADVICE
            )
        if not math.isfinite(sigma_ns):
            when = format_datetime_ns(true_ns)[:19]
            raise CaptureError(
                f"the calibration of {receiver.id} has a long gap between references at {when}: {_ADVICE}"
            )
        stated = {"time_error_ns": (receiver.time_error_ns or 0.0) + error_ns}
        if clock.curve:
            own_ns = clock.scatter_ns if receiver.time_sigma_ns is None else receiver.time_sigma_ns
            stated["time_sigma_ns"] = math.hypot(own_ns, sigma_ns)
        return receiver.model_copy(update=stated)

    def _steadied(self, capture: Capture, middle_ns: int) -> Capture:
        """The samples at their true rate and frequency; the middle one keeps its time."""
        clocks = [self.clocks.get(one.id) for one in capture.receivers]
        drifts = [one.drift(middle_ns, capture.duration_s) if one else 0.0 for one in clocks]
        tunings = [
            1e-6 * (one.frequency_ppm or 0.0) * (capture.center_frequency or 0.0) if one else 0 for one in clocks
        ]
        length, rate = capture.length, capture.sample_rate
        if not any(tunings) and max(map(abs, drifts)) * length <= _SMEAR_SAMPLES:
            return capture
        if isinstance(capture.samples, StreamedSamples):
            smearing = [drift if abs(drift) * length > _SMEAR_SAMPLES else 0.0 for drift in drifts]
            return replace(capture, samples=capture.samples.steadied(smearing, tunings))
        samples = capture.array().copy()
        for row, drift, tuning_hz in zip(samples, drifts, tunings, strict=True):
            if abs(drift) * length > _SMEAR_SAMPLES:
                row[:] = resample(row[None], rate * (1 + drift), rate, first=-drift * length / 2, count=length)[0]
            row *= np.exp(2j * np.pi * tuning_hz / rate * np.arange(length)).astype(np.complex64)  # noqa: PLW2901
        if sample_bytes(capture.datatype) > sample_bytes("ci16_le"):
            return replace(capture, samples=samples, datatype="cf32_le", channels=None)
        # Integers stay as compact as they were; turned by 45°, a sample in a corner would clip.
        samples /= max(1.0, _HEADROOM * float(np.abs(samples.view(np.float32)).max()))
        return replace(capture, samples=samples, datatype="ci16_le", channels=None)

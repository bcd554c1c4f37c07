"""Apply a table of calibrated receiver clocks to jobs. See docs/methods.md, "Clocks"."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from heimdall.inputs.job.capture import Capture
from heimdall.inputs.receivers.clock import Clock
from heimdall.inputs.receivers.listed import clock_of, listed
from heimdall.inputs.receivers.table import read_clocks
from heimdall.wire.job import Arrivals
from heimdall.wire.text import abridged


@dataclass(frozen=True, slots=True)
class Calibration:
    """The receivers' clock errors, as estimated by `heimdall calibrate`.

    Attributes:
        clocks: the clock of each receiver, by its id.
    """

    clocks: Mapping[str, Clock] = field(default_factory=dict)

    def __repr__(self) -> str:
        return f"<Calibration of {abridged(self.clocks) or 'no receivers'}>"

    @classmethod
    def read(cls, path: str | os.PathLike[str] | None) -> Self:
        """Read the calibrated clocks from a receiver table.

        The calibration is empty if `path` is None, a GeoJSON file, or a table without clock columns.

        Raises:
            CaptureError: the file cannot be read, or a clock column has an invalid value.
        """
        return cls() if path is None else cls(read_clocks(Path(path)))

    def correct[Job: (Capture, Arrivals)](self, job: Job) -> Job:
        """Return a copy of the job, corrected for the errors of the calibrated clocks.

        Each clock's error is added to its receiver's `time_error_ns`, and its uncertainty to `time_sigma_ns`. IQ
        samples are also compensated for clock drift, wander and frequency offset. This calibration takes precedence
        over any clock already attached to a receiver.

        Raises:
            CaptureError: the job has no timestamp, or lies outside the period in which the calibration is valid.
        """
        clocks = self.clocks
        if not clocks or not any(receiver.id in clocks for receiver in job.receivers):
            return job
        if not isinstance(job, Arrivals):
            receivers = [
                listed(receiver, clock=clocks.get(receiver.id) or clock_of(receiver)) for receiver in job.receivers
            ]
            return replace(job, receivers=receivers).corrected()
        arrivals = [
            arrival.model_copy(update=clocks[arrival.id].stated(arrival, arrival.arrival_ns))
            if arrival.id in clocks
            else arrival
            for arrival in job.receivers
        ]
        return job.model_copy(update={"receivers": arrivals})

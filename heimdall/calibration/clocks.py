"""The calibrated clocks of a network, for jobs whose receivers do not carry them. See docs/methods.md, "Clocks"."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self, TypeVar

from heimdall.capture import Capture
from heimdall.receivers.clock import Clock
from heimdall.receivers.listed import clock_of, listed
from heimdall.receivers.table import read_clocks
from heimdall.wire.job import Arrivals

Job = TypeVar("Job", Capture, Arrivals)


@dataclass(frozen=True, slots=True)
class Calibration:
    """The clocks that `heimdall calibrate` has estimated.

    Attributes:
        clocks: the clock of each receiver, by its id.
    """

    clocks: Mapping[str, Clock] = field(default_factory=dict)

    @classmethod
    def read(cls, path: str | os.PathLike[str] | None) -> Self:
        """Read the clocks in a receivers' table; there are none in other tables, in GeoJSON, or without a path.

        Raises:
            CaptureError: the file cannot be read, or a clock's cells are not valid.
        """
        return cls() if path is None else cls(read_clocks(Path(path)))

    def correct(self, job: Job) -> Job:
        """Add each clock's error to its receiver's `time_error_ns`, and its uncertainty to `time_sigma_ns`.

        Drift, wander and mistuning are taken out of IQ. These clocks replace those that the receivers carry.

        Raises:
            CaptureError: the job has no time, or the calibration does not hold at its time.
        """
        clocks = self.clocks
        if not clocks or not any(one.id in clocks for one in job.receivers):
            return job
        if not isinstance(job, Arrivals):
            receivers = [listed(one, clock=clocks.get(one.id) or clock_of(one)) for one in job.receivers]
            return replace(job, receivers=receivers).corrected()
        arrivals = [
            one.model_copy(update=clocks[one.id].stated(one, one.arrival_ns)) if one.id in clocks else one
            for one in job.receivers
        ]
        return job.model_copy(update={"receivers": arrivals})

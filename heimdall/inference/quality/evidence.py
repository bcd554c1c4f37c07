"""The measurements and the model's outputs behind one fix, receiver by receiver."""

from collections.abc import Iterable, Mapping
from functools import cached_property
from itertools import compress

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.features.measurements import Measurements
from heimdall.inference.features.propagation import PathPrior, path_prior
from heimdall.inference.features.receiver_rows import ReceiverRows
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import Estimate, read_second_position
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.quality.hops import allowing_for_hops
from heimdall.numerics.geo.receiver_geometry import covariance_at, second_position
from heimdall.numerics.geo.sites import shared_sites
from heimdall.wire.geo import Receiver

Row = Mapping[str, NDArray[np.generic]]
"""One item's raw outputs and packed measurements."""


class Evidence:
    """What one fix rests on. A fix has only a handful of receivers, so lists are quicker than arrays.

    Attributes:
        receivers: those that the model was given, or none if the job names none. Each list has an entry for each.
        used: whether a receiver detects the signal, and the model has believed it.
        in_use: the receivers for which that is so.
        residuals_ns: the residuals at the fix, if the model states them.
        height_m: the transmitter's estimated height and its sigma, if the model states them.
    """

    def __init__(self, model: Model, job: JobDataset, rows: ReceiverRows, row: Row, measured: Measurements) -> None:
        self.model, self.job, self.rows, self.row, self.measured = model, job, rows, row, measured
        self.receivers = rows.of(job.receivers) if job.receivers else ()
        self.used = measured.heard
        self.in_use: tuple[Receiver, ...] = self.receivers
        details = model.contract.details
        left_out = self._per_receiver(details.left_out)
        if left_out and any(left_out):
            self.used = [heard and not out for heard, out in zip(measured.heard, left_out, strict=True)]
        if not all(self.used):
            self.in_use = tuple(compress(self.receivers, self.used))
        self.residuals_ns = self._per_receiver(details.residuals)
        self.height_m: list[float] | None = row[details.height].ravel().tolist() if details.height else None
        self.shared_sites = shared_sites(self.in_use) if model.plan.uses_arrivals else []

    @cached_property
    def prior(self) -> PathPrior:
        """The propagation and the height that the model was told to assume."""
        job, defaults = self.job, self.model.contract.transmitter
        return path_prior(job.receivers, self.rows.channels, job.center_frequency_hz, job.transmitter, defaults)

    @property
    def heard_by(self) -> tuple[Receiver, ...]:
        """The receivers that detect the signal, including those that the model has not believed."""
        heard = self.measured.heard
        return self.receivers if all(heard) else tuple(compress(self.receivers, heard))

    @property
    def places(self) -> list[tuple[float, ...]]:
        """The latitude and longitude of each receiver in use."""
        return [receiver.geolocation.coordinates[1::-1] for receiver in self.in_use]

    def names(self, chosen: Iterable[bool]) -> str:
        """List the ids of the chosen receivers, for a message."""
        return ", ".join(receiver.id for receiver in compress(self.receivers, chosen))

    def positions(self, fix: Estimate) -> tuple[Estimate, Estimate | None]:
        """Return the fix and its second position, which is None if the fix is unambiguous.

        A second position must fit the same times of arrival, and lie in the model's valid area. For a sky wave, both
        covariances allow for further hops.
        """
        fix, second = self._in_area(fix)
        if self.model.plan.uses_path and self.prior.propagation == "sky":
            fix = allowing_for_hops(fix, self.prior, self.in_use)
            second = second and allowing_for_hops(second, self.prior, self.in_use)
        return fix, second

    def _in_area(self, fix: Estimate) -> tuple[Estimate, Estimate | None]:
        contract = self.model.contract
        if contract.details.second_position:
            second = read_second_position(contract, self.row, self.rows.origin)
        else:
            second = self._other_intersection(fix)
        if second is None:
            return fix, None
        outside = self.model.admission.outside_area(*np.array([fix[:2], second[:2]]).T)
        if outside[1]:
            return fix, None
        if outside[0] and contract.details.second_position:  # The solver does not know the area.
            self.residuals_ns = self.height_m = None  # They describe the position that is dropped.
            return second, None
        return fix, second

    def _other_intersection(self, fix: Estimate) -> Estimate | None:
        """Compute the second position that fits the same ground-wave arrivals, for a model that outputs none."""
        places = np.array(self.places)
        other = second_position(*fix[:3], places)
        covariance = None if other is None else covariance_at(other, *fix[:3], places)
        return None if other is None or covariance is None else Estimate(*other, covariance, None)

    def _per_receiver(self, output: str | None) -> list[float] | None:
        return None if output is None else list(self.row[output].take(self.rows.occupied[0]).tolist())

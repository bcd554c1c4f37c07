"""Check a fix against the job's search area (`within`), a circle in which the transmitter is expected."""

import math
from collections.abc import Iterator
from typing import Final, NamedTuple, Self

import numpy as np

from heimdall.inference.features.receiver_rows import ReceiverRows, centre_of
from heimdall.inference.fields.json_fields import Json
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.parsing.recording import JobDataset
from heimdall.numerics.geo.wgs84 import distance_m, wgs84_to_enu
from heimdall.wire.warnings import WarningCode

UNUSED: Final = "the job states a search area (`within`), but this model ignores it; the built-in model uses it"
_OUTSIDE_SIGMAS: Final = 2.33
"""Number of standard deviations by which a fix must lie outside the job's search area to cause a warning.

This gives 1 % false alarms for a transmitter exactly on the edge.
"""


class Circle(NamedTuple):
    """The circle in which a job expects the transmitter, with its centre resolved to coordinates."""

    latitude_deg: float
    longitude_deg: float
    radius_m: float

    @classmethod
    def of(cls, job: JobDataset, rows: ReceiverRows) -> Self | None:
        """Return the job's circular search area, or None if it has none. The job must list its receivers."""
        return None if job.within is None else cls(*centre_of(job.within, job.receivers, rows), job.within.radius_m)

    def member(self) -> Json:
        """Return the circle as the JSON value of a result's `within` field."""
        centre = {"type": "Point", "coordinates": (self.longitude_deg, self.latitude_deg)}
        return {"radius_m": self.radius_m, "centre": centre}

    def beyond_m(self, fix: Estimate) -> float:
        """Return the distance by which a fix lies outside the circle. It is negative inside."""
        return distance_m(*fix[:2], *self[:2]) - self.radius_m

    def warnings(self, fix: Estimate) -> Iterator[tuple[WarningCode, str]]:
        """Yield a (code, message) warning if the fix lies significantly outside the circle."""
        if (beyond_m := self.beyond_m(fix)) <= 0:
            return
        inwards = np.ravel(wgs84_to_enu(*fix[:2], *self[:2]))
        sigma_m = math.sqrt(inwards @ np.array(fix.covariance_m2) @ inwards / (inwards @ inwards))
        if beyond_m > _OUTSIDE_SIGMAS * sigma_m:
            yield (
                WarningCode.OUTSIDE_WITHIN,
                (
                    f"the fix lies {beyond_m:,.1f} m outside the search area (`within`, radius {self.radius_m:,.10g} "
                    "m), and is biased towards it: check the area's centre, or increase its radius"
                ),
            )

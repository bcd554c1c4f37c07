"""Judge a fix by the circle in which its job expects the transmitter. Pure."""

import math
from collections.abc import Iterator
from typing import Final, NamedTuple, Self

import numpy as np

from heimdall.geo.wgs84 import distance_m, wgs84_to_enu
from heimdall.jobs.recording import JobDataset
from heimdall.locating.members import Members
from heimdall.model.outputs import Estimate
from heimdall.model.receiver_rows import centre_of

WITHIN_WARNING_FLAGS: Final = {"within_ignored": "unfamiliar", "outside_within": "inconsistent"}
"""The code of each warning, and the flag that is raised with it for clients that know no warnings."""
UNUSED: Final = (
    "the job states where the transmitter can be (within), but this model does not take that; this release's built-in "
    "model does"
)
_OUTSIDE_SIGMAS: Final = 2.33
"""A transmitter on the circle's very edge seems to be so far outside in one fix of a hundred."""


class Circle(NamedTuple):
    """A job's `within`, with its centre."""

    latitude_deg: float
    longitude_deg: float
    radius_m: float

    @classmethod
    def of(cls, job: JobDataset) -> Self | None:
        """That of a job with receivers, if it states one."""
        return None if job.within is None else cls(*centre_of(job.within, job.receivers), job.within.radius_m)

    def member(self) -> Members:
        """The fix's `within`."""
        centre = {"type": "Point", "coordinates": (self.longitude_deg, self.latitude_deg)}
        return {"radius_m": self.radius_m, "centre": centre}

    def beyond_m(self, fix: Estimate) -> float:
        """How far a position lies outside; negative inside."""
        return distance_m(*fix[:2], *self[:2]) - self.radius_m

    def warnings(self, fix: Estimate) -> Iterator[tuple[str, str]]:
        """Code and text, if the measurements put the fix outside although the circle has drawn it in."""
        if (beyond_m := self.beyond_m(fix)) <= 0:
            return
        inwards = np.ravel(wgs84_to_enu(*fix[:2], *self[:2]))
        sigma_m = math.sqrt(inwards @ np.array(fix.covariance_m2) @ inwards / (inwards @ inwards))
        if beyond_m > _OUTSIDE_SIGMAS * sigma_m:
            yield (
                "outside_within",
                (
                    f"the fix lies {beyond_m:,.1f} m outside the stated radius of {self.radius_m:,.10g} m (within), "
                    "which has drawn it inwards: check its centre, or state a larger one"
                ),
            )

"""SigMF annotations that give a transmitter's ground-truth position. See heimdall.sigmf-ext.md."""

from typing import Final

from pydantic import BaseModel, ConfigDict, Field

from heimdall.wire.geo import Point
from heimdall.wire.sigmf import SampleRange

TRUTH: Final = "heimdall:truth"
TRUTH_SIGMA: Final = "heimdall:truth_sigma_m"
TRUTH_SIGMA_HEADER: Final = "heimdall-truth-sigma-m"
"""Name of the job header that gives the uncertainty of the ground-truth position, in metres.

It is a header of its own, because `truth` is a plain GeoJSON Point.
"""
MAX_TRUTH_SIGMA_M: Final = 1e7
"""The largest accepted ground-truth uncertainty: a quarter of the Earth's circumference."""
BLOCK: Final = "heimdall:block"
KEPT: Final = "heimdall:kept"
"""The SigMF global field that marks a recording as saved by a worker. Its value is the format version."""
KEPT_VERSION: Final = 1
WITHIN: Final = "heimdall:within"
"""The SigMF global field that holds a job's search area (`within` header) in a recording saved by a worker."""


class Annotation(BaseModel):
    """The ground-truth fields of a SigMF annotation, and the range of samples that they apply to."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    sample_start: int = Field(0, alias="core:sample_start", ge=0)
    sample_count: int | None = Field(None, alias="core:sample_count", ge=0)
    truth: Point | None = Field(None, alias=TRUTH)
    truth_sigma_m: float = Field(0.0, alias=TRUTH_SIGMA, ge=0, le=MAX_TRUTH_SIGMA_M)
    block: str | int | None = Field(None, alias=BLOCK)

    def covers(self, sample: SampleRange | None) -> bool:
        """Return whether the annotation overlaps a sample range. None stands for the whole recording."""
        if sample is None:
            return True
        end = float("inf") if self.sample_count is None else self.sample_start + self.sample_count
        return self.sample_start < sample.sample_start + sample.sample_count and sample.sample_start < end

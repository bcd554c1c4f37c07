"""The annotations that state a transmitter's true position; see heimdall.sigmf-ext.md."""

from typing import Final

from pydantic import BaseModel, ConfigDict, Field

from heimdall.wire.geo import Point
from heimdall.wire.sigmf import SampleRange

TRUTH: Final = "heimdall:truth"
TRUTH_SIGMA: Final = "heimdall:truth_sigma_m"
TRUTH_SIGMA_HEADER: Final = "heimdall-truth-sigma-m"
"""The same beside the header `truth`, in which older workers accept no further field."""
MAX_TRUTH_SIGMA_M: Final = 1e7
"""A quarter of the way around the Earth."""
BLOCK: Final = "heimdall:block"
KEPT: Final = "heimdall:kept"
"""In the global object of a recording that a worker has kept: the version of that format."""
KEPT_VERSION: Final = 1
WITHIN: Final = "heimdall:within"
"""Beside `KEPT`: the header `within` of the job."""


class Annotation(BaseModel):
    """What an annotation says of the transmitter's position."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    sample_start: int = Field(0, alias="core:sample_start", ge=0)
    sample_count: int | None = Field(None, alias="core:sample_count", ge=0)
    truth: Point | None = Field(None, alias=TRUTH)
    truth_sigma_m: float = Field(0.0, alias=TRUTH_SIGMA, ge=0, le=MAX_TRUTH_SIGMA_M)
    block: str | int | None = Field(None, alias=BLOCK)

    def covers(self, sample: SampleRange | None) -> bool:
        """Whether the annotation overlaps a sample; None = the whole recording."""
        if sample is None:
            return True
        end = float("inf") if self.sample_count is None else self.sample_start + self.sample_count
        return self.sample_start < sample.sample_start + sample.sample_count and sample.sample_start < end

"""The `checks` section of a model contract, which defines when a fix is flagged as unreliable."""

from typing import Final, Literal, Self

import numpy as np
from pydantic import Field, model_validator

from heimdall.inference.contract.inputs import Document, Number
from heimdall.numerics.signal.signal_statistics import STATISTICS

CheckFlag = Literal["inconsistent", "poor_geometry", "unfamiliar"]
CheckValue = Literal["dop", "gap_deg", "axis_ratio"]

_SYMMETRIC: Final = 1e-6


class Statistics(Document):
    """Mean and inverse covariance of signal statistics over the training data, for out-of-distribution checks."""

    names: list[str] = Field(min_length=1)
    mean: list[Number]
    precision: list[list[Number]]

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        unknown = sorted(set(self.names) - set(STATISTICS))
        if unknown or len(set(self.names)) < len(self.names):
            raise ValueError(
                f"the names {unknown or self.names} are unknown or repeated; choose from {', '.join(STATISTICS)}"
            )
        size = len(self.names)
        if len(self.mean) != size or [len(row) for row in self.precision] != [size] * size:
            raise ValueError(
                f"there are {size} names, so `mean` must have {size} numbers, and `precision` must be a {size} x "
                f"{size} matrix"
            )
        precision = np.array(self.precision)
        if np.abs(precision - precision.T).max() > _SYMMETRIC * np.abs(precision).max():
            raise ValueError("precision must be symmetric")
        return self


class Check(Document):
    """A threshold test that sets a flag on a fix. Flagged fixes are still delivered."""

    flag: CheckFlag
    output: str | None = Field(
        None,
        description="Name of the graph output to check. It has one number per item; a negative number means unknown.",
    )
    value: CheckValue | None = Field(
        None,
        description="The quantity to check, which the worker computes from the fix, the ellipse and the receivers.",
    )
    statistics: Statistics | None = Field(
        None,
        description="Statistics of the training data. The check uses a job's squared Mahalanobis distance from them.",
    )
    above: Number | None = None
    below: Number | None = None
    false_alarm: float | None = Field(
        None, gt=0, lt=1, description="Measured false-alarm rate: the fraction of good jobs that this check flags."
    )

    @model_validator(mode="after")
    def _one_of_each(self) -> Self:
        if sum(source is not None for source in (self.output, self.value, self.statistics)) != 1:
            raise ValueError(f"check {self.flag} must set exactly one of output, value and statistics")
        if (self.above is None) == (self.below is None):
            raise ValueError(f"check {self.flag} must set exactly one of above and below")
        return self

    def raised(self, value: float | None) -> bool:
        """Return whether a value crosses the threshold. An unknown value (None) never does."""
        if value is None:
            return False
        return value > self.above if self.above is not None else value < (self.below or 0.0)

    @property
    def limit(self) -> str:
        """The threshold as text, such as "above 3"."""
        return f"above {self.above:g}" if self.above is not None else f"below {self.below:g}"

"""The contract's `timing`: how times of arrival are measured."""

from itertools import pairwise
from typing import Self

from pydantic import Field, model_validator

from heimdall.dsp.arrival.spec import ArrivalSpec, ArrivalWindow, Weighting
from heimdall.model.contract.inputs import Document, Number


class Timing(Document):
    """How the receivers' relative times of arrival are measured."""

    bands: list[tuple[Number, Number]] = Field(
        min_length=1, max_length=64, description="[low, high], hertz from the centre, ascending; the rest is cut out."
    )
    max_lag_s: float = Field(gt=0, le=1, description="Largest difference of arrival to search for, seconds.")
    max_offset_hz: float = Field(
        0.0, ge=0, allow_inf_nan=False, description="Largest frequency difference to search for; 0 = none."
    )
    window: ArrivalWindow = "hann"
    weighting: Weighting = "none"
    false_alarm: float = Field(1e-4, gt=0, lt=1, description="Probability that noise counts as heard, per receiver.")
    time_sigma_ns: float | None = Field(
        None, ge=0, allow_inf_nan=False, description="For receivers that state none; null = every one must."
    )

    @model_validator(mode="after")
    def _bands_ascend(self) -> Self:
        edges = [edge for band in self.bands for edge in band]
        if any(low >= high for low, high in pairwise(edges)):
            raise ValueError(f"bands {[list(band) for band in self.bands]} must ascend and not touch")
        return self

    @property
    def spec(self) -> ArrivalSpec:
        """The parameters of the signal processing."""
        return ArrivalSpec(
            bands=tuple(self.bands),
            max_lag_s=self.max_lag_s,
            max_offset_hz=self.max_offset_hz,
            window=self.window,
            weighting=self.weighting,
            false_alarm=self.false_alarm,
        )

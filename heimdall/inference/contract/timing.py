"""The `timing` section of a model contract, which defines how times of arrival are measured."""

from itertools import pairwise
from math import ceil
from typing import Annotated, Final, Literal, Self

from pydantic import Field, model_validator

from heimdall.inference.contract.inputs import Document, Number
from heimdall.numerics.arrival.spec import ArrivalSpec, ArrivalWindow, Band, Weighting, refuse_bands

_Auto = Literal["auto"]
_MIN_SEARCHED_SAMPLES: Final = 128


class Timing(Document):
    """How the receivers' relative times of arrival are measured."""

    bands: Annotated[list[tuple[Number, Number]], Field(min_length=1, max_length=64)] | _Auto = Field(
        description=(
            "The bands to use, in ascending order, each as [low, high] in hertz from the centre frequency. With "
            "`auto`, the band and time span of the common signal are detected."
        )
    )
    max_lag_s: Annotated[float, Field(gt=0, le=1)] | _Auto = Field(
        description=(
            "Largest time difference of arrival to search for, in seconds. With `auto`, it follows from the "
            "receivers' distances and clock errors."
        )
    )
    max_offset_hz: Annotated[float, Field(ge=0, allow_inf_nan=False)] | _Auto = Field(
        0.0,
        description=(
            "Largest frequency difference to search for, in hertz; 0 turns the search off. With `auto`, each receiver "
            "may be off by 1 ppm of the centre frequency, at most 250 Hz."
        ),
    )
    window: ArrivalWindow = Field(
        "hann", description="Window function of the correlation. Used only if no field of `timing` is `auto`."
    )
    weighting: Weighting = Field(
        "none", description="Frequency weighting of the correlation. Used only if no field of `timing` is `auto`."
    )
    false_alarm: float = Field(
        1e-4,
        gt=0,
        lt=1,
        description="False-alarm probability per receiver: the chance that noise counts as a detection.",
    )
    time_sigma_ns: float | None = Field(
        None,
        ge=0,
        allow_inf_nan=False,
        description=(
            "Standard deviation of the clock error, in nanoseconds, for receivers that state none. If null, each "
            "receiver must state one."
        ),
    )

    @model_validator(mode="after")
    def _bands_ascend(self) -> Self:
        if self.bands == "auto":
            return self
        edges = [edge for band in self.bands for edge in band]
        if any(low >= high for low, high in pairwise(edges)):
            raise ValueError(
                f"bands {[list(band) for band in self.bands]} must be in ascending order, and must not touch or overlap"
            )
        return self

    @property
    def searches(self) -> bool:
        """Whether any timing parameter is set to `auto`, which means that it is determined anew for each job."""
        return "auto" in (self.bands, self.max_lag_s, self.max_offset_hz)

    def refuse_rate(self, sample_rate_hz: float) -> str | None:
        """Return the reason why this sample rate is unusable, or None if it is usable."""
        if not self.searches:
            return self.spec.refuse_rate(sample_rate_hz)
        return None if self.bands == "auto" else refuse_bands(self.bands, sample_rate_hz)

    def refuse_band(self, band_hz: Band, sample_rate_hz: float) -> str | None:
        """Return an error message if a band lies entirely outside the recorded bandwidth, otherwise None."""
        outside = band_hz[0] >= sample_rate_hz / 2 or band_hz[1] <= -sample_rate_hz / 2
        return refuse_bands([band_hz], sample_rate_hz) if outside else None

    def min_samples(self, sample_rate_hz: float) -> int:
        """Return the minimum number of samples per receiver, before allowing for geometry and clock errors."""
        return _MIN_SEARCHED_SAMPLES if self.searches else ceil(self.spec.required_s * sample_rate_hz)

    @property
    def spec(self) -> ArrivalSpec:
        """These settings, as parameters for measuring times of arrival.

        Raises:
            ValueError: a setting is `auto`, and so has no fixed value.
        """
        if self.bands == "auto" or self.max_lag_s == "auto" or self.max_offset_hz == "auto":
            raise ValueError("timing has parameters that are auto: they depend on the job")
        return ArrivalSpec(
            bands=tuple(self.bands),
            max_lag_s=self.max_lag_s,
            max_offset_hz=self.max_offset_hz,
            window=self.window,
            weighting=self.weighting,
            false_alarm=self.false_alarm,
        )

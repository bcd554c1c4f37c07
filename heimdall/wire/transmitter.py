"""Prior knowledge about a transmitter that a job can supply: its band, propagation, height and area."""

from typing import Annotated, Final, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from heimdall.wire.geo import Point

Propagation = Literal["ground", "sky", "line_of_sight"]
MAX_HEIGHT_M: Final = 100_000
"""The maximum height of a transmitter: the edge of space."""
REFLECTION_RANGE_M: Final = (50_000, 1_000_000)
"""The range of accepted ionospheric reflection heights."""
_Hertz = Annotated[float, Field(allow_inf_nan=False)]


class Within(BaseModel):
    """A circle in which the transmitter is expected. It is a soft prior, which good measurements override."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    radius_m: Annotated[float, Field(ge=0.01, le=10_000_000)] = Field(description="Radius of the circle, in metres.")
    centre: Point | None = Field(
        None, description="Centre of the circle; default: the centroid of the job's receivers."
    )


class Transmitter(BaseModel):
    """A transmitter's band, propagation mode and height. The model detects or assumes whatever is omitted."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    band_hz: tuple[_Hertz, _Hertz] | None = Field(
        None, description="Edges of the signal's band as [low, high], in hertz from the centre frequency."
    )
    propagation: Propagation | None = Field(
        None, description="How the signal travels: by ground wave, by one-hop sky wave, or by line of sight."
    )
    height_m: Annotated[float, Field(ge=-500, le=REFLECTION_RANGE_M[1])] | None = Field(
        None,
        description=(
            "Expected height above the ellipsoid of a transmitter in line of sight, in metres. With the propagation "
            "`sky`, the reflection height."
        ),
    )
    height_sigma_m: Annotated[float, Field(gt=0, le=100_000)] | None = Field(
        None, description="Standard deviation of `height_m`, in metres."
    )

    @model_validator(mode="after")
    def _is_consistent(self) -> Self:
        if self.band_hz is not None and self.band_hz[0] >= self.band_hz[1]:
            raise ValueError("band_hz must be [low, high], with low below high")
        if self.height_sigma_m is not None and self.height_m is None:
            raise ValueError("height_sigma_m needs height_m")
        if self.height_m is None:
            return self
        if self.propagation == "ground":
            raise ValueError("height_m applies only if the propagation is `line_of_sight` or `sky`, not `ground`")
        lowest_km, highest_km = REFLECTION_RANGE_M[0] // 1000, MAX_HEIGHT_M // 1000
        if self.propagation == "sky" and self.height_m < REFLECTION_RANGE_M[0]:
            raise ValueError(
                "with the propagation `sky`, height_m is the reflection height in metres, and must be at least "
                f"{lowest_km} km"
            )
        if self.propagation != "sky" and self.height_m > MAX_HEIGHT_M:
            raise ValueError(
                f"a transmitter's height_m may be at most {highest_km} km; if you mean a reflection height, set the "
                "propagation to `sky`"
            )
        return self

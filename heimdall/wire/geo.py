"""GeoJSON objects used in other messages (RFC 7946)."""

from collections.abc import Sequence
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field

from heimdall.wire.text import ShownText

Longitude = Annotated[float, Field(ge=-180, le=180, allow_inf_nan=False)]
Latitude = Annotated[float, Field(ge=-90, le=90, allow_inf_nan=False)]
Altitude = Annotated[float, Field(ge=-500, le=50_000_000, allow_inf_nan=False)]


class Point(BaseModel):
    """A GeoJSON Point on WGS84: longitude comes first, altitude in metres is optional (RFC 7946 section 3.1.2)."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    type: Literal["Point"] = Field("Point", description="Always `Point`.")
    coordinates: tuple[Longitude, Latitude] | tuple[Longitude, Latitude, Altitude] = Field(
        description="Longitude and latitude in degrees, then optionally metres above the ellipsoid."
    )

    @property
    def longitude(self) -> float:
        """Degrees east."""
        return self.coordinates[0]

    @property
    def latitude(self) -> float:
        """Degrees north."""
        return self.coordinates[1]

    @property
    def is_3d(self) -> bool:
        """Whether the optional third coordinate, the altitude, is given."""
        return bool(self.coordinates[2:])

    @property
    def altitude_m(self) -> float:
        """Metres above the ellipsoid; 0 if not given."""
        return self.coordinates[-1] if self.is_3d else 0.0


ReceiverId = Annotated[ShownText, Field(min_length=1, max_length=64)]


class Receiver(BaseModel):
    """A receiver: its id, antenna position, clock errors and level calibration."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    id: ReceiverId = Field(description="The receiver's name, unique within a job.")
    geolocation: Point = Field(description="The position of the receiver's antenna.")
    time_error_ns: Annotated[float, Field(allow_inf_nan=False)] | None = Field(
        None,
        description=(
            "Known offset of the receiver's clock, in nanoseconds. It is subtracted from the timestamps, so a "
            "positive value means that the timestamps are late."
        ),
    )
    time_sigma_ns: Annotated[float, Field(ge=0, le=1e12, allow_inf_nan=False)] | None = Field(
        None, description="Standard deviation of the remaining clock error, in nanoseconds."
    )
    full_scale_dbm: Annotated[float, Field(ge=-200, le=100)] | None = Field(
        None, description="Power at the antenna, in dBm, that gives a full-scale complex tone."
    )

    def __hash__(self) -> int:
        # Receivers key the caches of every job; pydantic's own hash takes five times as long.
        return hash((self.id, self.geolocation.coordinates, self.time_error_ns, self.full_scale_dbm))

    def with_time_sigma(self, sigma_ns: float | None) -> Self:
        """Return the receiver with `time_sigma_ns` set to `sigma_ns`, unless it already has a value."""
        return self.model_copy(update={"time_sigma_ns": sigma_ns}) if self.time_sigma_ns is None else self


class Receivers(tuple[Receiver, ...]):  # noqa: SLOT001 - it keeps its hash
    """A tuple of receivers that caches its hash, because it is used as a cache key for every job."""

    _hash = 0

    def __hash__(self) -> int:
        if not self._hash:
            self._hash = super().__hash__()
        return self._hash


def receiver_id(receivers: Sequence[Receiver], channel: int) -> str:
    """Return the id of a channel's receiver. If the job names no receivers, the id is the channel's number."""
    return receivers[channel].id if receivers else f"channel {channel}"

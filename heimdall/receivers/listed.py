"""A receiver with what only its table knows. That travels with it to where it is needed, and is never sent."""

import math
from collections.abc import Generator, Iterable
from typing import Any, Self

from pydantic import Field, ValidationError

from heimdall.errors import CaptureError
from heimdall.geo.local_frame import LocalFrame
from heimdall.geo.paths import SPEED_IN_AIR_M_S
from heimdall.receivers.clock import Clock
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.validation import explain


class ListedReceiver(Receiver):
    """A receiver of a table.

    Attributes:
        aliases: further names, which match files and arrivals.
        position_sigma_m: standard deviation of a position that is known only by its locator.
        frame: of a position in local metres.
        clock: calibrated, and not yet applied; see `Capture.corrected`.
    """

    aliases: tuple[str, ...] = Field((), exclude=True)
    position_sigma_m: float = Field(0.0, exclude=True)
    frame: LocalFrame | None = Field(None, exclude=True)
    clock: Clock | None = Field(None, exclude=True, repr=False)

    def __iter__(self) -> Generator[tuple[str, Any]]:
        """The fields of the wire, so that `Arrival(**dict(receiver), …)` takes any receiver."""
        return ((name, getattr(self, name)) for name in Receiver.model_fields)

    def with_time_sigma(self, sigma_ns: float | None) -> Self:
        """Includes the position's error, since a misplaced antenna shifts arrivals as a wrong clock does."""
        position_ns = self.position_sigma_m / SPEED_IN_AIR_M_S * NANOSECONDS
        return super().with_time_sigma(None if sigma_ns is None else math.hypot(sigma_ns, position_ns))


def receiver(  # noqa: PLR0913 - the properties of a receiver
    name: str,
    *,
    latitude: float,
    longitude: float,
    altitude_m: float | None = None,
    time_error_ns: float | None = None,
    time_sigma_ns: float | None = None,
    full_scale_dbm: float | None = None,
) -> Receiver:
    """Describe a receiver.

    Args:
        name: the receiver's id, as the model knows it.
        latitude: of the antenna, degrees north, WGS84.
        longitude: of the antenna, degrees east.
        altitude_m: metres above the ellipsoid.
        time_error_ns: known clock error, nanoseconds: true time = stamp - error; positive if stamps are late.
        time_sigma_ns: standard deviation of the remaining clock error, nanoseconds.
        full_scale_dbm: power at the antenna of a full-scale tone, dBm.

    Raises:
        CaptureError: the position does not exist on Earth, or the name is not valid.
    """
    place = (longitude, latitude) if altitude_m is None else (longitude, latitude, altitude_m)
    try:
        return Receiver(
            id=name,
            geolocation=Point(coordinates=place),
            time_error_ns=time_error_ns,
            time_sigma_ns=time_sigma_ns,
            full_scale_dbm=full_scale_dbm,
        )
    except ValidationError as error:
        raise CaptureError(
            f"receiver {name!r} at latitude {latitude:g}, longitude {longitude:g}: {explain(error)}"
        ) from None


def listed(one: Receiver, **known: Any) -> Receiver:
    """The receiver with these fields of `ListedReceiver`; a plain one if its table adds nothing."""
    fields = {name: value for name, value in (vars(one) | known).items() if value or name in Receiver.model_fields}
    return (Receiver if fields.keys() == Receiver.model_fields.keys() else ListedReceiver).model_construct(**fields)


def names_of(one: Receiver) -> tuple[str, ...]:
    """A receiver's id, then its further names."""
    return (one.id, *one.aliases) if isinstance(one, ListedReceiver) else (one.id,)


def clock_of(one: Receiver) -> Clock | None:
    """A receiver's calibrated clock, unless that has been applied."""
    if type(one) is Receiver:  # The usual case, for which pydantic's `isinstance` is slow.
        return None
    return one.clock if isinstance(one, ListedReceiver) else None


def frame_of(receivers: Iterable[Receiver]) -> LocalFrame | None:
    """The frame of receivers whose table has local metres; None for others."""
    return next((one.frame for one in receivers if isinstance(one, ListedReceiver)), None)

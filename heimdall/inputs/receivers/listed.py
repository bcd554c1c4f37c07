"""Receivers that carry extra data from their table. That data stays in the client and is never serialised."""

import math
from collections.abc import Generator, Iterable
from typing import Any, Self

from pydantic import Field, ValidationError

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.clock import Clock
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.validation import explain


class ListedReceiver(Receiver):
    """A receiver with the extra data from its row in a receiver table.

    Attributes:
        aliases: alternative names by which file names and arrival tables may refer to the receiver.
        position_sigma_m: the position's standard deviation, if it was given only as a Maidenhead locator.
        frame: the local coordinate frame, if the position was given in metres.
        clock: a clock calibration that has not been applied yet. See `Capture.corrected`.
    """

    aliases: tuple[str, ...] = Field((), exclude=True)
    position_sigma_m: float = Field(0.0, exclude=True)
    frame: LocalFrame | None = Field(None, exclude=True)
    clock: Clock | None = Field(None, exclude=True, repr=False)

    def __iter__(self) -> Generator[tuple[str, Any]]:
        """Iterate over only the base `Receiver` fields, so that `Arrival(**dict(receiver), …)` works."""
        return ((name, getattr(self, name)) for name in Receiver.model_fields)

    def with_time_sigma(self, sigma_ns: float | None) -> Self:
        """Return the receiver with a default clock sigma.

        The sigma is increased for the uncertainty of the receiver's position, which also causes a timing error.
        """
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
    """Create a `Receiver` from its name and position.

    Args:
        name: the receiver's id, as the model knows it.
        latitude: the antenna's WGS84 latitude, in degrees north.
        longitude: the antenna's WGS84 longitude, in degrees east.
        altitude_m: the antenna's height above the ellipsoid, in metres.
        time_error_ns: the known clock error in nanoseconds, such that true time = timestamp - error.
        time_sigma_ns: the standard deviation of the remaining clock error, in nanoseconds.
        full_scale_dbm: the power at the antenna that produces a full-scale tone, in dBm.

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


def listed(receiver: Receiver, **known: Any) -> Receiver:
    """Return a copy of a receiver with the given fields. It is a `ListedReceiver` only if it has table data."""
    fields = {name: value for name, value in (vars(receiver) | known).items() if value or name in Receiver.model_fields}
    return (Receiver if fields.keys() == Receiver.model_fields.keys() else ListedReceiver).model_construct(**fields)


def names_of(receiver: Receiver) -> tuple[str, ...]:
    """Return a receiver's id, followed by its aliases."""
    return (receiver.id, *receiver.aliases) if isinstance(receiver, ListedReceiver) else (receiver.id,)


def clock_of(receiver: Receiver) -> Clock | None:
    """Return a receiver's clock calibration, or None if it has none or it has already been applied."""
    if type(receiver) is Receiver:  # The usual case, for which pydantic's `isinstance` is slow.
        return None
    return receiver.clock if isinstance(receiver, ListedReceiver) else None


def frame_of(receivers: Iterable[Receiver]) -> LocalFrame | None:
    """Return the receivers' local coordinate frame, or None if their positions are geographic."""
    return next((entry.frame for entry in receivers if isinstance(entry, ListedReceiver)), None)

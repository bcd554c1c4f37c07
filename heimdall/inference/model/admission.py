"""Check that a job's metadata suits a model, and that a fix lies in the area where the model is valid."""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

import numpy as np
import shapely
from numpy.typing import NDArray
from shapely.affinity import translate
from shapely.geometry import box, shape
from shapely.geometry.base import BaseGeometry

from heimdall.errors.jobs import (
    JobError,
    MalformedMetadata,
    NeedsIq,
    ReceiverMismatch,
    TooFewSamples,
)
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import ReceiverIdsInput
from heimdall.inference.contract.receivers import Slots
from heimdall.inference.features.arrival_columns import required_samples
from heimdall.inference.features.misplaced import misplaced_receivers
from heimdall.inference.features.receiver_rows import slot_rows
from heimdall.inference.model.requirements import frequency_faults, rate_faults, receiver_at, receiver_faults
from heimdall.inference.parsing.recording import JobDataset
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.wire.geo import Receiver
from heimdall.wire.problems import ProblemError

SLOT_TOLERANCE_M: Final = 200.0
AREA_TOLERANCE_M: Final = 500_000.0
_MAX_APPROVED: Final = 256
"""Size of the caches of validated receivers. An entry holds up to 64 receivers, of about 1 KB each."""
Stated = tuple[float, float, float, float] | dict[str, Any] | None


class Admission:
    """Applies the contract's rules to jobs and fixes.

    Raises:
        ValueError, shapely.errors.ShapelyError: the contract's area is not a polygon.
    """

    def __init__(self, contract: ModelContract) -> None:
        self._contract = contract
        self._timing = contract.timing if contract.needs_arrivals else None
        self._needs_iq_for = contract.needs_iq_for
        self._required = lru_cache(maxsize=_MAX_APPROVED)(self._required_samples)
        self._area = Area(contract.area)
        self._rows = slot_rows(contract)
        self._faults_of_named = lru_cache(maxsize=_MAX_APPROVED)(self._faults_of_each)
        """Cached validation of a whole set of receivers. Most jobs from a network use the same set."""
        self._check_one = lru_cache(maxsize=_MAX_APPROVED)(self._check_receiver)
        """Cached validation of a single receiver, for networks where the set differs between transmissions."""

    def check(self, recording: JobDataset) -> None:
        """Raise an error if the job's metadata shows that the model cannot accept it.

        Raises:
            SampleRateMismatch, TooFewSamples, MalformedMetadata, ReceiverMismatch: the first fault decides the class.
                The message names all of them, and says what would be right.
            NeedsIq: the job has times of arrival, which are not enough for the model.
        """
        contract, with_iq = self._contract, recording.arrivals is None
        if with_iq:
            faults = [*rate_faults(contract, recording.sample_rate)] or [*self._sample_faults(recording)]
        else:
            self._check_arrivals()
            faults = []
        faults += frequency_faults(contract, is_stated=recording.center_frequency_hz is not None)
        faults += self._receiver_faults(recording, with_iq=with_iq)
        if faults:
            first, *others = faults
            raise type(first)(first.detail, first.errors).joined(others)  # A cached error must not get a traceback.

    def outside_area(self, latitude_deg: NDArray[np.float64], longitude_deg: NDArray[np.float64]) -> NDArray[np.bool_]:
        """Return a boolean array that is true for each fix outside the model's valid area."""
        return self._area.outside(latitude_deg, longitude_deg)

    def _check_arrivals(self) -> None:
        if self._needs_iq_for or self._timing is None:
            why = f"needs IQ for {' and '.join(self._needs_iq_for)}" if self._needs_iq_for else "does not use them"
            raise NeedsIq(
                f"the job has times of arrival, but the model {why}: send IQ, or use the built-in model, as `heimdall "
                "locate --local` does"
            )

    def _required_samples(self, rate: float, receivers: tuple[Receiver, ...] = (), *job: Any) -> int:
        swapped = misplaced_receivers(receivers)
        placed = [receiver for at, receiver in enumerate(receivers) if at not in swapped]
        timed = required_samples(self._timing, rate, placed, *job) if self._timing else 0
        return max(timed, self._contract.samples_at(rate))

    def _sample_faults(self, recording: JobDataset) -> Iterator[JobError]:
        rate, transmitter = recording.sample_rate or self._contract.sample_rate, recording.transmitter
        assert rate is not None, "checked before"
        if self._timing is None:
            wanted = self._required(rate)
        elif transmitter and transmitter.band_hz and (refused := self._timing.refuse_band(transmitter.band_hz, rate)):
            yield MalformedMetadata(
                f"transmitter/band_hz must be given as offsets from the centre frequency, but {refused}"
            )
            return
        else:
            wanted = self._required(rate, recording.receivers, recording.center_frequency_hz, transmitter)
        for index, (_, count) in enumerate(recording.ranges):
            if count < wanted:
                which = f"window {index}" if recording.batch else "the recording"
                detail = f"{which} has {count} samples per receiver; the model needs at least {wanted}"
                yield TooFewSamples(detail, [ProblemError(detail=detail, expected=wanted)])
                return

    def _receiver_faults(self, recording: JobDataset, *, with_iq: bool) -> Sequence[JobError]:
        minimum = self._contract.receivers.min_present
        if recording.channels >= minimum:
            return self._faults_of_named(recording.receivers, with_iq=with_iq)
        detail = f"the model needs at least {minimum} receivers, but the job has {recording.channels}"
        if recording.datatype is None and with_iq:
            return [ReceiverMismatch(f"{detail}. Send IQ and a position for each receiver, as in {self._example()}")]
        return [ReceiverMismatch(detail), *self._faults_of_named(recording.receivers, with_iq=with_iq)]

    def _example(self) -> str:
        """Return the outline of a JSON job that the model accepts, for error messages."""
        fields = [
            f'"id": "{next(iter(self._rows), "a")}"',
            '"geolocation": {"type": "Point", "coordinates": [LON, LAT]}',
        ]
        if self._timing is not None and self._timing.time_sigma_ns is None:
            fields.append('"time_sigma_ns": 100')
        if self._contract.level == "dbm":
            fields.append('"full_scale_dbm": -30')
        return (
            f'{{"iq_data": [[[i, q], …], [[i, q], …], …], "sample_rate": {self._contract.sample_rate or 48_000:.0f}, '
            f'"receivers": [{{{", ".join(fields)}}}, …]}}'
        )

    def _faults_of_each(self, receivers: tuple[Receiver, ...], *, with_iq: bool) -> Sequence[JobError]:
        lacks = [*receiver_faults(self._contract, [*map(vars, receivers)], with_iq=with_iq)]
        swapped = misplaced_receivers(receivers)  # It is left out later, or the job is refused for it.
        for index, receiver in enumerate(receivers):
            try:
                if index not in swapped:
                    self._check_one(receiver)
            except ReceiverMismatch as error:
                return [ReceiverMismatch(f"{receiver_at(index, receiver.id, with_iq=with_iq)} {error}"), *lacks]
        return lacks

    def _check_receiver(self, receiver: Receiver) -> None:
        place = receiver.geolocation
        if not self._area.within(place.latitude, place.longitude, AREA_TOLERANCE_M):
            far = self._area.metres_to(place.latitude, place.longitude)
            raise ReceiverMismatch(
                f"is at longitude {place.longitude:g}, latitude {place.latitude:g}, which is {far / 1000:.0f} km from "
                "the model's area: check the order of the coordinates (in GeoJSON, longitude comes first)"
            )
        if self._rows:
            self._check_slot(receiver)
        for bound in self._contract.inputs.values():
            known = bound.known if isinstance(bound, ReceiverIdsInput) else None
            if known is not None and receiver.id not in known:
                raise ReceiverMismatch(f"is not known to the model, which knows {_some(known)}")

    def _check_slot(self, receiver: Receiver) -> None:
        row = self._rows.get(receiver.id)
        if row is None:
            raise ReceiverMismatch(f"is not known to the model, which knows {_some(self._rows)}")
        assert isinstance(self._contract.receivers, Slots)
        slot, place = self._contract.receivers.slots[row].geolocation, receiver.geolocation
        off = distance_m(slot.latitude, slot.longitude, place.latitude, place.longitude)
        if off > SLOT_TOLERANCE_M:
            raise ReceiverMismatch(
                f"is {off:.0f} m from its position in the training data (longitude {slot.longitude:g}, latitude "
                f"{slot.latitude:g}); the tolerance is {SLOT_TOLERANCE_M:.0f} m"
            )


def _some(names: Sequence[str] | dict[str, int], limit: int = 8) -> str:
    listed = list(names)
    return ", ".join(listed[:limit]) + (f", … ({len(listed)})" if len(listed) > limit else "")


class Area:
    """The geographic area in which a model is valid. It is the whole Earth if the contract specifies none.

    Args:
        stated: [west, south, east, north], or a GeoJSON Polygon.

    Raises:
        ValueError, shapely.errors.ShapelyError: it is not a polygon.
    """

    def __init__(self, stated: Stated) -> None:
        self._shape = _geometry(stated)
        self._corners: list[list[float]] = shapely.get_coordinates(self._shape)[:1].tolist()

    def outside(self, latitude_deg: NDArray[np.float64], longitude_deg: NDArray[np.float64]) -> NDArray[np.bool_]:
        """Return a boolean array that is true for each position outside the area."""
        if self._shape is None:
            return np.zeros(len(latitude_deg), dtype=bool)
        return np.asarray(~shapely.intersects_xy(self._shape, longitude_deg, latitude_deg))

    def within(self, latitude: float, longitude: float, limit_m: float) -> bool:
        """Return whether a position is at most `limit_m` from the area."""
        # The distance to one corner takes a fraction of the time, and usually decides it.
        near = any(distance_m(latitude, longitude, north, east) <= limit_m for east, north in self._corners)
        return near or self.metres_to(latitude, longitude) <= limit_m

    def metres_to(self, latitude: float, longitude: float) -> float:
        """Return the distance from a position to the area in metres, or 0 if it is inside."""
        if self._shape is None or shapely.intersects_xy(self._shape, longitude, latitude):
            return 0.0
        nearest = shapely.shortest_line(shapely.Point(longitude, latitude), self._shape).coords[1]
        return distance_m(latitude, longitude, nearest[1], nearest[0])


def _geometry(stated: Stated) -> BaseGeometry | None:
    match stated:
        case None:
            return None
        case dict() as polygon:
            area = _polygon(polygon)
        case west, south, east, north:
            parts = [(west, east)] if west <= east else [(west, 180.0), (-180.0, east)]  # RFC 7946, section 5.2
            area = shapely.union_all([box(left, south, right, north) for left, right in parts])
    # Repeated on either side, so that distances are right near ±180°, whatever the sign of a longitude.
    around = [translate(area, turn) for turn in (-360.0, 0.0, 360.0)]
    area = shapely.multipolygons(shapely.get_parts(around))
    shapely.prepare(area)
    return area


def _polygon(area: dict[str, Any]) -> BaseGeometry:
    """Read a GeoJSON Polygon; raise ValueError for any invalid coordinates."""
    try:
        return shape(area)
    except (TypeError, LookupError, AttributeError) as error:
        raise ValueError(f"its coordinates are not rings of [longitude, latitude]: {error}") from error

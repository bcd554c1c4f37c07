"""The columns of a contract's `receiver_features` and `receiver_positions`: figures of each receiver. Pure."""

import math
from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.dsp.receiver_features import ReceiverFeatures, receiver_features
from heimdall.geo.wgs84 import wgs84_to_enu
from heimdall.jobs.recording import IqCapture
from heimdall.model.arrival_columns import Columns, arrival_columns
from heimdall.model.contract.document import ModelContract
from heimdall.model.contract.inputs import Column
from heimdall.model.seating import Item, ItemGroup

_DB_PER_KILO: Final = 30.0


class ReceiverColumns:
    """Computes the columns of an item's receivers.

    Args:
        contract: the model's.
    """

    def __init__(self, contract: ModelContract) -> None:
        self._contract = contract
        self._spec = contract.measurement.spec

    def measure(self, capture: IqCapture) -> ReceiverFeatures:
        """Measure the signal of every channel."""
        return receiver_features(capture.samples, self._rate(capture), self._spec)

    def timed(self, alike: ItemGroup) -> list[Columns]:
        """Compute the columns that hold times of arrival, for each item."""
        assert self._contract.timing is not None, "the contract has it where a column needs it"
        return [
            arrival_columns(
                iq, self._rate(item.capture), [item.capture.receivers[c] for c in alike.channels], self._contract.timing
            )
            for item, iq in zip(alike.items, alike.samples, strict=True)
        ]

    def compute(
        self,
        columns: Sequence[Column],
        item: Item,
        samples: NDArray[np.complex64],
        channels: NDArray[np.intp],
        timed: Columns,
    ) -> NDArray[np.float64]:
        """Compute columns of an item, (R, columns).

        Args:
            columns: the input's.
            item: the capture with its seats.
            samples: the capture's, (R, N), in the order of the rows.
            channels: channel of each row.
            timed: the item's columns from `timed`, if the contract needs them.
        """
        values = timed | self._geography(item, channels)
        if any(column.name not in values for column in columns):
            measured = item.measured or receiver_features(samples, self._rate(item.capture), self._spec)
            # The formulas expect watts, but with the level dBm the samples are in milliwatts.
            too_much_db = _DB_PER_KILO if self._contract.level == "dbm" else 0.0
            values |= {
                "snr_db": measured.snr_db,
                "psd_dbm_hz": measured.psd_dbm_hz - too_much_db,
                "freq_offset_hz": measured.freq_offset_hz,
                "rssi_dbm": measured.power_dbm - too_much_db,
            }
        return np.stack([_column(column, values) for column in columns], axis=-1)

    def _geography(self, item: Item, channels: NDArray[np.intp]) -> dict[str, NDArray[np.float64]]:
        places = [item.capture.receivers[c].geolocation for c in channels]
        latitude = np.array([place.latitude for place in places])
        longitude = np.array([place.longitude for place in places])
        values = {
            "lat": latitude,
            "lon": longitude,
            "alt": np.array([place.altitude_m for place in places]),
            "center_frequency": np.full(len(places), item.capture.center_frequency_hz or 0.0),
        }
        if item.seats.origin is not None:
            values |= self._relative(latitude, longitude, item.seats.origin)
        return values

    def _relative(
        self, latitude: NDArray[np.float64], longitude: NDArray[np.float64], origin: tuple[float, float]
    ) -> dict[str, NDArray[np.float64]]:
        delta_lat = latitude - origin[0]
        delta_lon = (longitude - origin[1] + 180.0) % 360.0 - 180.0
        flat = self._contract.position.metres_per_degree
        if flat is not None:
            north, east = delta_lat * flat[0], delta_lon * flat[1]
        else:
            east, north = wgs84_to_enu(origin[0], origin[1], latitude, longitude)
        return {"delta_lat": delta_lat, "delta_lon": delta_lon, "north_m": north, "east_m": east}

    def _rate(self, capture: IqCapture) -> float:
        rate = capture.sample_rate or self._contract.sample_rate
        assert rate is not None, "admission settles the rate"
        return rate


def _column(column: Column, values: Mapping[str, NDArray[np.floating]]) -> NDArray[np.float64]:
    if column.name == "signal_present":
        value = (values["snr_db"] > column.threshold_db).astype(np.float64)
    else:
        value = np.asarray(values[column.name], dtype=np.float64)
    if column.bandwidth_hz is not None:
        value = value - 10.0 * math.log10(column.bandwidth_hz)
    scaled = (value - column.offset) / column.scale
    return scaled if column.clip is None else np.clip(scaled, *column.clip)

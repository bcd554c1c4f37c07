"""The columns of a contract's `receiver_features` and `receiver_positions`: figures of each receiver. Pure."""

import math
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.dsp.receiver_features import ReceiverFeatures, receiver_features
from heimdall.geo.wgs84 import wgs84_to_enu
from heimdall.jobs.recording import IqCapture, StatedArrivals
from heimdall.model.arrival_columns import ArrivalMeasurement, Columns, TimingJob, clock_sigma_ns, measure_arrivals
from heimdall.model.contract.document import ModelContract
from heimdall.model.contract.inputs import Column
from heimdall.model.contract.timing import Timing
from heimdall.model.propagation import path_prior
from heimdall.model.receiver_rows import Item, ItemGroup, ReceiverRows
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import Transmitter

_DB_PER_KILO: Final = 30.0


class ItemArrivals(NamedTuple):
    """The columns of an item that need `timing`, and how they were measured; None if the job states them."""

    columns: Columns
    measurement: ArrivalMeasurement | None


class ReceiverColumns:
    """Computes the columns of an item's receivers.

    Args:
        contract: the model's.
    """

    def __init__(self, contract: ModelContract) -> None:
        self._contract = contract
        self._spec = contract.measurement.spec
        self._needs_path = contract.needs_path
        self._needs_metres = bool({"north_m", "east_m"} & contract.column_names)
        self._inputs = {
            name: _Scaling(columns)
            for name, bound in contract.inputs.items()
            if (columns := getattr(bound, "columns", None))
        }
        self._from_metadata = lru_cache(maxsize=256)(self._metadata_columns)
        """Most jobs of a network have the same."""

    def measure(self, capture: IqCapture) -> ReceiverFeatures:
        """Measure the signal of every channel."""
        return receiver_features(capture.samples, self._rate(capture), self._spec)

    def arrivals(self, group: ItemGroup) -> list[ItemArrivals]:
        """Measure the times of arrival of each item, or take those that it states."""
        timing, channels = self._contract.timing, group.channels.tolist()
        assert timing is not None, "the contract has it where a column needs it"
        captures = [item.capture for item in group.items]
        stated = [_stated(one.arrivals, one.receivers, channels, timing) for one in captures if one.arrivals]
        if stated:  # Items of one group have the same number of samples: all have IQ, or none.
            return [ItemArrivals(columns, None) for columns in stated]
        jobs = [
            TimingJob(
                iq, self._rate(one), [one.receivers[c] for c in channels], one.center_frequency_hz, one.transmitter
            )
            for one, iq in zip(captures, group.samples, strict=True)
        ]
        return [ItemArrivals(found.columns, found) for found in measure_arrivals(jobs, timing)]

    def compute(self, name: str, item: Item, samples: NDArray[np.complex64], timed: Columns) -> NDArray[np.float64]:
        """Compute an input's columns for an item, (R, columns).

        Args:
            name: of the input.
            item: the capture with its rows.
            samples: the capture's, (R, N), in the order of the rows.
            timed: the item's columns from `arrivals`, if the contract needs them.
        """
        capture, scaling = item.capture, self._inputs[name]
        known = self._from_metadata(capture.receivers, item.rows, capture.center_frequency_hz, capture.transmitter)
        values = timed | known
        if not scaling.names <= values.keys():
            measured = item.measured or receiver_features(samples, self._rate(capture), self._spec)
            # The formulas expect watts, but with the level dBm the samples are in milliwatts.
            too_much_db = _DB_PER_KILO if self._contract.level == "dbm" else 0.0
            values |= {
                "snr_db": measured.snr_db,
                "psd_dbm_hz": measured.psd_dbm_hz - too_much_db,
                "freq_offset_hz": measured.freq_offset_hz,
                "rssi_dbm": measured.power_dbm - too_much_db,
            }
        return scaling(values)

    def _metadata_columns(
        self,
        receivers: tuple[Receiver, ...],
        rows: ReceiverRows,
        frequency_hz: float | None,
        transmitter: Transmitter | None,
    ) -> Columns:
        """The columns that do not depend on the samples."""
        places = [receivers[channel].geolocation for channel in rows.occupied[1]]
        latitude = np.array([place.latitude for place in places])
        longitude = np.array([place.longitude for place in places])
        values = {"lat": latitude, "lon": longitude, "alt": np.array([place.altitude_m for place in places])}
        common = {"center_frequency": frequency_hz or 0.0}
        if self._needs_path:
            common |= path_prior(
                receivers, rows.channels, frequency_hz, transmitter, self._contract.transmitter
            ).columns
        values |= {name: np.full(len(places), value) for name, value in common.items()}
        return values if rows.origin is None else values | self._relative(latitude, longitude, rows.origin)

    def _relative(
        self, latitude: NDArray[np.float64], longitude: NDArray[np.float64], origin: tuple[float, float]
    ) -> Columns:
        values = {"delta_lat": latitude - origin[0], "delta_lon": (longitude - origin[1] + 180.0) % 360.0 - 180.0}
        if flat := self._contract.position.metres_per_degree:
            values["north_m"], values["east_m"] = values["delta_lat"] * flat[0], values["delta_lon"] * flat[1]
        elif self._needs_metres:
            values["east_m"], values["north_m"] = wgs84_to_enu(origin[0], origin[1], latitude, longitude)
        return values

    def _rate(self, capture: IqCapture) -> float:
        rate = capture.sample_rate or self._contract.sample_rate
        assert rate is not None, "admission settles the rate"
        return rate


class _Scaling:
    """Stacks the columns of an input, with offset, scale and clip applied."""

    def __init__(self, columns: Sequence[Column]) -> None:
        self.names = {column.name for column in columns}
        self._columns = columns
        self._offset = np.array([column.offset for column in columns])
        self._scale = np.array([column.scale for column in columns])
        limits = np.array([column.clip or (-math.inf, math.inf) for column in columns]).T
        self._limits = limits if any(column.clip for column in columns) else None

    def __call__(self, values: Mapping[str, NDArray[np.floating]]) -> NDArray[np.float64]:
        stacked = np.array([_value(column, values) for column in self._columns], np.float64).T
        scaled: NDArray[np.float64] = (stacked - self._offset) / self._scale
        return scaled if self._limits is None else np.clip(scaled, *self._limits)


def _value(column: Column, values: Mapping[str, NDArray[np.floating]]) -> NDArray[np.generic]:
    if column.name == "signal_present":
        return values["snr_db"] > column.threshold_db
    if column.bandwidth_hz is not None:
        return np.asarray(values[column.name], np.float64) - 10.0 * math.log10(column.bandwidth_hz)
    return values[column.name]


def _stated(arrivals: StatedArrivals, receivers: Sequence[Receiver], channels: list[int], timing: Timing) -> Columns:
    """The columns of a job of time stamps: every receiver hears, and no echo is known."""
    delay_ns = np.array([arrivals.delay_ns[c] - (receivers[c].time_error_ns or 0.0) for c in channels])
    return {
        "arrival_ns": delay_ns - delay_ns.mean(),
        "arrival_sigma_ns": np.array([arrivals.sigma_ns[c] for c in channels]),
        "arrival_tilt_ns": np.zeros(len(channels)),
        "arrival_heard": np.ones(len(channels)),
        "time_sigma_ns": np.array([clock_sigma_ns(receivers[c], timing) for c in channels]),
    }

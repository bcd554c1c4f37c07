"""Compute the per-receiver feature columns of a model's `receiver_features` and `receiver_positions` inputs."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import Column
from heimdall.inference.features.arrival_columns import ArrivalMeasurement, Columns, TimingJob, measure_arrivals
from heimdall.inference.features.layout import with_layout_checked
from heimdall.inference.features.propagation import path_prior
from heimdall.inference.features.receiver_rows import AssignedCapture, ItemGroup, centre_of
from heimdall.inference.features.stated_arrivals import stated_columns
from heimdall.inference.parsing.recording import IqCapture
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.numerics.signal.receiver_features import ReceiverFeatures, receiver_features

_DB_PER_KILO: Final = 30.0


class GroupArrivals(NamedTuple):
    """The time-of-arrival columns (batch, receiver) of a group of items, and the measurement of each item.

    `measured` is empty if the jobs supplied their times of arrival.
    """

    columns: Columns
    measured: Sequence[ArrivalMeasurement] = ()


class ReceiverColumns:
    """Computes the per-receiver feature columns for a group of items."""

    def __init__(self, contract: ModelContract) -> None:
        self._contract = contract
        self._spec = contract.measurement.spec
        self._needs_path, self._needs_within = contract.needs_path, contract.needs_within
        self._needs_metres = bool({"north_m", "east_m"} & contract.column_names)
        self._inputs = {
            name: _Scaling(columns)
            for name, bound in contract.inputs.items()
            if (columns := getattr(bound, "columns", None))
        }

    def measure(self, capture: IqCapture) -> ReceiverFeatures:
        """Measure the signal of every channel."""
        return self._features(capture.samples, self._rate(capture))

    def _features(self, samples: NDArray[np.complex64], rate_hz: float) -> ReceiverFeatures:
        """Measure the signals. Admission lets a recording be slightly short of a chunk; it is then measured whole."""
        is_short = samples.shape[1] < (self._spec.chunk_samples(rate_hz) or 0)
        return receiver_features(samples, rate_hz, replace(self._spec, chunk_s=None) if is_short else self._spec)

    def arrivals(self, group: ItemGroup) -> GroupArrivals:
        """Return each item's times of arrival, either measured from its IQ or supplied by the job."""
        timing, channels = self._contract.timing, group.channels.tolist()
        assert timing is not None, "the contract has it where a column needs it"
        captures = [item.capture for item in group.items]
        if captures[0].arrivals is not None:
            return GroupArrivals(stated_columns(group.items, channels, timing))
        jobs = [
            TimingJob(
                iq if capture.streamed is None else capture.streamed.rows(channels),
                self._rate(capture),
                [capture.receivers[c] for c in channels],
                capture.center_frequency_hz,
                capture.transmitter,
                capture.windows,
            )
            for capture, iq in zip(captures, group.samples, strict=True)
        ]
        measured = [
            with_layout_checked(measurement, capture, channels, job, timing)
            for measurement, capture, job in zip(measure_arrivals(jobs, timing), captures, jobs, strict=True)
        ]
        columns = {
            name: np.array([measurement.columns[name] for measurement in measured]) for name in measured[0].columns
        }
        return GroupArrivals(columns, measured)

    def compute(self, name: str, group: ItemGroup, measured: Columns) -> NDArray[np.float64]:
        """Compute an input's columns for the items of a group, (B, R, columns).

        Args:
            group: the captures with their rows.
            measured: the columns from `arrivals` and `signals`, as far as the contract needs them.
        """
        return self._inputs[name](measured | self._metadata_columns(group), (len(group.items), len(group.rows)))

    def signals(self, group: ItemGroup) -> Columns:
        """Return the columns (batch, receiver) that are measured in each receiver's own samples.

        Beside the contract's columns, `level_db` is the mean power in the unit of the contract's `level`.
        """
        measured = [
            item.measured or self._features(samples, self._rate(item.capture))
            for item, samples in zip(group.items, group.samples, strict=True)
        ]
        # The formulas expect watts, but with the level dBm the samples are in milliwatts.
        too_much_db = _DB_PER_KILO if self._contract.level == "dbm" else 0.0
        power_dbm = np.array([features.power_dbm for features in measured])
        return {
            "snr_db": np.array([features.snr_db for features in measured]),
            "psd_dbm_hz": np.array([features.psd_dbm_hz for features in measured]) - too_much_db,
            "freq_offset_hz": np.array([features.freq_offset_hz for features in measured]),
            "rssi_dbm": power_dbm - too_much_db,
            "level_db": power_dbm - _DB_PER_KILO,
        }

    def _metadata_columns(self, group: ItemGroup) -> Columns:
        """Compute the columns that depend only on metadata. Their shape is (batch, receiver) or (batch, 1)."""
        channels, items = group.channels.tolist(), group.items
        # A point without an altitude gets 0.
        points = (item.capture.receivers[c].geolocation.coordinates for item in items for c in channels)
        places = np.fromiter(chain.from_iterable((*point, 0.0)[:3] for point in points), np.float64)
        longitude, latitude, altitude = places.reshape(len(items), -1, 3).transpose(2, 0, 1)
        common = [self._common_columns(item) for item in items]
        shared = np.array([list(columns.values()) for columns in common]).T[:, :, np.newaxis]
        values = {"lat": latitude, "lon": longitude, "alt": altitude} | dict(zip(common[0], shared, strict=True))
        if items[0].rows.origin is None:
            return values
        origin = np.array([item.rows.origin for item in items]).T[:, :, np.newaxis]
        values |= self._relative(latitude, longitude, origin)
        return values | _within_columns(items) if self._needs_within else values

    def _common_columns(self, item: AssignedCapture) -> dict[str, float]:
        job = item.capture
        common = {"center_frequency": job.center_frequency_hz or 0.0}
        if self._needs_path:
            stated = (job.transmitter, self._contract.transmitter)
            common |= path_prior(
                job.receivers, item.rows.channels, job.center_frequency_hz, *stated, may_fly=job.may_fly
            ).columns
        return common

    def _relative(
        self, latitude: NDArray[np.float64], longitude: NDArray[np.float64], origin: NDArray[np.float64]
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


def _within_columns(items: Sequence[AssignedCapture]) -> Columns:
    """Return the (batch, 1) feature columns that describe each job's search area, with zeros if it has none."""
    values = np.zeros((3, len(items), 1))
    for index, item in enumerate(items):
        if (within := item.capture.within) and (origin := item.rows.origin):
            latitude, longitude = centre_of(within, item.capture.receivers, item.rows)
            values[:, index, 0] = latitude - origin[0], (longitude - origin[1] + 180.0) % 360.0 - 180.0, within.radius_m
    return dict(zip(("within_delta_lat", "within_delta_lon", "within_radius_m"), values, strict=True))


class _Scaling:
    """Stacks the columns of an input, with offset, scale and clip applied."""

    def __init__(self, columns: Sequence[Column]) -> None:
        self._columns = columns
        self._offset = np.array([column.offset for column in columns])
        self._scale = np.array([column.scale for column in columns])
        limits = np.array([column.clip or (-math.inf, math.inf) for column in columns]).T
        self._limits = limits if any(column.clip for column in columns) else None

    def __call__(self, values: Mapping[str, NDArray[np.floating]], shape: tuple[int, int]) -> NDArray[np.float64]:
        stacked = np.empty((*shape, len(self._columns)))
        for index, column in enumerate(self._columns):
            stacked[:, :, index] = _value(column, values)
        scaled: NDArray[np.float64] = (stacked - self._offset) / self._scale
        return scaled if self._limits is None else np.clip(scaled, *self._limits)


def _value(column: Column, values: Mapping[str, NDArray[np.floating]]) -> NDArray[np.generic]:
    if column.name == "signal_present":
        return values["snr_db"] > column.threshold_db
    if column.bandwidth_hz is not None:
        return np.asarray(values[column.name], np.float64) - 10.0 * math.log10(column.bandwidth_hz)
    return values[column.name]

"""Calibrated clocks: their columns in a receivers' table, and the correction of jobs. See docs/methods.md, "Clocks"."""

import csv
import io
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self, TypeVar

import numpy as np

from heimdall.capture import Capture
from heimdall.dsp.resampling import resample
from heimdall.errors import CaptureError
from heimdall.files.receivers import RECEIVER_COLUMNS, names_of
from heimdall.files.tables import TableRow, read_table, read_text
from heimdall.iq import sample_bytes
from heimdall.wire.geo import Receiver
from heimdall.wire.job import Arrivals
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns

Job = TypeVar("Job", Capture, Arrivals)
AnyReceiver = TypeVar("AnyReceiver", bound=Receiver)

_NUMBERS: Final = ("clock_offset_ns", "clock_drift_ppm", "frequency_error_ppm")
_TIMES: Final = ("clock_epoch", "clock_from", "clock_until")
_STATED: Final = ("time_error_ns", "time_sigma_ns", "full_scale_dbm")
_SMEAR_SAMPLES: Final = 0.25
"""A recording whose drift adds up to more than this is resampled. Chosen so that its ends are within 1/8 sample."""
_HEADROOM: Final = 1.001
"""Keeps the largest sample below full scale after rounding to 16 bits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Clock:
    """A receiver's clock. Its stamp of the true time t is t + offset + drift·(t - epoch).

    Attributes:
        from_ns: the first true time for which this holds.
        until_ns: the last.
        frequency_ppm: by how much the receiver tunes too high; None if it was not measured.
    """

    offset_ns: float
    drift_ppm: float
    epoch_ns: int
    from_ns: int
    until_ns: int
    frequency_ppm: float | None = None

    def error_ns(self, stamp_ns: float) -> float:
        """Stamp minus true time."""
        drift = self.drift_ppm * 1e-6
        return (self.offset_ns + drift * (stamp_ns - self.epoch_ns)) / (1 + drift)


@dataclass(frozen=True, slots=True)
class Calibration:
    """The clocks that `heimdall calibrate` has estimated, by receiver id."""

    clocks: Mapping[str, Clock] = field(default_factory=dict)

    @classmethod
    def read(cls, path: str | os.PathLike[str] | None) -> Self:
        """Read the clocks in a receivers' table; there are none in other tables, in GeoJSON, or without a path.

        Raises:
            CaptureError: the file cannot be read, or a clock's cells are not valid.
        """
        if path is None:
            return cls()
        where = f"--receivers {path}"
        text = read_text(Path(path), where)
        if "offset" not in text.lower() or text.lstrip().startswith(("{", "[")):
            return cls()
        rows = read_table(text, where, RECEIVER_COLUMNS, ["name"])
        clocks: dict[str, Clock] = {}
        for row in rows:
            if row.cells.keys() & {*_NUMBERS, *_TIMES}:
                names = [cell for column, cell in row.cells.items() if column.startswith("name")]
                clocks |= dict.fromkeys(names, _clock(row))
        return cls(clocks)

    def correct(self, job: Job) -> Job:
        """Add each clock's error to its receiver's `time_error_ns`, and take drift and mistuning out of IQ.

        Raises:
            CaptureError: the job has no time, or the calibration does not hold at its time.
        """
        if not any(one.id in self.clocks for one in job.receivers):
            return job
        if isinstance(job, Arrivals):
            return job.model_copy(update={"receivers": [self._stating(one, one.arrival_ns) for one in job.receivers]})
        if job.capture_time is None:
            raise CaptureError("the calibrated clocks need the time of the recording's first sample: give --time")
        middle_ns = parse_datetime_ns(job.capture_time) + round(job.duration_s / 2 * NANOSECONDS)
        receivers = [self._stating(one, middle_ns) for one in job.receivers]
        return replace(self._steadied(job), receivers=receivers)

    def _stating(self, receiver: AnyReceiver, stamp_ns: float) -> AnyReceiver:
        clock = self.clocks.get(receiver.id)
        if clock is None:
            return receiver
        error_ns = clock.error_ns(stamp_ns)
        true_ns = round(stamp_ns) - round(error_ns)
        if (beyond_ns := max(clock.from_ns - true_ns, true_ns - clock.until_ns)) > 0:
            raise CaptureError(
                f"the calibration of {receiver.id} holds from {format_datetime_ns(clock.from_ns)[:19]} to "
                f"{format_datetime_ns(clock.until_ns)[:19]}, and this is {beyond_ns / NANOSECONDS:,.1f} s outside: "
                "calibrate with references that are nearer in time, or with a greater --max-age"
            )
        return receiver.model_copy(update={"time_error_ns": (receiver.time_error_ns or 0.0) + error_ns})

    def _steadied(self, capture: Capture) -> Capture:
        """The samples at their true rate and frequency; the middle one keeps its time."""
        clocks = [self.clocks.get(one.id) for one in capture.receivers]
        drifts = [1e-6 * one.drift_ppm if one else 0.0 for one in clocks]
        tunings = [
            1e-6 * (one.frequency_ppm or 0.0) * (capture.center_frequency or 0.0) if one else 0 for one in clocks
        ]
        length, rate = capture.length, capture.sample_rate
        if not any(tunings) and max(map(abs, drifts)) * length <= _SMEAR_SAMPLES:
            return capture
        samples = capture.array().copy()
        for row, drift, tuning_hz in zip(samples, drifts, tunings, strict=True):
            if abs(drift) * length > _SMEAR_SAMPLES:
                row[:] = resample(row[None], rate * (1 + drift), rate, first=-drift * length / 2, count=length)[0]
            row *= np.exp(2j * np.pi * tuning_hz / rate * np.arange(length)).astype(np.complex64)  # noqa: PLW2901
        if sample_bytes(capture.datatype) > sample_bytes("ci16_le"):
            return replace(capture, samples=samples, datatype="cf32_le", channels=None)
        # Integers stay as compact as they were; turned by 45°, a sample in a corner would clip.
        samples /= max(1.0, _HEADROOM * float(np.abs(samples.view(np.float32)).max()))
        return replace(capture, samples=samples, datatype="ci16_le", channels=None)


def _clock(row: TableRow) -> Clock:
    row.require([*_NUMBERS[:2], *_TIMES])
    numbers, times = row.numbers(_NUMBERS), []
    for name in _TIMES:
        try:
            times.append(parse_datetime_ns(row.cells[name]))
        except ValueError as error:
            raise CaptureError(f"{row.where}: {name}: {error}") from None
    return Clock(
        offset_ns=numbers["clock_offset_ns"],
        drift_ppm=numbers["clock_drift_ppm"],
        epoch_ns=times[0],
        from_ns=times[1],
        until_ns=times[2],
        frequency_ppm=numbers.get("frequency_error_ppm"),
    )


def receivers_table(receivers: Sequence[Receiver], clocks: Mapping[str, Clock]) -> str:
    """A receivers' table (CSV) with the columns of the clocks."""
    rows = [_cells(one, clocks.get(one.id)) for one in receivers]
    columns = [name for name in rows[0] if any(row[name] is not None for row in rows)]
    text = io.StringIO()
    writer = csv.DictWriter(text, columns, extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def _cells(receiver: Receiver, clock: Clock | None) -> dict[str, object]:
    # After a space, which reading drops, a spreadsheet does not take a name for a formula.
    names = [f" {name}" if name.startswith(("=", "+", "-", "@")) else name for name in names_of(receiver)]
    longitude, latitude, *altitude = receiver.geolocation.coordinates
    cells: dict[str, object] = {
        "id": names[0],
        "name": names[1] if names[1:] else None,
        "latitude": latitude,
        "longitude": longitude,
        "altitude_m": altitude[0] if altitude else None,
        **{name: getattr(receiver, name) for name in _STATED},
        **dict.fromkeys((*_NUMBERS, *_TIMES)),
    }
    if clock is not None:
        frequency_ppm = None if clock.frequency_ppm is None else f"{clock.frequency_ppm:.5f}"
        cells |= zip(_NUMBERS, (f"{clock.offset_ns:.2f}", f"{clock.drift_ppm:.7f}", frequency_ppm), strict=True)
        cells |= zip(_TIMES, map(format_datetime_ns, (clock.epoch_ns, clock.from_ns, clock.until_ns)), strict=True)
    return cells

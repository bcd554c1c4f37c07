"""Read the files of the POWDER data set.

- `single_tx.csv` has one row per sample, with each receiver's power in dB, or -101 if the receiver was absent. Note
  that `tx_x_coord` is the transmitter's WGS84 LATITUDE and `tx_y_coord` is its LONGITUDE.
- `location_coordinates.json` has each receiver's (latitude, longitude) as a Python literal, or None if it is mobile.
- `no_tx.json` has the noise powers measured in the 6 kHz filter while no transmitter was active.

Powers are relative, and are not calibrated between receivers. Mobile receivers are skipped, because the model assumes
fixed receiver positions.
"""

import ast
import csv
import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[np.float64]

SAMPLES: Final = "single_tx.csv"
SITES: Final = "location_coordinates.json"
NOISE: Final = "no_tx.json"
ABSENT_DB: Final = -101.0
LATITUDE, LONGITUDE, TIME = "tx_x_coord", "tx_y_coord", "timestamp"


class SurveyError(ValueError):
    """A file is invalid; the message names it."""


@dataclass(frozen=True)
class Survey:
    """A set of n power measurements by R receivers, each taken while a single transmitter was active.

    Attributes:
        times: local times without a time zone, as recorded (n).
        latitude_deg: latitude of the transmitter (n,).
        longitude_deg: longitude of the transmitter (n,).
        power_db: power in a 6 kHz filter; `ABSENT_DB` where the receiver was absent (n, R).
        sha256: SHA-256 of the file.
    """

    times: list[str]
    latitude_deg: Array
    longitude_deg: Array
    power_db: Array
    sha256: str

    @property
    def present(self) -> npt.NDArray[np.bool_]:
        """A mask of the receivers that took part in each measurement, of shape (measurements, receivers)."""
        return np.asarray(self.power_db > ABSENT_DB)

    def __len__(self) -> int:
        return len(self.times)


def read_survey(path: Path, receivers: Sequence[str]) -> Survey:
    """Read power measurements from a CSV file.

    A receiver that has no column is marked as absent from every measurement. Unknown columns are ignored.

    Raises:
        SurveyError: unreadable, or not in the format of `single_tx.csv`.
    """
    try:
        body = path.read_bytes()
        rows = list(csv.DictReader(body.decode().splitlines()))
    except (OSError, UnicodeDecodeError) as error:
        raise SurveyError(f"{path}: {error}") from None
    missing = {LATITUDE, LONGITUDE} - set(rows[0] if rows else ())
    if missing or not set(receivers) & set(rows[0]):
        raise SurveyError(
            f"{path}: it must be a CSV as {SAMPLES} is: columns {TIME}, {LATITUDE}, {LONGITUDE} and one per receiver"
        )
    columns = {name: np.array([_number(path, row, name) for row in rows]) for name in (LATITUDE, LONGITUDE, *receivers)}
    return Survey(
        times=[row.get(TIME) or "" for row in rows],
        latitude_deg=columns[LATITUDE],
        longitude_deg=columns[LONGITUDE],
        power_db=np.column_stack([columns[name] for name in receivers]),
        sha256=hashlib.sha256(body).hexdigest(),
    )


def read_sites(path: Path) -> dict[str, tuple[float, float]]:
    """Read latitude and longitude of the fixed receivers.

    Raises:
        SurveyError: unreadable, or not in the expected format.
    """
    try:
        places = ast.literal_eval(path.read_text())
        return {name: (float(place[0]), float(place[1])) for name, place in places.items() if place is not None}
    except (OSError, ValueError, SyntaxError, AttributeError, TypeError) as error:
        raise SurveyError(f"{path}: it must be a literal of receiver: (latitude, longitude): {error}") from None


def read_noise_floors(path: Path, receivers: Sequence[str]) -> Array:
    """Read each receiver's noise floor in dB (R,), which is its median power while no transmitter was active.

    A receiver without data gets the median of the other receivers' noise floors.

    Raises:
        SurveyError: unreadable, or it has none of the receivers.
    """
    heard: dict[str, list[float]] = {name: [] for name in receivers}
    try:
        for sample in json.loads(path.read_text()).values():
            for power_db, _, _, name in sample["rx_data"]:
                if name in heard:
                    heard[name].append(power_db)
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise SurveyError(f"{path}: it must hold rx_data of [power, latitude, longitude, receiver]: {error}") from None
    floors = {name: float(np.median(powers)) for name, powers in heard.items() if powers}
    if not floors:
        raise SurveyError(f"{path}: none of the receivers is in it")
    typical = float(np.median(list(floors.values())))
    return np.array([floors.get(name, typical) for name in receivers])


def _number(path: Path, row: dict[str, str], name: str) -> float:
    text = row.get(name)
    if text is None and name not in row:
        return ABSENT_DB
    try:
        value = float(text or "")
    except ValueError:
        raise SurveyError(f"{path}: {row.get(TIME)}: column {name} holds {text!r}, not a number") from None
    if not np.isfinite(value):
        raise SurveyError(f"{path}: {row.get(TIME)}: column {name} holds {text!r}, not a finite number")
    return value

"""Measure how much tracking reduces the position error, for simulated fixes and real ones in `HEIMDALL_DATA`.

python -m bench.accuracy.tracks
"""

import csv
import os
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from heimdall import Track
from heimdall.evaluation.scoring import Scores
from heimdall.numerics.geo.wgs84 import destination, wgs84_to_enu
from heimdall.numerics.tracking.imm import Array

ORIGIN: Final = (45.0, 7.7)
SIGMA_M: Final = 16.0


class Series(NamedTuple):
    """A time series of one transmitter's fixes.

    It holds times (N,), estimated and true east/north positions (N, 2), and covariances (N, 2, 2).
    """

    time_s: Array
    fixes_m: Array
    truth_m: Array
    covariances_m2: Array


def simulate(seed: int, *, speed_m_s: float = 0.0, outliers: float = 0.0, count: int = 300) -> Series:
    """Simulate five fixes a second for a transmitter that turns at 2°/s. Outliers are 10 to 300 sigmas off."""
    random = np.random.default_rng(seed)
    time_s = np.arange(count) / 5
    course = random.uniform(0, 2 * np.pi) + np.radians(2) * time_s
    truth_m = np.cumsum(speed_m_s / 5 * np.column_stack([np.sin(course), np.cos(course)]), axis=0)
    sigma_m = SIGMA_M * np.where(random.random(count) < outliers, 10 * 30 ** random.random(count), 1)
    fixes_m = truth_m + random.normal(size=(count, 2)) * sigma_m[:, np.newaxis]
    return Series(time_s, fixes_m, truth_m, np.tile(SIGMA_M**2 * np.eye(2), (count, 1, 1)))


def read_series(path: Path) -> Iterator[Series]:
    """Read one series of fixes per source from a `fixes.csv`."""
    with path.open(encoding="utf-8", newline="") as file:
        for _, rows in groupby(csv.DictReader(file), key=lambda row: row["session"]):
            names = ("t_s", "east_m", "north_m", "true_east_m", "true_north_m", "cee", "cen", "cen", "cnn")
            table = np.array([[float(row[name]) for name in names] for row in rows])
            yield Series(table[:, 0], table[:, 1:3], table[:, 3:5], table[:, 5:].reshape(-1, 2, 2))


def score(sources: list[Series]) -> tuple[Scores, Scores]:
    """Score the positions against the ground truth, both before and after tracking."""
    errors, covariances = [], []
    for series in sources:
        track = Track()
        for time_s, fix_m, truth_m, covariance in zip(*series, strict=True):
            point = track.update(time_s, *_place(fix_m), covariance)
            errors.append(wgs84_to_enu(point.latitude, point.longitude, *_place(truth_m)))
            covariances.append(point.covariance_m2)
    raw_m = np.concatenate([series.truth_m - series.fixes_m for series in sources])
    raw = Scores(raw_m, np.concatenate([series.covariances_m2 for series in sources]))
    return raw, Scores(np.array(errors), np.array(covariances))


def _place(position_m: Array) -> tuple[float, float]:
    return destination(*ORIGIN, *position_m)


def main() -> None:
    """Print the median and 90th percentile of the error, and the coverage of the 90 % ellipse."""
    rows = {
        "simulated, at rest": [simulate(seed) for seed in range(10)],
        "simulated, 200 m/s, turning": [simulate(seed, speed_m_s=200) for seed in range(10)],
        "simulated, 15 m/s, 15 % gross outliers": [simulate(seed, speed_m_s=15, outliers=0.15) for seed in range(10)],
    }
    for name in ("powder", "dcf77"):
        path = Path(os.environ.get("HEIMDALL_DATA", "")) / "tracks" / name / "fixes.csv"
        if path.is_file():
            rows[name.upper()] = list(read_series(path))
        else:
            print(f"left out: {name} needs tracks/{name}/fixes.csv in HEIMDALL_DATA")
    print("| fixes | raw, m | track, m | 90 % ellipse holds |\n|---|---|---|---|")
    for name, sources in rows.items():
        raw, track = score(sources)
        errors = ["{:,.0f} / {:,.0f}".format(*np.quantile(scores.error_m, [0.5, 0.9])) for scores in (raw, track)]
        print(f"| {name} | {errors[0]} | {errors[1]} | {track.covered(0.9).mean():.2f} |")


if __name__ == "__main__":
    main()

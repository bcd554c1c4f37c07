"""Locate real aircraft from times of arrival (LocaRDS, in `HEIMDALL_DATA`), with the commands that a user would run.

python -m bench.accuracy.aircraft           # through the queue of a running `heimdall up`
python -m bench.accuracy.aircraft --local
"""

import csv
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.geo.wgs84 import distance_m

Message = Mapping[str, str]
Run = Callable[[Sequence[str]], str]
"""A function that runs `heimdall` with the given arguments and returns its output."""
BAROMETRIC: Final = ("--height-sigma", "200m")


class Located(NamedTuple):
    """One message's position error (infinite without a fix), and whether its fix is flagged `inconsistent`."""

    error_m: float
    inconsistent: bool


class Survey:
    """The aircraft data set, and a working folder for the tables that are passed to `heimdall` commands."""

    def __init__(self, data: Path, folder: Path, run: Run) -> None:
        self._data, self._folder, self._run = data, folder, run
        places = [
            (sensor["serial"], sensor["latitude"], sensor["longitude"], sensor["height"])
            for sensor in self._read("sensors")
        ]
        self._receivers = self._write("receivers", ("id", "latitude", "longitude", "altitude_m"), places)

    def hours(self, *numbers: int) -> list[list[Message]]:
        """Read the messages of the given data sets. Each set covers one hour."""
        return [self._read(f"set_{number}") for number in numbers]

    def locate(self, messages: Sequence[Message], options: Sequence[str], receivers: str = "") -> list[Located]:
        """Locate messages with `heimdall locate`. If the options are `BAROMETRIC`, barometric heights are supplied."""
        table = self._arrivals(messages, {"height_m": "baroAltitude"} if options == BAROMETRIC else {})
        given = ["--receivers", receivers or self._receivers, "--time-sigma", "100ns", "--arrivals", table]
        lines = self._run(["locate", "--json", *given, *options]).splitlines()
        return [_scored(json.loads(line), message) for line, message in zip(lines, messages, strict=True)]

    def track(self, messages: Sequence[Message]) -> list[Located]:
        """Track the aircraft through one hour of messages, and measure the track's error after each message."""
        messages = sorted(messages, key=lambda message: float(message["timeAtServer"]))
        table = self._arrivals(messages, {"height_m": "baroAltitude", "source": "aircraft"})
        given = ["--receivers", self._receivers, "--time-sigma", "100ns", "--arrivals", table, *BAROMETRIC]
        fixes = map(json.loads, self._run(["locate", "--json", "--tracks", *given]).splitlines())
        return [_scored(fix | fix.get("track", {}), message) for fix, message in zip(fixes, messages, strict=True)]

    def locate_calibrated(self, messages: Sequence[Message]) -> list[Located]:
        """Split the aircraft into two groups, and locate each group with clocks calibrated on the other."""
        halves = [[message for message in messages if int(message["aircraft"]) % 2 == rest] for rest in (0, 1)]
        clocks, located = str(self._folder / "clocks.csv"), []
        for references, targets in (halves, halves[::-1]):
            places = {"latitude": "latitude", "longitude": "longitude", "height_m": "geoAltitude"}
            table = self._arrivals(references, places)
            self._run(["calibrate", "--receivers", self._receivers, "--arrivals", table, "--out", clocks])
            located += self.locate(targets, BAROMETRIC, clocks)
        return located

    def _arrivals(self, messages: Sequence[Message], columns: Mapping[str, str]) -> str:
        rows = [
            (message["id"], receiver, arrival_ns, *(message[name] for name in columns.values()))
            for message in messages
            for receiver, arrival_ns, _ in json.loads(message["measurements"])
        ]
        return self._write("arrivals", ("transmission", "receiver", "arrival_ns", *columns), rows)

    def _read(self, name: str) -> list[Message]:
        with (self._data / f"{name}.csv").open(encoding="utf-8", newline="") as file:
            return list(csv.DictReader(file))

    def _write(self, name: str, header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
        with (self._folder / f"{name}.csv").open("w", encoding="utf-8", newline="") as file:
            csv.writer(file).writerows([header, *rows])
        return file.name


def _scored(result: Mapping[str, Mapping[str, float]], message: Message) -> Located:
    if "position" not in result:
        return Located(np.inf, inconsistent=False)
    fix, truth = result["position"], (float(message["latitude"]), float(message["longitude"]))
    error_m = distance_m(fix["latitude"], fix["longitude"], *truth)
    return Located(error_m, "inconsistent" in result["flags"])


def figures(located: Sequence[Located]) -> tuple[float, float, float]:
    """Return the median error, the 90th percentile error, and the fraction of fixes flagged `inconsistent`."""
    errors_m, inconsistent = np.array(located).T
    return float(np.median(errors_m)), float(np.quantile(errors_m, 0.9)), float(inconsistent.mean())


def _heimdall(arguments: Sequence[str]) -> str:
    backend = sys.argv[1:] if arguments[0] == "locate" else []
    command = [sys.executable, "-m", "heimdall_apps.cli", *arguments, *backend]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode > 1:
        sys.exit(done.stderr)
    return done.stdout


def main() -> None:
    """Print the table of docs/arrivals.md."""
    data = Path(os.environ.get("HEIMDALL_DATA", "")) / "arrivals/locards"
    if not data.is_dir():
        sys.exit("needs arrivals/locards in the folder that HEIMDALL_DATA names; see CONTRIBUTING.md")
    with tempfile.TemporaryDirectory() as folder:
        survey = Survey(data, Path(folder), _heimdall)
        messages, later = [message for hour in survey.hours(1, 2, 5, 6) for message in hour], survey.hours(5, 6)
        rows = {
            "1, 2, 5, 6 | barometric, ± 200 m | as they are": survey.locate(messages, BAROMETRIC),
            "1, 2, 5, 6, with `--tracks` | barometric, ± 200 m | as they are": [
                point for hour in survey.hours(1, 2, 5, 6) for point in survey.track(hour)
            ],
            "1, 2, 5, 6 | 10 ± 3 km | as they are": survey.locate(messages, ("--height=10km", "--height-sigma=3km")),
            "5, 6 | barometric | as they are": [fix for hour in later for fix in survey.locate(hour, BAROMETRIC)],
            "5, 6 | barometric | calibrated": [fix for hour in later for fix in survey.locate_calibrated(hour)],
        }
    print("| sets | height | clocks | error, m | `inconsistent` |\n|---|---|---|---|---|")
    for name, located in rows.items():
        print("| {} | {:.0f} / {:.0f} | {:.0%} |".format(name, *figures(located)).replace("% |", " % |"))


if __name__ == "__main__":
    main()

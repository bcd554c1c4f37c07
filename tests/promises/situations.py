"""Simulate ordinary uses of timestamps, and measure how well the `heimdall` command does in each.

Like `answers.py`, this uses only the command line, so it can both record an old release and check the current code.
"""

import json
import sys
from contextlib import chdir
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from zlib import crc32

import numpy as np
from pyproj import Geod

from tests.promises.answers import heimdall, write_by_name

TRANSMISSIONS, REFERENCES, RESTING_SOURCES = 60, 30, 3
SCALES = {"room": (12.0, 0.3), "town": (4e3, 50.0), "region": (50e3, 100.0)}
"""The radius of the network in metres, and the stated sigma in nanoseconds."""
UNDERSTATED = 4.0
"""Ratio of the true sigma to an understated one."""
FAULT_SIGMAS = 30.0
"""Error of a faulty clock, and the mean delay behind a wall, in stated sigmas."""
LONG_WAVE_M = 520e3
"""Distance of the station on which a region calibrates, if its transmitters are outside too."""
HEARD = 0.9
"""Probability that a receiver beyond the first five detects a transmission."""
ORIGIN = 11.8123457, 45.4123457
NOON_NS, METRES_PER_NS, CHI2_95 = 1_772_625_600 * 10**9, 0.2996981, 5.991
_EARTH = Geod(ellps="WGS84")


class Situation(NamedTuple):
    """A network, its transmitters, a fault and a command. Its name is the seed of everything else."""

    command: str
    scale: str
    where: str
    fault: str
    receivers: int
    motion: str
    sigma: str

    @property
    def name(self):
        """The key in the recorded figures and in corrections.toml."""
        return "{}: {}, {}, {}, {} receivers, {}, {} sigma".format(*self)


def _mixed():
    """Yield each combination of command, scale, place and fault. The rest of each situation is drawn."""
    rng = np.random.RandomState(0)  # Unlike `default_rng`, it gives the same numbers with every version of numpy.
    faults = "no fault", "wall", "late clock", "early clock"
    for main in product(("locate", "stationary", "calibrate"), SCALES, ("inside", "outside"), faults):
        motion, sigma = rng.choice(["at rest", "moving"]), rng.choice(["right", "right", "understated"])
        yield Situation(*main, rng.randint(3, 9), str(motion), str(sigma))


# A release was at its worst in these, which the draw may miss.
_CHOSEN = [
    Situation("locate", "room", "inside", "wall", 6, "moving", "right"),
    Situation("locate", "town", "outside", "early clock", 5, "moving", "right"),
    Situation("locate", "town", "outside", "early clock", 4, "moving", "right"),
    Situation("stationary", "town", "inside", "no fault", 5, "wandering", "right"),
    Situation("stationary", "town", "inside", "no fault", 5, "circling", "right"),
]
SITUATIONS = {situation.name: situation for situation in [*_mixed(), *_CHOSEN]}


class Scene:
    """One situation's receivers and transmitters. Positions are complex numbers: metres east, and north of `ORIGIN`."""

    def __init__(self, situation):
        self.situation, count = situation, situation.receivers
        self.rng = rng = np.random.RandomState(crc32(situation.name.encode()))
        self.radius_m, self.sigma_ns = SCALES[situation.scale]
        turns = (np.arange(count) + rng.uniform(0, 0.5, count)) / count
        self.sites = self.radius_m * rng.uniform(0.7, 1, count) * np.exp(2j * np.pi * turns)
        self.sources, self.places = self._transmitters()
        self.cables_ns = rng.uniform(-10, 10, count) * self.sigma_ns * (situation.command == "calibrate")
        self.faults_ns = self._faults_ns()
        self.heard = (rng.uniform(size=self.faults_ns.shape) < HEARD) | (np.arange(count) < 5)

    def _transmitters(self):
        """Return each transmission's source and position."""
        rng, numbers, motion = self.rng, np.arange(TRANSMISSIONS), self.situation.motion
        radii = (0.1, 0.6) if self.situation.where == "inside" else (1.5, 4)
        starts = self.radius_m * rng.uniform(*radii, RESTING_SOURCES) * np.exp(2j * np.pi * rng.rand(RESTING_SOURCES))
        if motion == "at rest":
            return numbers % RESTING_SOURCES, starts[numbers % RESTING_SOURCES]
        sigma_m = self.sigma_ns * METRES_PER_NS
        paths = {
            "moving": starts[0] * np.exp(2j * np.pi * numbers / TRANSMISSIONS),
            "wandering": starts[0] + np.cumsum(rng.normal(0, 0.7 * sigma_m, (TRANSMISSIONS, 2)) @ [1, 1j]),
            "circling": starts[0] + 3 * sigma_m * np.exp(0.5j * numbers),
        }
        return numbers * 0, paths[motion]

    def _faults_ns(self):
        """Return the error of each timestamp. A wall hides two receivers from transmitters in the west."""
        faults = np.zeros((TRANSMISSIONS, len(self.sites)))
        if self.situation.fault == "wall":
            faults[np.ix_(self.places.real < 0, [0, -1])] = self.rng.uniform(0.5, 1.5, 2)
        else:
            faults[:, 1] = {"no fault": 0, "late clock": 1, "early clock": -1}[self.situation.fault]
        return faults * FAULT_SIGMAS * self.sigma_ns

    def write_receivers(self, path):
        """Write the table of receivers."""
        rows = (
            f"r{index},{lat:.9f},{lon:.9f},0\n"
            for index, (lon, lat) in enumerate(zip(*_degrees(self.sites), strict=True))
        )
        Path(path).write_text("name,latitude,longitude,altitude_m\n" + "".join(rows))

    def write_arrivals(self, path, sources, places, faults_ns, heard):
        """Write a table of timestamps. The transmissions are spread over one minute."""
        noise_ns = self.sigma_ns * (UNDERSTATED if self.situation.sigma == "understated" else 1)
        ends = np.broadcast_arrays(*_degrees(places[:, np.newaxis]), *_degrees(self.sites))
        late_ns = _EARTH.inv(*ends)[2] / METRES_PER_NS + self.cables_ns + faults_ns
        late_ns += self.rng.normal(0, noise_ns, late_ns.shape) + self.rng.uniform(0, 1e6, (len(places), 1))
        rows = ["transmission,source,receiver,arrival_ns\n"]
        for number, index in np.argwhere(heard).tolist():
            whole_ns, picoseconds = divmod(round(1000 * late_ns[number, index]), 1000)
            whole_ns += NOON_NS + number * 60 * 10**9 // len(places)
            rows.append(f"{number},s{sources[number]},r{index},{whole_ns}.{picoseconds:03}\n")
        Path(path).write_text("".join(rows))

    def calibrate(self):
        """Calibrate the cables' delays, and return the exit code. The situation's fault begins afterwards."""
        is_far = (self.situation.scale, self.situation.where) == ("region", "outside")
        place = np.full(REFERENCES, (LONG_WAVE_M if is_far else 0.3 * self.radius_m) * np.exp(2j))
        self.write_arrivals("references.csv", [0] * REFERENCES, place, 0, np.ones((REFERENCES, len(self.sites))))
        longitude, latitude = _degrees(place[0])
        line = f"--receivers receivers.csv --arrivals references.csv --time-sigma {self.sigma_ns}ns --out clocks.csv"
        return heimdall(f"calibrate --at {latitude:.9f},{longitude:.9f} {line}").exit_code

    def score(self, fixes):
        """Return the figures of the fixes. Counts are numbers of fixes."""
        numbers = [int(fix["transmission"]) for fix in fixes]
        found = np.array([(fix["position"]["longitude"], fix["position"]["latitude"]) for fix in fixes])
        azimuths_deg, _, errors_m = _EARTH.inv(*found.T, *_degrees(self.places[numbers]))
        offsets_m = (errors_m * [np.sin(np.radians(azimuths_deg)), np.cos(np.radians(azimuths_deg))]).T
        precisions = np.linalg.inv([fix["covariance_m2"] for fix in fixes])
        is_covered = np.einsum("ni,nij,nj->n", offsets_m, precisions, offsets_m) <= CHI2_95
        is_faulty = (self.faults_ns * self.heard)[numbers] != 0
        is_flagged = np.array(["inconsistent" in fix["flags"] for fix in fixes])
        named = [[int(receiver["id"][1:]) for receiver in fix["receivers_ignored"]] for fix in fixes]
        return {
            "lost": TRANSMISSIONS - len(fixes),
            "median_m": float(f"{np.median(errors_m):.3g}"),
            "p90_m": float(f"{np.percentile(errors_m, 90):.3g}"),
            "coverage": round(float(is_covered.mean()), 2),
            "right_but_flagged": int(np.sum(is_covered & ~is_faulty.any(axis=1) & is_flagged)),
            "wrong_but_silent": int(np.sum(~is_covered & [not fix["warnings"] for fix in fixes])),
            "blames_healthy": sum(not faulty[indices].all() for faulty, indices in zip(is_faulty, named, strict=True)),
        }


def _degrees(places):
    """Return the longitudes and latitudes of positions."""
    origin = (np.full(np.shape(places), degrees) for degrees in ORIGIN)
    return _EARTH.fwd(*origin, 90 - np.angle(places, deg=True), np.abs(places))[:2]


def figures(situation):
    """Run a situation in the current folder. Return the exit code, and the figures if there are fixes."""
    scene, options = Scene(situation), "--receivers clocks.csv"
    scene.write_receivers("receivers.csv")
    if situation.command != "calibrate":
        options = f"--receivers receivers.csv --time-sigma {scene.sigma_ns}ns"
        options += " --stationary" * (situation.command == "stationary")
    elif exit_code := scene.calibrate():
        return {"exit_code": exit_code}
    scene.write_arrivals("arrivals.csv", scene.sources, scene.places, scene.faults_ns, scene.heard)
    ran = heimdall(f"locate --local --json --arrivals arrivals.csv {options}")
    fixes = [fix for fix in map(json.loads, ran.stdout.splitlines()) if "position" in fix]
    return {"exit_code": int(ran.exit_code)} | (scene.score(fixes) if fixes else {})


if __name__ == "__main__":
    file = Path(sys.argv[1]).absolute() / "situations.json"
    with TemporaryDirectory() as folder, chdir(folder):
        write_by_name(file, {name: figures(situation) for name, situation in SITUATIONS.items()})

"""Measure ellipse coverage as a calibration ages, with three receivers whose clocks wander.

    python -m bench.accuracy.wander

Aircraft serve both as reference transmitters and as targets. Signals travel through air, and timestamps have 50 ns of
noise. Each clock's frequency follows a random walk that is unknown to the calibration. If `HEIMDALL_DATA` is set, an
extra table row uses the clock errors of real ADS-B receivers.
"""

import argparse
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy.interpolate import CubicSpline

from heimdall import Arrival, Arrivals, Calibration, LocalizationResult, Locator, Point, Transmitter
from heimdall.evaluation.scoring import Scores
from heimdall.inputs.calibration.fit import fit_clocks
from heimdall.inputs.calibration.references import from_arrivals
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.wire.time import NANOSECONDS

PLACES: Final = np.array([(45.45013, 7.60027), (44.75031, 8.20019), (44.80007, 7.05023)])
"""Round coordinates would be taken for rounded ones, and widen the ellipses."""
ALTITUDE_M: Final = 0.1
"""The receivers stand at sea level. Exactly 0 would be taken for a placeholder, and cause a warning."""
HEIGHT_M: Final = 9000.0
SIGMA_NS: Final = 50.0
START_NS: Final = 1_772_625_600 * NANOSECONDS
SPAN_S: Final = 60.0
"""The duration over which reference transmissions are sent."""
AGES_S: Final = (0.0, 3.0, 10.0, 29.0)
WANDERS_PPB: Final = {"TCXO": 0.1, "crystal": 1.0, "cheap crystal": 10.0}
_TIMES_S: Final = np.arange(-1, SPAN_S + AGES_S[-1] + 1, 0.01)

Floats = NDArray[np.float64]
Errors = Callable[[Floats], Floats]
"""A function that maps times (T,) in seconds to the three clocks' errors (T, 3) in nanoseconds."""


def random_walk(random: np.random.Generator, wander_ppb: float) -> Errors:
    """Simulate clocks that are a few ppm off, and whose frequency changes randomly by `wander_ppb` in a second."""
    step_s = _TIMES_S[1] - _TIMES_S[0]
    changes_ppb = random.normal(0, wander_ppb * np.sqrt(step_s), (len(_TIMES_S), len(PLACES)))
    drifts_ppb = random.normal(0, 5000, len(PLACES)) + np.cumsum(changes_ppb, axis=0)
    return _set_roughly(random, _TIMES_S, np.cumsum(drifts_ppb * step_s, axis=0))


def real_clocks(random: np.random.Generator, table: Floats) -> Errors:
    """Pick three clocks and a start time at random from a table of real clock errors."""
    columns = random.choice(np.arange(1, table.shape[1]), len(PLACES), replace=False)
    start_s = random.uniform(table[0, 0] + 1, table[-1, 0] - _TIMES_S[-1])
    return _set_roughly(random, table[:, 0] - start_s, table[:, columns])


def _set_roughly(random: np.random.Generator, times_s: Floats, errors_ns: Floats) -> Errors:
    """Interpolate sampled clock errors, and add a random offset of up to 2 ms to each clock."""
    errors: Errors = CubicSpline(times_s, errors_ns + random.uniform(-2e6, 2e6, len(PLACES)))
    return errors


def transmit(random: np.random.Generator, time_s: float, errors: Errors) -> tuple[Point, Arrivals]:
    """Simulate one transmission by an aircraft between the receivers. Returns its position and the timestamps."""
    latitude, longitude = random.dirichlet([4, 4, 4]) @ PLACES
    heard_s = time_s + travel_time_s(
        (latitude, longitude, HEIGHT_M), (PLACES[:, 0], PLACES[:, 1], ALTITUDE_M), "line_of_sight"
    )
    stamps_ns = heard_s * NANOSECONDS + np.diagonal(errors(heard_s)) + random.normal(0, SIGMA_NS, len(PLACES))
    heard = [
        Arrival(
            id=f"rx{index}",
            geolocation=Point(coordinates=(east, north, ALTITUDE_M)),
            arrival_ns=START_NS + round(stamp_ns),
        )
        for index, ((north, east), stamp_ns) in enumerate(zip(PLACES, stamps_ns, strict=True))
    ]
    job = Arrivals(receivers=heard, transmitter=Transmitter(height_m=HEIGHT_M, height_sigma_m=10))
    return Point(coordinates=(longitude, latitude, HEIGHT_M)), job


def calibrate(random: np.random.Generator, errors: Errors, interval_s: float) -> Calibration:
    """Calibrate the clocks from simulated references, sent every `interval_s` seconds."""
    sent = (transmit(random, time_s, errors) for time_s in np.linspace(0, SPAN_S, round(SPAN_S / interval_s) + 1))
    fitted = fit_clocks([from_arrivals(job.receivers, place) for place, job in sent], sigma_ns=SIGMA_NS)
    return Calibration({name: fit.clock for name, fit in fitted.items() if fit.clock})


def scores(jobs: list[tuple[Point, Arrivals]]) -> Scores:
    """Locate the jobs, and score the fixes against the true positions."""
    fixes = [
        answer for answer in Locator().locate_many(job for _, job in jobs) if isinstance(answer, LocalizationResult)
    ]
    assert len(fixes) == len(jobs), "every job is located"
    found = np.array([(fix.position.latitude, fix.position.longitude) for fix in fixes])
    true = np.array([(place.latitude, place.longitude) for place, _ in jobs])
    return Scores(np.column_stack(wgs84_to_enu(*found.T, *true.T)), np.array([fix.covariance_m2 for fix in fixes]))


def coverage_by_age(clocks: Callable[[np.random.Generator], Errors], scenes: int, interval_s: float) -> list[float]:
    """Measure the coverage of the 95 % ellipse at several delays after the last reference transmission."""
    jobs = []
    for random in map(np.random.default_rng, range(scenes)):
        errors = clocks(random)
        calibration = calibrate(random, errors, interval_s)
        sent = (transmit(random, SPAN_S + age_s, errors) for age_s in AGES_S)
        jobs += [(place, calibration.correct(job)) for place, job in sent]
    return list(scores(jobs).covered(0.95).reshape(scenes, -1).mean(axis=0))


def against_perfect(clocks: Callable[[np.random.Generator], Errors], scenes: int) -> float:
    """Return the ratio of the median position errors with calibrated clocks and with perfect clocks.

    The calibration uses one reference transmission every 150 ms.
    """
    calibrated, perfect = [], []
    for seed in range(scenes):
        random = np.random.default_rng(seed)
        errors = clocks(random)
        calibration = calibrate(random, errors, 0.15)
        for index, time_s in enumerate(random.uniform(0, SPAN_S, 20)):
            place, job = transmit(np.random.default_rng([seed, index]), time_s, errors)
            calibrated.append((place, calibration.correct(job)))
            place, job = transmit(np.random.default_rng([seed, index]), time_s, lambda times_s: np.diag(0 * times_s))
            stated = [receiver.model_copy(update={"time_sigma_ns": SIGMA_NS}) for receiver in job.receivers]
            perfect.append((place, job.model_copy(update={"receivers": stated})))
    return float(np.median(scores(calibrated).error_m) / np.median(scores(perfect).error_m))


def main() -> None:
    """Print the ellipse coverage for each calibration age, and the position error under frequent calibration."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scenes", type=int, default=200)
    parser.add_argument("--interval", type=float, default=1.0, help="seconds between the references")
    options = parser.parse_args()
    rows = {f"{name}, {ppb:g} ppb": partial(random_walk, wander_ppb=ppb) for name, ppb in WANDERS_PPB.items()}
    path = Path(os.environ.get("HEIMDALL_DATA", "")) / "arrivals" / "clocks" / "clocks.csv"
    if path.is_file():
        rows["ADS-B receivers"] = partial(real_clocks, table=np.loadtxt(path, delimiter=",", skiprows=1))
    else:
        print("left out: real clocks need arrivals/clocks/clocks.csv in HEIMDALL_DATA")
    print("| clocks |", *(f"{age_s:g} s |" for age_s in AGES_S), "error |\n|---|" + "---|" * (len(AGES_S) + 1))
    for name, clocks in rows.items():
        covered = (f"{share:.2f} |" for share in coverage_by_age(clocks, options.scenes, options.interval))
        print(f"| {name} |", *covered, f"{against_perfect(clocks, max(options.scenes // 20, 1)):.2f} |", flush=True)


if __name__ == "__main__":
    main()

"""Benchmark `heimdall locate` on a table of timestamps, against a loop of scipy fits."""

import time
from pathlib import Path
from typing import Final

import numpy as np

from bench.local.command import locate, positions
from bench.local.scipy_fit import Floats, fit
from bench.report import estimate, markdown
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import geodesic_distance_m

_RECEIVERS, _HEARD_BY = 30, 5
_SIGMA_NS: Final = 100.0
_HEIGHT_SIGMA_M: Final = 200.0
_TIMED, _LONG, _FITTED = 10_000, 100_000, 500
"""How many transmissions are used to time the command, to measure its memory, and to time scipy."""


def compare(folder: Path, rounds: int, scale: float = 1.0) -> str:
    """Run the benchmark on simulated aircraft over a 220 km network, and return a table. `scale` shortens the run."""
    timed, long, fitted = (max(2, round(scale * count)) for count in (_TIMED, _LONG, _FITTED))
    rng = np.random.default_rng(1)
    places = rng.uniform((46, 6.5, 200), (48, 9.5, 900), (_RECEIVERS, 3)).round(6)
    truth = rng.uniform((46.3, 7, 3000), (47.7, 9, 11_000), (long, 3))
    stated_m = (truth[:, 2] + rng.normal(0, _HEIGHT_SIGMA_M, long)).round()
    heard = rng.random((long, _RECEIVERS)).argsort(axis=1)[:, :_HEARD_BY]
    senders, sites = truth.T[:, :, np.newaxis], places[heard].transpose(2, 0, 1)
    travel_s = travel_time_s((senders[0], senders[1], senders[2]), (sites[0], sites[1], sites[2]), "line_of_sight")
    stamps_ns = (travel_s * 1e9 + rng.normal(0, _SIGMA_NS, heard.shape)).round()
    receivers, output = folder / "receivers.csv", folder / "fixes.jsonl"
    rows = (f"rx{index},{north},{east},{up}\n" for index, (north, east, up) in enumerate(places))
    receivers.write_text("name,latitude,longitude,altitude\n" + "".join(rows))
    options = ["--json", f"--receivers={receivers}", f"--time-sigma={_SIGMA_NS}ns", f"--height-sigma={_HEIGHT_SIGMA_M}"]
    tables = {
        count: _write(folder / f"{count}.csv", heard[:count], stamps_ns[:count], stated_m[:count])
        for count in (1, timed, long)
    }
    memory_mib = locate([*options, "--arrivals", tables[long]], output).memory_mib
    ours_us, scipy_us = [], []
    for _ in range(rounds):
        start, whole = (locate([*options, "--arrivals", tables[count]], output) for count in (1, timed))
        ours_us.append((whole.cpu_s - start.cpu_s) / (timed - 1) * 1e6)
        began = time.process_time()
        fits = [fit(places[heard[i]], stamps_ns[i], _SIGMA_NS, stated_m[i], _HEIGHT_SIGMA_M) for i in range(fitted)]
        scipy_us.append((time.process_time() - began) / fitted * 1e6)
    ours_m, scipy_m = (_errors_m(found[:fitted], truth[:fitted]) for found in (positions(output), fits))
    return markdown(
        [
            ["timestamps", "CPU per fix, µs", "over scipy's", "error, m", f"MiB for {long:,}"],
            ["`--json`", f"{np.median(ours_us):,.0f}", str(estimate(ours_us, scipy_us)), ours_m, f"{memory_mib:.0f}"],
            ["scipy's `least_squares`", f"{np.median(scipy_us):,.0f}", "1", scipy_m, "-"],
        ]
    )


def _write(path: Path, heard: np.typing.NDArray[np.intp], stamps_ns: Floats, heights_m: Floats) -> Path:
    with path.open("w") as table:
        table.write("transmission,receiver,arrival_ns,height_m\n")
        for index, (receivers, stamps, height_m) in enumerate(zip(heard, stamps_ns, heights_m, strict=True)):
            pairs = zip(receivers, stamps, strict=True)
            table.writelines(
                f"t{index},rx{receiver},{index * 10**9 + int(at)},{height_m:.0f}\n" for receiver, at in pairs
            )
    return path


def _errors_m(found: list[tuple[float, float]], truth: Floats) -> str:
    """Format the median and the 90th percentile of the position errors."""
    errors_m = geodesic_distance_m(*np.transpose(found), *truth.T[:2])
    return "{:.0f} / {:.0f}".format(*np.quantile(errors_m, [0.5, 0.9]))

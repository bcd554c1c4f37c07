"""Benchmark `heimdall locate --all` on a busy band, with a short recording and one ten times as long."""

from pathlib import Path
from typing import Final

import numpy as np
import orjson

from bench.accuracy.band.scenes import Setting, simulate
from bench.local.command import Cost, locate, positions
from bench.report import estimate, markdown

_SECONDS: Final = 12.0
_TIMES: Final = (1, 10)
_RTL_SDR_HZ: Final = 2.4e6
_WIDE_SHARE: Final = 1 / 6
"""The duration of the wideband recording as a fraction of the normal duration.

The recording is shortened to limit the simulation's memory use.
"""


def compare_wide(folder: Path, rounds: int, scale: float = 1.0) -> str:
    """Run the `compare` benchmark at the usual sample rate of RTL-SDRs."""
    return compare(folder, rounds, scale * _WIDE_SHARE, _RTL_SDR_HZ)


def compare(folder: Path, rounds: int, scale: float = 1.0, rate_hz: float = 240e3) -> str:
    """Benchmark `heimdall locate --all` on five simulated receivers, and return a table. Times include start-up."""
    seconds, output = max(1, round(scale * _SECONDS)), folder / "transmitters.json"
    scene = simulate(Setting(rate_hz=rate_hz, duration_s=seconds), np.random.default_rng(1))
    for times in _TIMES:
        (folder / f"{times}.sigmf-meta").write_bytes(orjson.dumps(scene.capture.metadata()))
        with (folder / f"{times}.sigmf-data").open("wb") as data:
            data.writelines([scene.capture.body()] * times)
    costs: dict[int, list[Cost]] = {times: [] for times in _TIMES}
    found = {}
    for _ in range(rounds):
        for times in _TIMES:
            costs[times].append(locate(["--all", "--json", folder / f"{times}.sigmf-meta"], output))
            found[times] = len(positions(output))
    table = [
        [
            f"--all, 5 x {rate_hz / 1e3:,.0f} kS/s",
            "CPU, s",
            "over the shortest's",
            "elapsed, s",
            "memory, MiB",
            "transmitters",
        ]
    ]
    for times, runs in costs.items():
        cpu_s, wall_s, memory_mib = np.median(runs, axis=0)
        ratio = estimate([run.cpu_s for run in runs], [run.cpu_s for run in costs[_TIMES[0]]])
        counted = f"{found[times]} of {len(scene.transmitters)}"
        table.append(
            [f"{times * seconds} s", f"{cpu_s:.1f}", str(ratio), f"{wall_s:.1f}", f"{memory_mib:.0f}", counted]
        )
    return markdown(table) + "\n"

"""`python -m bench.local`: processor time and memory of `heimdall locate --local`, as a whole process."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Final

import numpy as np

from heimdall.simulation.situations import Situation, simulate

RUNS: Final = 5
SECONDS: Final = (20, 200)
_KIWIS: Final = ("HB9ODP=46.4994,8.7988", "JO51xl=51.4660,11.9772", "pa0rdt=51.5005,3.6007")


def cost(arguments: Sequence[str]) -> tuple[float, float]:
    """Seconds of processor time, and peak memory in MiB, of one command."""
    command = [sys.executable, "-m", "heimdall.cli", "locate", "--local", *arguments]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"failed: {' '.join(command)}")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def write(folder: Path) -> None:
    """Write a recording of three receivers for each length, by repeating ten simulated seconds."""
    capture = simulate(Situation(receivers=3, duration_s=10), np.random.default_rng(1)).capture
    capture = replace(capture, samples=capture.array(), datatype="cf32_le", channels=None)
    for seconds in SECONDS:
        (folder / f"{seconds}.sigmf-meta").write_text(json.dumps(capture.metadata()))
        with (folder / f"{seconds}.sigmf-data").open("wb") as file:
            file.writelines([capture.body()] * (seconds // 10))


def main() -> None:
    """Print a table of medians; the recordings take turns."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        # In a child, because a command's peak memory starts at that of its parent.
        writing = f"import pathlib, bench.local; bench.local.write(pathlib.Path({name!r}))"
        subprocess.run([sys.executable, "-c", writing], check=True)
        inputs = {f"simulated, {seconds} s": [folder / f"{seconds}.sigmf-data"] for seconds in SECONDS}
        if kiwis := sorted(Path(os.environ.get("HEIMDALL_DATA", "")).glob("iq/kiwi-dcf77-2020-wav/*.wav")):
            inputs = {"three KiwiSDRs, 29 s": kiwis} | inputs
        options = {title: [f"--rx={one}" for one in _KIWIS if files is kiwis] for title, files in inputs.items()}
        lines = {title: [*options[title], f"--map={folder}/fix.html", *map(str, inputs[title])] for title in inputs}
        runs = [{title: cost(line) for title, line in lines.items()} for _ in range(RUNS)]
        print("| recording | its size, MiB | CPU, s | peak memory, MiB |\n|---|---|---|---|")
        for title, files in inputs.items():
            cpu_s, memory_mib = (median(run[title][index] for run in runs) for index in (0, 1))
            size_mib = sum(file.stat().st_size for file in files) / 2**20
            print(f"| {title} | {size_mib:.0f} | {cpu_s:.1f} | {memory_mib:.0f} |")


if __name__ == "__main__":
    main()

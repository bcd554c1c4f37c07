"""`make kiwi`: locate a transmitter from real recordings, and draw the fixes on a map.

The recordings are of DCF77 (77.5 kHz, Mainflingen), by three KiwiSDR receivers with GNSS time stamps: 29 s on 13 August
2020 (hcab14/TDoA). All 29 s are located by PHAT and by plain correlation; then windows of 10 s are published. The map
is written to `out/kiwi/map.png`.
"""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np
from rich.console import Console

from deploy.local.command import run_command
from examples.kiwi.commands import locate, locate_windows
from examples.kiwi.fixes import Fix, median_m, share_covered
from examples.kiwi.picture import draw
from examples.timing.anywhere import Use, export
from worker.rollout.registry.client import Registry
from worker.stack import ServiceProcess, Stack

DATA: Final = Path("../shared/iq/kiwi-dcf77-2020/dcf77.sigmf-collection")
OUT: Final = Path("out/kiwi")
# The carrier contains no timing information, and beyond 400 Hz there is only noise.
BANDS: Final = ((-400.0, -5.0), (5.0, 400.0))
MAX_LAG_S: Final = 3e-3
MODELS: Final = {"phat": Use(BANDS, MAX_LAG_S, weighting="phat"), "plain": Use(BANDS, MAX_LAG_S)}
WHOLE_S: Final = 28.9
WINDOW_S: Final = 10.0
SKY_WAVE: Final = """\
At 77.5 kHz a wave reflected by the ionosphere reaches receivers at such distances beside the ground wave, later, and
sometimes as strong. Arrivals are off by microseconds, a microsecond is 300 m, and averaging longer helps little. The
slope of the amplitude over frequency tells how far off they may be: that is what makes the ellipses so large. Three
receivers leave nothing to check a fix with; the worker says so."""


def measure(data: Path, console: Console) -> tuple[dict[str, Fix], list[Fix]]:
    """Locate all 29 s with each model, and the windows by plain correlation."""
    whole: dict[str, Fix] = {}
    with Stack.running() as stack:
        for name, use in MODELS.items():
            model = f"kiwi-{name}"
            Registry(stack.tracking_uri, model).register(export(use, stack.directory / f"{model}.onnx"))
            env = {**stack.worker_env(), "HEIMDALL_MODEL_NAME": model}
            with ServiceProcess([sys.executable, "-m", "worker"], env):
                console.print(f"locating {WHOLE_S:g} s by {name} correlation: heimdall locate …")
                whole[name] = locate(stack.broker.url, data, WHOLE_S)
                if name == "plain":
                    console.print(f"windows of {WINDOW_S:g} s, one a second: heimdall publish …")
                    windows = locate_windows(stack.broker.url, stack.store.url, data, WINDOW_S)
    return whole, windows


def run(data: Path, console: Console) -> int:
    """Run the example."""
    if not data.is_file():
        console.print(f"{data}: no such file; give the SigMF Collection with DATA=FILE")
        return 2
    whole, windows = measure(data, console)
    OUT.mkdir(parents=True, exist_ok=True)
    draw(whole, windows, OUT / "map.png")
    for name, fix in whole.items():
        console.print(f"{name}, {WHOLE_S:g} s: {fix.describe()}")
    errors = np.array([fix.error_m for fix in windows])
    console.print(f"windows: {len(windows)}, errors {errors.min():.0f} to {errors.max():.0f} m")
    console.print(SKY_WAVE)
    console.print(f"written: {OUT}/map.png")
    print(
        f"kiwi: phat_m={whole['phat'].error_m:.0f} plain_m={whole['plain'].error_m:.0f} "
        f"within90={sum(fix.covered for fix in whole.values())}/{len(whole)} windows={len(windows)} "
        f"windows_median_m={median_m(windows):.0f} windows_coverage90={share_covered(windows):.2f}"
    )
    return 0


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, default=DATA)
    arguments = parser.parse_args(argv)
    return run_command(lambda: run(arguments.data, Console(soft_wrap=True)))


if __name__ == "__main__":
    sys.exit(main())

"""`make kiwi`: locate a real transmitter with the built-in model, and draw the fixes on a map.

The recordings are 29 s of DCF77 (77.5 kHz, Mainflingen) from three KiwiSDRs with GNSS time; CONTRIBUTING.md says
where to get them. One fix is computed from the whole recording, and further fixes from 10 s windows.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import heimdall
from examples.kiwi import TRANSMITTER
from heimdall.output.page.write import write_map
from heimdall.simulation import accuracy

RECORDINGS: Final = "iq/kiwi-dcf77-2020/dcf77.sigmf-collection"
WINDOWS: Final = {
    "all 29 s": heimdall.Window(duration_s=28.9),
    **{f"10 s from {start} s": heimdall.Window(start_s=start, duration_s=10.0) for start in (0, 9, 18)},
}


def load(recordings: Path, window: heimdall.Window) -> heimdall.Capture:
    """Read a time window of the recordings. The files give no clock accuracy, so assume 100 ns, typical of GNSS."""
    return heimdall.load(recordings, heimdall.ReadOptions(window=window, time_sigma_ns=100.0)).capture


def locate(recordings: Path) -> dict[str, heimdall.LocalizationResult]:
    """Compute a fix for each time window."""
    return {name: heimdall.locate(load(recordings, window), confidence=0.95) for name, window in WINDOWS.items()}


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, help=f"the SigMF Collection (default: $HEIMDALL_DATA/{RECORDINGS})")
    parser.add_argument("--map", type=Path, default=Path("out/kiwi/map.html"), help="default: %(default)s")
    given = parser.parse_args(argv)
    recordings = given.data or Path(os.environ.get("HEIMDALL_DATA", ""), RECORDINGS)
    if not recordings.is_file():
        print(
            f"{recordings}: no such file; set HEIMDALL_DATA (see CONTRIBUTING.md), or give DATA=FILE", file=sys.stderr
        )
        return 2
    results = locate(recordings)
    for name, result in results.items():
        axes = f"{result.ellipse.semi_major_m / 1e3:.1f} x {result.ellipse.semi_minor_m / 1e3:.1f} km"
        where = "inside" if accuracy.covers(result, TRANSMITTER, 0.95) else "outside"
        print(
            f"{name}: DCF77 is {accuracy.error_m(result, TRANSMITTER):.0f} m away, {where} the 95 % ellipse of {axes}"
        )
    given.map.parent.mkdir(parents=True, exist_ok=True)
    write_map(given.map, list(results.items()), [TRANSMITTER] * len(results))
    print(f"written: {given.map}")
    return 0


if __name__ == "__main__":
    sys.exit(main())

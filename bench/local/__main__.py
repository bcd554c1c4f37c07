"""`python -m bench.local`: compare the time, memory and error of `heimdall locate --local` with simple scripts."""

import argparse
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from bench.local import band, recordings, stamps

PARTS: Final[dict[str, Callable[[Path, int, float], str]]] = {
    "stamps": stamps.compare,
    "recordings": recordings.compare,
    "band": band.compare,
    "wideband": band.compare_wide,
}


def main(argv: Sequence[str] | None = None) -> None:
    """Run the selected benchmarks, and print a table for each."""
    parser = argparse.ArgumentParser(prog="python -m bench.local", description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=["stamps", "recordings", "band"])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1.0, help="factor on the length of the inputs")
    options = parser.parse_args(argv)
    for name in options.parts:
        with tempfile.TemporaryDirectory() as folder:
            print(PARTS[name](Path(folder), options.rounds, options.scale), flush=True)


if __name__ == "__main__":
    main()

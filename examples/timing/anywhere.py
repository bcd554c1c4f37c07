"""Write an ONNX TDOA solver for a signal in known frequency bands. `heimdall model solver` has more options.

The time signal DCF77 without its carrier, with receivers up to 900 km apart:
  python -m examples.timing.anywhere --bands=-400,-5 --bands=5,400 --max-lag-ms 3 --weighting phat --out dcf77.onnx

Narrow-band FM, with receivers up to 150 km apart whose frequencies differ by up to 100 Hz:
  python -m examples.timing.anywhere --bands=-6000,6000 --max-lag-ms 0.5 --max-offset-hz 100 --out fm.onnx
"""

import argparse
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from heimdall.inference.builtin.export import write_solver
from heimdall.numerics.arrival.spec import Weighting

RECEIVERS: Final = 8


@dataclass(frozen=True, slots=True)
class Use:
    """The options for `write_solver`, which adapt the model to its use case."""

    bands: tuple[tuple[float, float], ...]
    max_lag_s: float
    max_offset_hz: float = 0.0
    weighting: Weighting = "none"
    receivers: int = RECEIVERS


def export(use: Use, path: Path) -> Path:
    """Write the solver, its contract and its golden vectors to one file."""
    return write_solver(path, **asdict(use))


def _band(text: str) -> tuple[float, float]:
    low, high = text.split(",")
    return float(low), float(high)


def main() -> None:
    """Write one model file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--bands",
        type=_band,
        action="append",
        required=True,
        metavar="LOW,HIGH",
        help="frequencies of the signal, in hertz from the centre of the recording; repeatable. Exclude carriers, "
        "which have no timing information",
    )
    parser.add_argument(
        "--max-lag-ms",
        type=float,
        required=True,
        help="largest difference between two times of arrival: 1 ms per 300 km between receivers, plus clock errors",
    )
    parser.add_argument(
        "--max-offset-hz",
        type=float,
        default=0.0,
        help="largest frequency difference between two receivers; 0 if GPS controls their frequencies (default)",
    )
    parser.add_argument(
        "--weighting",
        choices=["none", "phat"],
        default="none",
        help="phat: all frequencies count equally, however strong (default: none)",
    )
    parser.add_argument("--receivers", type=int, default=RECEIVERS, help="largest number of receivers (default: 8)")
    parser.add_argument("--out", type=Path, required=True, help="the ONNX file to write")
    given = parser.parse_args()
    use = Use(tuple(given.bands), given.max_lag_ms / 1e3, given.max_offset_hz, given.weighting, given.receivers)
    print(f"written: {export(use, given.out)}")


if __name__ == "__main__":
    main()

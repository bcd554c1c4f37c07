"""Locate simulated situations with the built-in model and no options, and write the table of its card.

    python -m examples.timing.situations

Exits with 1 if a target is missed.
"""

import argparse
import re
import sys
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import numpy as np

import heimdall
from heimdall.simulation import accuracy
from heimdall.simulation.situations import SimulatedCapture, Situation, simulate

CARD: Final = Path("docs/builtin-model.md")
SCENES: Final = 200
CONFIDENCE: Final = 0.95
MAX_MISLEADING: Final = 0.1
_TABLE: Final = re.compile(r"(?<=<!-- situations -->\n).*?(?=<!-- /situations -->)", re.DOTALL)
_NO_DOUBT: Final = frozenset({"few_receivers", "stale"})
"""Flags that do not count as a warning of a wrong fix, because they say nothing about the signal."""


@dataclass(frozen=True, slots=True)
class SituationTargets:
    """A situation and its targets. In all, at most `MAX_MISLEADING` of the fixes may be misleading."""

    name: str
    situation: Situation
    max_median_m: float = np.inf
    max_flagged: float = 1.0
    min_covered: float = 0.0
    min_refused: float = 0.0
    max_refused: float = 0.05


@dataclass(frozen=True, slots=True)
class SituationFigures:
    """Results of a row. `refused` is a share of the scenes; the other shares are of the fixes.

    Attributes:
        covered: the ellipse contains a transmitter.
        misleading: it does not, and the fix has no flag.
    """

    refused: float
    median_m: float = np.nan
    covered: float = np.nan
    flagged: float = np.nan
    misleading: float = np.nan

    def missed(self, row: SituationTargets) -> list[str]:
        """Names of the figures that miss their targets."""
        failed = {
            "median": self.median_m > row.max_median_m,
            "flagged": self.flagged > row.max_flagged,
            "covered": self.covered < row.min_covered,
            "refused": not row.min_refused <= self.refused <= row.max_refused,
            "misleading": self.misleading > MAX_MISLEADING,
        }
        return [name for name, fails in failed.items() if fails]


def _with_7_and_3(
    name: str, situation: Situation, medians_m: tuple[float, float] = (np.inf, np.inf)
) -> list[SituationTargets]:
    return [
        SituationTargets(name, replace(situation, receivers=count), limit)
        for count, limit in zip((7, 3), medians_m, strict=True)
    ]


_SKY: Final = Situation(spacing_m=(400e3, 750e3), frequency_hz=7e6, sample_rate_hz=12e3, duration_s=1, sky_wave_m=10e3)
ROWS: Final = (
    SituationTargets("clean", Situation(), max_median_m=60, max_flagged=0.05),
    *_with_7_and_3("oscillators ±150 Hz", Situation(oscillator_hz=150, frequency_hz=433.5e6), (150, 300)),
    *_with_7_and_3("anywhere in the band", Situation(off_centre=True), (150, 300)),
    *_with_7_and_3("burst of 5 %", Situation(burst=0.05), (1200, 2000)),
    SituationTargets("noise only", Situation(receivers=3, hearing=0), min_refused=0.99, max_refused=1),
    SituationTargets("only two hear", Situation(receivers=3, hearing=2), min_refused=0.99, max_refused=1),
    SituationTargets("interferer at one, +30 dB", Situation(off_centre=True, interferer_db=30), max_median_m=150),
    *(SituationTargets("sky wave", replace(_SKY, receivers=count), min_covered=0.85) for count in (4, 3)),
    *_with_7_and_3("two transmitters", Situation(second_transmitter=True)),
    *_with_7_and_3("echoes of 2 to 20 µs", Situation(echo_s=(2e-6, 20e-6))),
    *_with_7_and_3("3 to 6 radii outside", Situation(outside=(3, 6))),
)


def measure(row: SituationTargets, scenes: int, seed: int = 0) -> SituationFigures:
    """Simulate and locate a row's situation."""
    rng = np.random.default_rng([seed, zlib.crc32(row.name.encode()), row.situation.receivers])
    fixes = [fix for _ in range(scenes) if (fix := _locate(simulate(row.situation, rng)))]
    if not fixes:
        return SituationFigures(refused=1.0)
    error_m, covered, flagged = np.array(fixes).T
    misleading = np.mean((1 - covered) * (1 - flagged))
    return SituationFigures(1 - len(fixes) / scenes, np.median(error_m), covered.mean(), flagged.mean(), misleading)


def _locate(scene: SimulatedCapture) -> tuple[float, bool, bool] | None:
    """Error, and whether the fix is covered and flagged; None if no common signal is found."""
    try:
        result = heimdall.locate(scene.capture)
    except heimdall.LocalizationError as error:
        if error.reason != "no_common_signal":
            raise
        return None
    return (
        min(accuracy.error_m(result, truth) for truth in scene.transmitters),
        any(accuracy.covers(result, truth, CONFIDENCE) for truth in scene.transmitters),
        not _NO_DOUBT.issuperset(result.flags),
    )


def _line(row: SituationTargets, figures: SituationFigures) -> str:
    median = f"{figures.median_m:.0f} m" if figures.median_m < 1e3 else f"{figures.median_m / 1e3:.1f} km"
    cells = [median, *(f"{share:.1%}" for share in (figures.covered, figures.flagged, figures.misleading))]
    cells = [""] * len(cells) if figures.refused == 1 else cells
    return f"|{row.name}|{row.situation.receivers}|{figures.refused:.1%}|{'|'.join(cells)}|"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="only the situations whose names contain one of these")
    parser.add_argument("--scenes", type=int, default=SCENES, help="per row (default: %(default)s)")
    parser.add_argument("--card", type=Path, default=CARD, help="written if all rows run with the default of scenes")
    given = parser.parse_args(argv)
    lines = ["|situation|receivers|refused|median error|covered|flagged|misleading|", "|---|--:|--:|--:|--:|--:|--:|"]
    print(*lines, sep="\n")
    failed = False
    for row in ROWS:
        if not given.names or any(name in row.name for name in given.names):
            figures = measure(row, given.scenes)
            lines.append(_line(row, figures))
            print(lines[-1], *(f"MISSED: {name}" for name in figures.missed(row)), flush=True)
            failed |= bool(figures.missed(row))
    if not given.names and given.scenes == SCENES:
        given.card.write_text(_TABLE.sub("\n".join(["", *lines, "", ""]), given.card.read_text("utf-8")), "utf-8")
        print(f"written: {given.card}")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

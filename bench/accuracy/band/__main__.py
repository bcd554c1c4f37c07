"""`python -m bench.accuracy.band`: simulate busy bands, locate their transmitters, and print the accuracy."""

import argparse
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np

from bench.accuracy.band.scenes import Channel, Setting, simulate
from bench.accuracy.band.scoring import FOUND_WITHIN_M, Match, error_when_told_m, match
from heimdall.client.band.transmitters import LocatedTransmitter
from heimdall.client.local import locate_all

_RECORDINGS: Final = ((240e3, 6.0), (240e3, 6.0), (2.4e6, 2.0))
_CHANNELS: Final[tuple[Channel, ...]] = ("direct", "echoes", "direct", "fading", "direct")
_HEADER: Final = (
    "|paths|scenes|transmitters|found|in the 95 % ellipse|median error|with true bands|false, warned|false, silent|\n"
    "|---|--:|--:|--:|--:|--:|--:|--:|--:|"
)


class Trial(NamedTuple):
    """The result for one simulated scene.

    As a baseline, `told_m` holds the position errors obtained when each transmitter's true band and times are known.
    """

    setting: Setting
    matches: list[Match]
    false: list[LocatedTransmitter]
    told_m: list[float]


def trials(scenes: int, decoy_scenes: int, seed: int) -> Iterator[Trial]:
    """Simulate and score scenes. A third use the high sample rate, a fifth have multipath, and a fifth have fading."""
    for index in range(scenes + decoy_scenes):
        recording, channel = _RECORDINGS[index % len(_RECORDINGS)], _CHANNELS[index % len(_CHANNELS)]
        setting = Setting(*recording, channel, decoys_only=index >= scenes)
        scene = simulate(setting, np.random.default_rng([seed, index]))
        told_m = [error_when_told_m(scene, truth) for truth in scene.transmitters]
        yield Trial(setting, *match(scene, locate_all(scene.capture, compact=True)), told_m)


def row(name: str, chosen: Sequence[Trial]) -> str:
    """Format one table row. A missed transmitter counts as an infinite error, and is excluded from the coverage."""
    matches, false = (
        [pair for trial in chosen for pair in trial.matches],
        [transmitter for t in chosen for transmitter in t.false],
    )
    cells = [""] * 4
    if matches:
        cells = [
            f"{np.mean([pair.error_m <= FOUND_WITHIN_M for pair in matches]):.1%}",
            f"{np.mean([pair.is_covered for pair in matches if pair.found]):.1%}",
            f"{np.median([pair.error_m for pair in matches]):.0f} m",
            f"{np.median([error_m for trial in chosen for error_m in trial.told_m]):.0f} m",
        ]
    warned = sum(bool(transmitter.warnings) for transmitter in false)
    return "|".join(map(str, ["", name, len(chosen), len(matches), *cells, warned, len(false) - warned, ""]))


def main(argv: Sequence[str] | None = None) -> None:
    """Print the table of bench/accuracy/README.md."""
    parser = argparse.ArgumentParser(prog="python -m bench.accuracy.band", description=__doc__)
    parser.add_argument("--scenes", type=int, default=30, help="each takes some seconds")
    parser.add_argument("--decoy-scenes", type=int, default=5, help="further scenes in which nothing can be located")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args(argv)
    done = list(trials(options.scenes, options.decoy_scenes, options.seed))
    busy = done[: options.scenes]
    rows = {str(channel): [trial for trial in busy if trial.setting.channel == channel] for channel in _CHANNELS}
    print(_HEADER)
    for name, chosen in {**rows, "all": busy, "decoys only": done[options.scenes :]}.items():
        if chosen:
            print(row(name, chosen))


if __name__ == "__main__":
    main()

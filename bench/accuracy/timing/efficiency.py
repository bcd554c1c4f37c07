"""Draw the built-in model's measured error beside the Cramér-Rao bound, for docs/methods.md.

    python -m bench.accuracy.timing.efficiency

The scenes come from `heimdall.simulation.situations`, with four receivers and 0.25 s of narrowband FM voice at 48 kHz.
The model runs with its defaults. `bench.accuracy.timing.bound` computes the bound for the same geometry and waveforms.
"""

import argparse
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np
from matplotlib.figure import Figure
from matplotlib.ticker import ScalarFormatter
from scipy.signal import periodogram

import heimdall
from bench.accuracy.timing import bound
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.simulation import accuracy, waveforms
from heimdall.simulation.network import Array
from heimdall.simulation.situations import SimulatedCapture, Situation, simulate

PICTURE: Final = Path("docs/images/bound.png")
SCENES: Final = 200
SITUATION: Final = Situation(receivers=4, duration_s=0.25)
SNRS_DB: Final = (-10, -5, 0, 5, 10, 20, 30)
CLOCKS_NS: Final = (100, 0)
_COLOURS: Final = ("#c1442d", "#3a6ea5")


class Medians(NamedTuple):
    """Median errors at one SNR. A scene without a fix counts as an infinite error."""

    measured_m: float
    bound_m: float


def measure(situation: Situation, scenes: int) -> Medians:
    """Simulate and locate the recordings of one scenario, and return the median position errors.

    Every call uses the same random positions and waveforms.
    """
    bandwidths_hz: list[float] = []

    def noted(time_s: Array, rate_hz: float, rng: np.random.Generator) -> waveforms.Signal:
        sent = situation.waveform(time_s, rate_hz, rng)
        frequency_hz, power = periodogram(sent, rate_hz, ("tukey", 0.1), detrend=False, return_onesided=False)
        bandwidths_hz.append(float(np.sqrt(np.cov(frequency_hz, aweights=power, ddof=0))))
        return sent

    rng = np.random.default_rng(0)
    errors_m, bounds_m2 = [], []
    for _ in range(scenes):
        scene = simulate(replace(situation, waveform=noted), rng)
        errors_m.append(_error_m(scene))
        bounds_m2.append(_bound_m2(situation, scene, bandwidths_hz[-1]))
    return Medians(float(np.median(errors_m)), float(np.median(bound.errors_m(np.array(bounds_m2), rng))))


def _error_m(scene: SimulatedCapture) -> float:
    try:
        return accuracy.error_m(heimdall.locate(scene.capture), scene.transmitters[0])
    except heimdall.LocalizationError as error:
        if error.reason != "no_common_signal":
            raise
        return np.inf


def _bound_m2(situation: Situation, scene: SimulatedCapture, bandwidth_hz: float) -> Array:
    places = np.array(
        [(receiver.geolocation.latitude, receiver.geolocation.longitude) for receiver in scene.capture.receivers]
    )
    towards_m = np.column_stack(wgs84_to_enu(*scene.transmitters[0], *places.T))
    energy = np.full(len(places), scene.capture.length * 10 ** (situation.snr_db / 10))
    variance_s2 = bound.delay_bound_s2(energy, bandwidth_hz) + (1e-9 * situation.clock_sigma_ns) ** 2
    return bound.position_bound_m2(towards_m / np.linalg.norm(towards_m, axis=1, keepdims=True), variance_s2)


def draw(curves: Mapping[int, Sequence[Medians]], path: Path) -> None:
    """Plot the median errors against SNR, with one curve per clock accuracy."""
    figure = Figure(figsize=(6.4, 3.8), layout="constrained")
    axes = figure.subplots()
    for (clock_ns, medians), colour in zip(curves.items(), _COLOURS, strict=True):
        clocks = f"clocks of {clock_ns} ns" if clock_ns else "perfect clocks"
        measured_m, bound_m = np.transpose(medians)
        axes.plot(SNRS_DB, measured_m, "o", color=colour, label=f"measured, {clocks}")
        axes.plot(SNRS_DB, bound_m, color=colour, label=f"Cramér-Rao bound, {clocks}")
    axes.set(xlabel="SNR in the recorded 48 kHz, dB", ylabel="median error, m", yscale="log")
    axes.yaxis.set_major_formatter(ScalarFormatter())
    axes.grid(which="both", color="0.92")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False)
    figure.savefig(path, dpi=110)


def main(argv: Sequence[str] | None = None) -> None:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scenes", type=int, default=SCENES, help="per point (default: %(default)s)")
    parser.add_argument("--out", type=Path, default=PICTURE, help="default: %(default)s")
    given = parser.parse_args(argv)
    if given.scenes != SCENES and given.out == PICTURE:
        parser.error(f"the manual says that {PICTURE} has {SCENES} scenes per point: name another file with --out")
    curves: dict[int, list[Medians]] = {clock_ns: [] for clock_ns in CLOCKS_NS}
    for clock_ns, curve in curves.items():
        for snr_db in SNRS_DB:
            curve.append(medians := measure(replace(SITUATION, snr_db=snr_db, clock_sigma_ns=clock_ns), given.scenes))
            print(
                f"clocks {clock_ns} ns, {snr_db} dB: {medians.measured_m:.1f} m, bound {medians.bound_m:.1f} m",
                flush=True,
            )
    draw(curves, given.out)
    print(f"written: {given.out}")


if __name__ == "__main__":
    main()

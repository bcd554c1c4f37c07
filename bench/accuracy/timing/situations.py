"""Measure the built-in model's accuracy with default settings in simulated scenarios, and write the manual's table.

    python -m bench.accuracy.timing.situations
    python -m bench.accuracy.timing.situations hopping FT8 --scenes 20

Exits with 1 if an accuracy target is missed.
"""

import argparse
import re
import sys
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np
import scipy.fft

import heimdall
from heimdall.simulation import accidents, accuracy, waveforms
from heimdall.simulation.situations import SimulatedCapture, Situation, simulate
from heimdall.wire.job import Arrival
from heimdall.wire.transmitter import Transmitter

CARD: Final = Path("docs/builtin-model.md")
SCENES: Final = 200
CONFIDENCE: Final = 0.95
MAX_MISLEADING: Final = 0.1
MAX_OVER_PLAIN: Final = 2.0
"""The largest acceptable ratio between the median errors of the model and of a plain cross-correlation."""
_TABLE: Final = re.compile(r"(?<=<!-- situations -->\n).*?(?=<!-- /situations -->)", re.DOTALL)
_NO_DOUBT: Final = frozenset({"few_receivers", "stale"})
"""Flags that are ignored when deciding whether the model warned about a wrong fix.

These flags say nothing about the quality of the signal.
"""
_GEOMETRY: Final = frozenset({"poor_geometry", "second_position"})
"""Warnings that depend only on geometry. They are common with three receivers, whose hyperbolas often cross twice."""


@dataclass(frozen=True, slots=True)
class SituationTargets:
    """A simulated scenario with its accuracy targets. The limit `MAX_MISLEADING` also applies to every scenario.

    Attributes:
        plain_band_hz: the signal's true band, if the row is compared with a plain correlation in it.
    """

    name: str
    situation: Situation
    max_median_m: float = np.inf
    max_flagged: float = 1.0
    min_covered: float = 0.0
    min_refused: float = 0.0
    max_refused: float = 0.05
    max_warned: float = 1.0
    max_axis_over_error: float = np.inf
    plain_band_hz: tuple[float, float] | None = None


@dataclass(frozen=True, slots=True)
class SituationFigures:
    """The accuracy measured in one simulated scenario.

    Attributes:
        refused: fraction of the scenes that the model rejected.
        covered: fraction of fixes whose ellipse contains a transmitter.
        misleading: fraction of fixes that have no flag, although their ellipse contains no transmitter.
        warned: fraction of fixes with a flag or a warning that is not in `_GEOMETRY`.
        axis_m: the median semi-major axis.
        plain_m: the median error of a plain cross-correlation.
    """

    refused: float
    median_m: float = np.nan
    covered: float = np.nan
    flagged: float = np.nan
    misleading: float = np.nan
    warned: float = np.nan
    axis_m: float = np.nan
    plain_m: float = np.nan

    def missed(self, row: SituationTargets) -> list[str]:
        """Names of the figures that miss their targets."""
        failed = {
            "median": self.median_m > row.max_median_m,
            "flagged": self.flagged > row.max_flagged,
            "covered": self.covered < row.min_covered,
            "refused": not row.min_refused <= self.refused <= row.max_refused,
            "misleading": self.misleading > MAX_MISLEADING,
            "warned": self.warned > row.max_warned,
            "axis": self.axis_m > row.max_axis_over_error * self.median_m,
            "plain": self.median_m > MAX_OVER_PLAIN * self.plain_m,
        }
        return [name for name, fails in failed.items() if fails]


def _with_7_and_3(
    name: str, situation: Situation, medians_m: tuple[float, float] = (np.inf, np.inf)
) -> list[SituationTargets]:
    return [
        SituationTargets(name, replace(situation, receivers=count), limit)
        for count, limit in zip((7, 3), medians_m, strict=True)
    ]


def _signal(waveform: waveforms.Waveform, frequency_hz: float, rate_hz: float, duration_s: float) -> Situation:
    """Build a simulated scenario in which three receivers record the given waveform.

    The scenario specifies ground-wave propagation, so that an HF signal is not treated as a sky wave.
    """
    tuned = Situation(receivers=3, frequency_hz=frequency_hz, sample_rate_hz=rate_hz, duration_s=duration_s)
    return replace(tuned, waveform=waveform, stated=Transmitter(propagation="ground"))


def _ordinary(name: str, situation: Situation, plain_band_hz: tuple[float, float] | None = None) -> SituationTargets:
    """Build the accuracy targets for a signal that must be located without warnings or an oversized ellipse."""
    return SituationTargets(name, situation, max_warned=0.1, max_axis_over_error=6, plain_band_hz=plain_band_hz)


_THREE: Final = Situation(receivers=3)
# With clocks of 100 ns, any estimator of a signal this wide would seem as good as a plain correlation.
_HOPPING: Final = replace(_signal(waveforms.hopping, 60e6, 250e3, 0.128), clock_sigma_ns=10)
_FMCW: Final = replace(_signal(waveforms.fmcw, 4.5e6, 12e3, 2), oscillator_hz=3)
_LORA: Final = replace(_signal(waveforms.lora, 868.1e6, 250e3, 0.128), oscillator_hz=100)
_SKY: Final = Situation(spacing_m=(400e3, 750e3), frequency_hz=7e6, sample_rate_hz=12e3, duration_s=1, sky_wave_m=10e3)
_MODES: Final = replace(_SKY, receivers=5, duration_s=8, sky_wave_m=45e3, fading=(1e-3, 0.5), waveform=waveforms.ssb)
_CAR: Final = Situation(receivers=5, spacing_m=(8e3, 25e3), frequency_hz=435e6, duration_s=1, fading=(2e-6, 20))
_LONGER: Final = Situation(receivers=5, frequency_hz=435e6, duration_s=2)
_FAST: Final = replace(_LONGER, frequency_hz=1e9, duration_s=0.5, speed_m_s=250)
CONDITIONS: Final = (
    SituationTargets("clean", Situation(), max_median_m=60, max_flagged=0.05),
    *_with_7_and_3("oscillators ±150 Hz", Situation(oscillator_hz=150, frequency_hz=433.5e6), (150, 300)),
    *_with_7_and_3("anywhere in the band", Situation(off_centre=True), (150, 300)),
    *_with_7_and_3("burst of 5 %", Situation(burst=0.05), (1200, 2000)),
    SituationTargets("noise only", Situation(receivers=3, hearing=0), min_refused=0.99, max_refused=1),
    SituationTargets("only two hear", Situation(receivers=3, hearing=2), min_refused=0.99, max_refused=1),
    SituationTargets("interferer at one, +30 dB", Situation(off_centre=True, interferer_db=30), max_median_m=150),
    *(SituationTargets("sky wave", replace(_SKY, receivers=count), min_covered=0.85) for count in (4, 3)),
    SituationTargets("sky wave, three modes that fade", _MODES, min_covered=0.85),
    SituationTargets("car in a city", _CAR, min_covered=0.88, max_warned=0.15),
    *(
        SituationTargets(f"one crystal, ±{ppm} ppm", replace(_LONGER, crystal_ppm=ppm), 60, min_covered=0.88)
        for ppm in (1, 30)
    ),
    SituationTargets("250 m/s at 1 GHz", _FAST, max_median_m=60, min_covered=0.88, max_warned=0.1),
    *_with_7_and_3("two transmitters", Situation(second_transmitter=True)),
    *_with_7_and_3("echoes of 2 to 20 µs", Situation(echo_s=(2e-6, 20e-6))),
    *_with_7_and_3("3 to 6 radii outside", Situation(outside=(3, 6))),
)
SIGNALS: Final = (
    _ordinary("FM", _THREE),
    _ordinary("AM", _signal(waveforms.am, 125e6, 48e3, 0.5)),
    _ordinary("SSB", _signal(waveforms.ssb, 3.7e6, 12e3, 2)),
    _ordinary("OFDM", _signal(waveforms.ofdm, 800e6, 1.92e6, 0.016)),
    _ordinary("FSK, 850 Hz shift", _signal(waveforms.fsk, 4.6e6, 6e3, 5)),
    _ordinary("hopping, clocks of 10 ns", _HOPPING, plain_band_hz=(-94e3, 94e3)),
    SituationTargets("RTTY", _signal(waveforms.rtty, 3.58e6, 6e3, 5)),
    SituationTargets("CW", _signal(waveforms.cw, 3.55e6, 6e3, 5)),
    SituationTargets("FT8", _signal(waveforms.ft8, 3.573e6, 2400, 13.5)),
    SituationTargets("FMCW, oscillators ±3 Hz", _FMCW, max_refused=1),
    SituationTargets("LoRa preamble, oscillators ±100 Hz", _LORA, max_refused=1),
    SituationTargets("radar pulses at 10 kHz", _signal(waveforms.radar, 9.4e9, 1e6, 0.032), max_refused=1),
    SituationTargets("0.1 s at the end of 2 s", Situation(duration_s=2, snr_db=22, burst=0.05, at_end=True)),
    SituationTargets("four bursts of 5 %", replace(_THREE, duration_s=1, burst=0.05, bursts=4)),
    SituationTargets("three samples lost", replace(_THREE, accident=accidents.lose_samples)),
    SituationTargets("one clips", replace(_THREE, accident=accidents.clip)),
    # These two leave only two usable recordings, so a refusal is right.
    SituationTargets("one recording twice", replace(_THREE, accident=accidents.copy_recording), max_refused=1),
    SituationTargets("I and Q swapped at one", replace(_THREE, accident=accidents.swap_iq), max_refused=1),
)
ROWS: Final = (*CONDITIONS, *SIGNALS)


class _Fix(NamedTuple):
    error_m: float
    axis_m: float
    covered: bool
    flagged: bool
    warned: bool
    plain_m: float


def measure(row: SituationTargets, scenes: int, seed: int = 0) -> SituationFigures:
    """Simulate and locate the recordings of one scenario, and return the accuracy of the fixes."""
    rng = np.random.default_rng([seed, zlib.crc32(row.name.encode()), row.situation.receivers])
    fixes = [fix for _ in range(scenes) if (fix := _locate(simulate(row.situation, rng), row.plain_band_hz))]
    if not fixes:
        return SituationFigures(refused=1.0)
    error_m, axis_m, covered, flagged, warned, plain_m = np.array(fixes).T
    return SituationFigures(
        refused=(scenes - len(fixes)) / scenes,
        median_m=np.median(error_m),
        covered=covered.mean(),
        flagged=flagged.mean(),
        misleading=np.mean((1 - covered) * (1 - flagged)),
        warned=warned.mean(),
        axis_m=np.median(axis_m),
        plain_m=np.median(plain_m),
    )


def _locate(scene: SimulatedCapture, plain_band_hz: tuple[float, float] | None) -> _Fix | None:
    """Locate and score a scene. Returns None if the model rejects it."""
    try:
        result = heimdall.locate(scene.capture, confidence=CONFIDENCE)
    except heimdall.LocalizationError as error:
        if error.reason is None:
            raise
        return None
    return _Fix(
        error_m=min(accuracy.error_m(result, truth) for truth in scene.transmitters),
        axis_m=result.ellipse.semi_major_m,
        covered=any(accuracy.covers(result, truth, CONFIDENCE) for truth in scene.transmitters),
        flagged=not _NO_DOUBT.issuperset(result.flags),
        warned=bool({*result.flags, *(warning.code for warning in result.warnings)} - _NO_DOUBT - _GEOMETRY),
        plain_m=_plain_error_m(scene, plain_band_hz) if plain_band_hz else np.nan,
    )


def _plain_error_m(scene: SimulatedCapture, band_hz: tuple[float, float]) -> float:
    """Compute the position error of a baseline: band-limited cross-correlation of each receiver with the first."""
    capture = scene.capture
    size = scipy.fft.next_fast_len(capture.length * 5 // 4)
    frequency_hz = scipy.fft.fftfreq(size, 1 / capture.sample_rate)
    spectra = scipy.fft.fft(capture.array(), size) * ((frequency_hz >= band_hz[0]) & (frequency_hz <= band_hz[1]))
    cross, slope = spectra * spectra[0].conj(), 2j * np.pi * frequency_hz
    lag_s = scipy.fft.fftfreq(size, capture.sample_rate / size)[np.abs(scipy.fft.ifft(cross)).argmax(axis=-1)]
    for _ in range(4):  # Newton's method on the logarithm of the magnitude finds the peak between samples.
        turned = cross * waveforms.phasor(frequency_hz * lag_s[:, np.newaxis])
        first, second = ((turned * slope**order).sum(axis=-1) / turned.sum(axis=-1) for order in (1, 2))
        lag_s -= first.real / (second - first**2).real
    stamps = [
        Arrival(**receiver.model_dump(), arrival_ns=1e9 * lag)
        for receiver, lag in zip(capture.receivers, lag_s, strict=True)
    ]
    result = heimdall.locate(heimdall.Arrivals(receivers=stamps, transmitter=capture.transmitter))
    return accuracy.error_m(result, scene.transmitters[0])


def _length(metres: float) -> str:
    return f"{metres:.0f} m" if metres < 1e3 else f"{metres / 1e3:.1f} km"


def _line(row: SituationTargets, figures: SituationFigures) -> str:
    median = _length(figures.median_m) + (f" (plain: {_length(figures.plain_m)})" if row.plain_band_hz else "")
    shares = (figures.covered, figures.flagged, figures.warned, figures.misleading)
    cells = [median, _length(figures.axis_m), *(f"{share:.1%}" for share in shares)]
    cells = [""] * len(cells) if figures.refused == 1 else cells
    return f"|{row.name}|{row.situation.receivers}|{figures.refused:.1%}|{'|'.join(cells)}|"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="only the situations whose names contain one of these")
    parser.add_argument("--scenes", type=int, default=SCENES, help="per row (default: %(default)s)")
    parser.add_argument("--card", type=Path, default=CARD, help="written if all rows run with the default of scenes")
    given = parser.parse_args(argv)
    heads = ("receivers", "refused", "median error", "median semi-axis", "covered", "flagged", "warned", "misleading")
    lines = [f"|situation|{'|'.join(heads)}|", "|---|" + "--:|" * len(heads)]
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

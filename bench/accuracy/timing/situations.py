"""Measure the built-in model's accuracy with default settings in simulated scenarios, and write their tables.

    python -m bench.accuracy.timing.situations
    python -m bench.accuracy.timing.situations hopping FT8 --scenes 20

The whole table goes to bench/accuracy/README.md, and an excerpt to docs/builtin-model.md.
Exits with 1 if an accuracy target is missed.
"""

import argparse
import re
import sys
import zlib
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np
import scipy.fft

import heimdall
from bench.accuracy.timing import mistakes
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.simulation import accidents, accuracy, waveforms
from heimdall.simulation.situations import SimulatedCapture, Situation, simulate
from heimdall.wire.job import Arrival
from heimdall.wire.transmitter import Transmitter

CARD: Final = Path("docs/builtin-model.md")
WHOLE_TABLE: Final = Path("bench/accuracy/README.md")
SCENES: Final = 50
CONFIDENCE: Final = 0.95
MAX_MISLEADING: Final = 0.1
WRONG_BEYOND: Final = 3.0
"""A fix is wrong if the transmitter lies beyond this many times its ellipse."""
_CORRECT, _FAULTY = "correct jobs", "faulty jobs with four or more receivers"
MAX_WRONG: Final = {_CORRECT: 0.01, _FAULTY: 0.05}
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
    """A simulated scenario with its accuracy targets. The limit `MAX_MISLEADING` also applies to every correct one.

    Attributes:
        plain_band_hz: the signal's true band, if the row is compared with a plain correlation in it.
        mistake: what is done to the scene before it is located.
        is_faulty: whether the job states something wrong, or leaves out something that matters.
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
    mistake: mistakes.Mistake | None = None
    is_faulty: bool = False

    @property
    def group(self) -> str | None:
        """The key of `MAX_WRONG` that applies. Three receivers have no redundancy that would reveal a fault."""
        if self.is_faulty or self.situation.accident or self.situation.second_transmitter:
            return _FAULTY if self.situation.receivers > FEWEST_RECEIVERS else None
        return _CORRECT


@dataclass(frozen=True, slots=True)
class SituationFigures:
    """The accuracy measured in one simulated scenario.

    Attributes:
        refused: fraction of the scenes that the model rejected.
        wrong: fraction of the scenes whose fix is wrong, as `WRONG_BEYOND` defines it.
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
    wrong: float = 0.0

    def missed(self, row: SituationTargets) -> list[str]:
        """Names of the figures that miss their targets."""
        failed = {
            "median": self.median_m > row.max_median_m,
            "flagged": self.flagged > row.max_flagged,
            "covered": self.covered < row.min_covered,
            "refused": not row.min_refused <= self.refused <= row.max_refused,
            "misleading": self.misleading > MAX_MISLEADING and not row.is_faulty,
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


def _faulty(
    name: str, situation: Situation, mistake: mistakes.Mistake | None, counts: Sequence[int] = (7, 4)
) -> list[SituationTargets]:
    """Build the rows of a faulty job, which may be refused. They count towards `MAX_WRONG`."""
    return [
        SituationTargets(name, replace(situation, receivers=count), max_refused=1, mistake=mistake, is_faulty=True)
        for count in counts
    ]


_THREE: Final = Situation(receivers=3)
# With clocks of 100 ns, any estimator of a signal this wide would seem as good as a plain correlation.
_HOPPING: Final = replace(_signal(waveforms.hopping, 60e6, 250e3, 0.128), clock_sigma_ns=10)
_FMCW: Final = replace(_signal(waveforms.fmcw, 4.5e6, 12e3, 2), oscillator_hz=3)
_LORA: Final = replace(_signal(waveforms.lora, 868.1e6, 250e3, 0.128), oscillator_hz=100)
_SKY: Final = Situation(spacing_m=(400e3, 750e3), frequency_hz=7e6, sample_rate_hz=12e3, duration_s=1, sky_wave_m=10e3)
_MODES: Final = replace(_SKY, receivers=5, duration_s=8, sky_wave_m=45e3, fading=(1e-3, 0.5), waveform=waveforms.ssb)
_CAR: Final = Situation(receivers=5, spacing_m=(8e3, 25e3), frequency_hz=435e6, duration_s=1, fading=(2e-6, 20))
_LONGER: Final = Situation(receivers=5, frequency_hz=435e6, duration_s=2)
# 1 GHz is aeronautical, so without a stated path the height would be unknown.
_FAST: Final = replace(
    _LONGER, frequency_hz=1e9, duration_s=0.5, speed_m_s=250, stated=Transmitter(propagation="ground")
)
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
_CITY: Final = Situation(spacing_m=(8e3, 25e3), duration_s=0.1)
_ROOM: Final = replace(_CITY, spacing_m=(4, 8), clock_sigma_ns=0.3)
_QUIET: Final = replace(_CITY, hearing=0, duration_s=0.5)
_LOCAL_SKY: Final = replace(_SKY, spacing_m=(20e3, 50e3), outside=(5, 20), duration_s=0.5)
DOUBTS: Final = (
    *(SituationTargets("1 to 3 radii outside", replace(_CITY, receivers=count, outside=(1, 3))) for count in (4, 3)),
    *(SituationTargets("10 to 40 radii outside", replace(_CITY, receivers=n, outside=(10, 40))) for n in (7, 4, 3)),
    *_faulty("one wrong clock", _CITY, mistakes.one_wrong_clock, (7, 5, 4, 3)),
    *_faulty("two wrong clocks", _CITY, mistakes.two_wrong_clocks, (7, 5)),
    *_faulty("one receiver misplaced", _CITY, mistakes.misplaced_receiver, (5, 4)),
    *_faulty("latitude and longitude swapped", replace(_CITY, longitudes=(65, 85)), mistakes.swapped_coordinates),
    *_faulty("coordinates with two decimals", _CITY, mistakes.rounded_coordinates),
    *_faulty("anchors on a ceiling, no heights", _ROOM, mistakes.under_a_ceiling),
    *_faulty("aircraft without a height", _CITY, mistakes.in_flight, (7, 5, 4)),
    *_faulty("receivers without altitudes", _CITY, mistakes.without_altitudes),
    *_faulty("sky wave at a small network", _LOCAL_SKY, None),
    *_faulty("timestamps in a wrong unit", _CITY, mistakes.stamps_in_a_wrong_unit, (4,)),
    *_faulty("samples back to back", _CITY, mistakes.back_to_back, (4,)),
    *_faulty("floats declared as integers", _CITY, mistakes.floats_as_integers, (4,)),
    *_faulty("wrong byte order", _CITY, mistakes.wrong_byte_order, (4,)),
    *_faulty("all samples zero", _CITY, mistakes.all_zero, (4,)),
    *_faulty("periodic interference alone", _QUIET, mistakes.own_pattern, (4, 3)),
)
ROWS: Final = (*CONDITIONS, *SIGNALS, *DOUBTS)
EXCERPT: Final = frozenset(
    {
        ("clean", 7),
        ("sky wave, three modes that fade", 5),
        ("car in a city", 5),
        ("echoes of 2 to 20 µs", 7),
        ("3 to 6 radii outside", 7),
        ("FM", 3),
        ("one wrong clock", 5),
        ("one wrong clock", 4),
        ("one wrong clock", 3),
        ("aircraft without a height", 4),
    }
)
"""The manual's rows, by name and number of receivers: common conditions, and the faults that most often mislead."""
_EXCERPT_COLUMNS: Final = ("situation", "receivers", "median error", "median semi-axis", "covered", "flagged", "wrong")


class _Fix(NamedTuple):
    error_m: float
    axis_m: float
    covered: bool
    flagged: bool
    warned: bool
    plain_m: float
    wrong: bool


def measure(row: SituationTargets, scenes: int, seed: int = 0) -> SituationFigures:
    """Simulate and locate the recordings of one scenario, and return the accuracy of the fixes."""
    rng = np.random.default_rng([seed, zlib.crc32(row.name.encode()), row.situation.receivers])
    fixes = [fix for _ in range(scenes) if (fix := _locate(simulate(row.situation, rng), row, rng))]
    if not fixes:
        return SituationFigures(refused=1.0)
    error_m, axis_m, covered, flagged, warned, plain_m, wrong = np.array(fixes).T
    return SituationFigures(
        refused=(scenes - len(fixes)) / scenes,
        median_m=np.median(error_m),
        covered=covered.mean(),
        flagged=flagged.mean(),
        misleading=np.mean((1 - covered) * (1 - flagged)),
        warned=warned.mean(),
        axis_m=np.median(axis_m),
        plain_m=np.median(plain_m),
        wrong=wrong.sum() / scenes,
    )


def _locate(scene: SimulatedCapture, row: SituationTargets, rng: np.random.Generator) -> _Fix | None:
    """Locate and score a scene. Returns None if the model rejects it."""
    try:
        result = heimdall.locate(row.mistake(scene, rng) if row.mistake else scene.capture, confidence=CONFIDENCE)
    except heimdall.LocalizationError as error:
        if error.reason is None and row.group == _CORRECT:
            raise
        return None
    return _Fix(
        error_m=min(accuracy.error_m(result, truth) for truth in scene.transmitters),
        axis_m=result.ellipse.semi_major_m,
        covered=any(accuracy.covers(result, truth, CONFIDENCE) for truth in scene.transmitters),
        flagged=not _NO_DOUBT.issuperset(result.flags),
        warned=bool({*result.flags, *(warning.code for warning in result.warnings)} - _NO_DOUBT - _GEOMETRY),
        plain_m=_plain_error_m(scene, row.plain_band_hz) if row.plain_band_hz else np.nan,
        wrong=not any(accuracy.covers(result, truth, CONFIDENCE, WRONG_BEYOND) for truth in scene.transmitters),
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
    shares = (figures.covered, figures.flagged, figures.warned, figures.misleading, figures.wrong)
    cells = [median, _length(figures.axis_m), *(f"{share:.1%}" for share in shares)]
    cells = [""] * len(cells) if figures.refused == 1 else cells
    return f"|{row.name}|{row.situation.receivers}|{figures.refused:.1%}|{'|'.join(cells)}|"


def excerpt(lines: Sequence[str]) -> list[str]:
    """Reduce the whole table to the manual's rows and columns. The totals below the table are kept."""
    head, rule, *rows = (line.split("|")[1:-1] for line in lines if line.startswith("|"))
    columns = [head.index(name) for name in _EXCERPT_COLUMNS]
    shown = [head, rule, *(row for row in rows if (row[0], int(row[1])) in EXCERPT)]
    table = [f"|{'|'.join(row[column] for column in columns)}|" for row in shown]
    return table + [line for line in lines if not line.startswith("|")]


def _write(page: Path, lines: Sequence[str]) -> None:
    page.write_text(_TABLE.sub("\n".join(["", *lines, "", ""]), page.read_text("utf-8")), "utf-8")
    print(f"written: {page}")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="only the situations whose names contain one of these")
    parser.add_argument("--scenes", type=int, default=SCENES, help="per row (default: %(default)s)")
    parser.add_argument("--card", type=Path, default=CARD, help="gets the excerpt, after a run with the defaults")
    parser.add_argument("--table", type=Path, default=WHOLE_TABLE, help="gets the whole table, after such a run")
    given = parser.parse_args(argv)
    shares = ("covered", "flagged", "warned", "misleading", "wrong")
    heads = ("receivers", "refused", "median error", "median semi-axis", *shares)
    lines = [f"|situation|{'|'.join(heads)}|", "|---|" + "--:|" * len(heads)]
    print(*lines, sep="\n")
    failed = False
    wrong: dict[str | None, list[float]] = defaultdict(list)
    for row in ROWS:
        if not given.names or any(name in row.name for name in given.names):
            figures = measure(row, given.scenes)
            lines.append(_line(row, figures))
            print(lines[-1], *(f"MISSED: {name}" for name in figures.missed(row)), flush=True)
            failed |= bool(figures.missed(row))
            wrong[row.group].append(figures.wrong)
    for group in filter(None, wrong):
        limit = MAX_WRONG[group]
        count, jobs = round(sum(wrong[group]) * given.scenes), len(wrong[group]) * given.scenes
        lines += ["", f"Of {jobs:,} {group}, {count} got a wrong fix ({count / jobs:.1%})."]
        print(lines[-1], *["MISSED: wrong"] * (count > limit * jobs))
        failed |= count > limit * jobs
    if not given.names and given.scenes == SCENES:
        _write(given.table, lines)
        _write(given.card, excerpt(lines))
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

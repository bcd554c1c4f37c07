"""Compare fixes from receivers calibrated on a reference transmitter with fixes from GNSS-timed receivers.

    python -m bench.accuracy.clocks                  # the figures
    python -m bench.accuracy.clocks --write stream   # one recording, stream.sigmf-meta, to try the commands

Six receivers record the reference, the target and the reference again in one stream. Their clocks are up to 2 ms off.
Each has a single crystal for tuning and sampling, with an error of 1 ppm. Both signals are noise-like, with an SNR of
20 dB and one reflection.
"""

import argparse
import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy import fft

from heimdall import Calibration, Capture, LocalizationResult, Point, locate, receiver
from heimdall.inputs.calibration.fit import fit_clocks
from heimdall.inputs.calibration.references import from_capture
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.numerics.signal.resampling import resample
from heimdall.wire.time import NANOSECONDS, format_datetime_ns

RATE: Final = 200_000.0
CENTRE_HZ: Final = 145e6
BANDWIDTH_HZ: Final = 150_000.0
START_NS: Final = 1_772_625_600 * NANOSECONDS
PART_S: Final = 0.1
STARTS_S: Final = (0.0, 0.5, 1.0)
"""Start times of the recording's three parts: the reference transmitter, the target, and the reference again."""
REFERENCE: Final = (45.04, 7.74)
PLACES: Final = ((45.21, 7.52), (45.18, 7.80), (45.05, 7.90), (44.93, 7.77), (44.95, 7.52), (45.08, 7.45))
GNSS_SIGMA_NS: Final = 100.0
_MARGIN_S: Final = 0.01


class Clocks(NamedTuple):
    """The receivers' clock errors: the initial offset (timestamp minus true time), and the drift."""

    offset_s: NDArray[np.float64]
    drift: NDArray[np.float64]


def free_clocks(random: np.random.Generator, ppm: float = 1.0) -> Clocks:
    """Draw errors for free-running clocks that were set to within 2 ms, as by NTP."""
    return Clocks(random.uniform(-2e-3, 2e-3, len(PLACES)), random.normal(0, ppm * 1e-6, len(PLACES)))


def record(source: Sequence[float], start_s: float, clocks: Clocks, seed: int, *, fm: bool = False) -> Capture:
    """Simulate a recording that starts at `start_s` on each receiver's clock.

    The seed determines the signal and the multipath.
    """
    random = np.random.default_rng(seed)
    count, length = round(PART_S * RATE), round((PART_S + 2 * _MARGIN_S) * RATE)
    frequency_hz = fft.fftfreq(length, 1 / RATE)
    noise = random.normal(size=length) + 1j * random.normal(size=length)
    if fm:
        audio = fft.ifft(noise * (np.abs(frequency_hz) < 15e3)).real
        spectrum = fft.fft(np.exp(2j * np.pi * np.cumsum(audio / audio.std()) * 20e3 / RATE))
    else:
        spectrum = noise * (np.abs(frequency_hz) < BANDWIDTH_HZ / 2)
    rows = []
    for place, offset_s, drift in zip(PLACES, *clocks, strict=True):
        echo = 0.3 * np.exp(2j * np.pi * (random.random() - frequency_hz * random.exponential(0.3e-6)))
        heard = fft.ifft(spectrum * (1 + echo)).astype(np.complex64)
        early_s = offset_s + drift * start_s + distance_m(source[0], source[1], *place) / SPEED_IN_AIR_M_S
        row = resample(heard[None], RATE, RATE * (1 + drift), first=(_MARGIN_S - early_s) * RATE, count=count)[0]
        tuned = row / row.std() * np.exp(-2j * np.pi * drift * CENTRE_HZ / RATE * np.arange(count))
        rows.append(0.1 * (tuned + (random.normal(size=count) + 1j * random.normal(size=count)) * 0.1 / np.sqrt(2)))
    return Capture(
        samples=np.array(rows, np.complex64),
        sample_rate=RATE,
        center_frequency=CENTRE_HZ,
        capture_time=format_datetime_ns(START_NS + round(start_s * NANOSECONDS)),
        receivers=[
            receiver(f"rx{index}", latitude=place[0], longitude=place[1], time_sigma_ns=GNSS_SIGMA_NS)
            for index, place in enumerate(PLACES, 1)
        ],
    )


def three_parts(target: Sequence[float], clocks: Clocks, seed: int, *, fm: bool = False) -> list[Capture]:
    """Simulate three recordings: the reference transmitter, the target, and the reference again.

    Both recordings of the reference have the same multipath.
    """
    before, during, after = STARTS_S
    return [
        record(REFERENCE, before, clocks, 2 * seed, fm=fm),
        record(target, during, clocks, 2 * seed + 1),
        record(REFERENCE, after, clocks, 2 * seed, fm=fm),
    ]


def calibrated(parts: Sequence[Capture]) -> Capture:
    """Calibrate the clocks on the two reference recordings, and return the corrected target recording."""
    place = Point(coordinates=(REFERENCE[1], REFERENCE[0]))
    fitted = fit_clocks([reference for part in parts[::2] for reference in from_capture(part, place)])
    return Calibration({name: fit.clock for name, fit in fitted.items() if fit.clock}).correct(parts[1])


def error_m(result: LocalizationResult, truth: Sequence[float]) -> float:
    """Return the distance in metres from a fix to the true position."""
    return distance_m(result.position.latitude, result.position.longitude, *truth)


def compare(seed: int) -> tuple[float, float]:
    """Return one scene's position error with calibrated clocks, and its error with GNSS clocks."""
    random = np.random.default_rng([seed, 1])
    target = (random.uniform(44.97, 45.17), random.uniform(7.52, 7.83))
    gnss = Clocks(random.normal(0, GNSS_SIGMA_NS / NANOSECONDS, len(PLACES)), np.zeros(len(PLACES)))
    captures = calibrated(three_parts(target, free_clocks(random), seed)), record(target, 0, gnss, 2 * seed + 1)
    return error_m(locate(captures[0]), target), error_m(locate(captures[1]), target)


def write_stream(stem: Path, parts: Sequence[Capture]) -> None:
    """Join the reference and target recordings, separated by silence, and write them as one SigMF recording."""
    samples = np.zeros((len(PLACES), round((STARTS_S[-1] + PART_S) * RATE)), np.complex64)
    for start_s, part in zip(STARTS_S, parts, strict=True):
        samples[:, round(start_s * RATE) :][:, : part.length] = part.array()
    stream = replace(parts[0], samples=samples, datatype="ci16_le")
    stem.with_suffix(".sigmf-data").write_bytes(stream.body())
    stem.with_suffix(".sigmf-meta").write_text(json.dumps(stream.metadata(), indent=2), encoding="utf-8")


def main() -> None:
    """Print median and 90th percentile of the error, or write a recording."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scenes", type=int, default=100)
    parser.add_argument("--write", type=Path, metavar="STEM")
    options = parser.parse_args()
    if options.write:
        write_stream(options.write, three_parts((45.1, 7.6), free_clocks(np.random.default_rng(0)), 0))
        print(f"written: {options.write}.sigmf-meta; the target is at 45.1, 7.6")
        return
    errors_m = np.array([compare(seed) for seed in range(options.scenes)])
    for name, errors in zip(("calibrated", "GNSS"), errors_m.T, strict=True):
        print("{}: {:.0f} / {:.0f} m".format(name, *np.quantile(errors, [0.5, 0.9])))


if __name__ == "__main__":
    main()

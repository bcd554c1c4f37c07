"""Benchmark `heimdall locate` on four RTL-SDR recordings, against one FFT pass and a plain correlation script."""

import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from bench.local.command import locate, positions
from bench.local.scipy_fit import fit
from bench.processes import confined
from bench.report import estimate, markdown
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import distance_m

_RATE_HZ: Final = 2_400_000
_BAND_HZ: Final = (200e3, 400e3)
_SNR_DB: Final = 10.0
"""The signal-to-noise ratio within the signal's band."""
_PLACES: Final = np.array([(45.0, 7.6, 250), (45.2, 7.65, 250), (45.12, 7.9, 250), (44.95, 7.85, 250)])
_TRUTH: Final = (45.09, 7.73, 250.0)
_SECONDS: Final = 10.0
_START_S: Final = 0.02
"""Duration of a tiny recording that is used to measure the command's start-up cost."""
_FFT_POINTS: Final = 2048
_BLOCK: Final = 1 << 15
"""Block size of the baseline scripts, in samples. It is small enough for the CPU cache."""
_UPSAMPLING: Final = 8


def compare(folder: Path, rounds: int, scale: float = 1.0) -> str:
    """Run the benchmark on a simulated noise-like signal with perfect clocks and oscillators, and return a table."""
    seconds, output = scale * _SECONDS, folder / "fix.json"
    files = write(folder / "timed", seconds)
    options = ["--json", "--time-sigma=1ns", *described()]
    short, long = write(folder / "start", _START_S), _repeated(files, folder / "long", 10)
    long_mib = locate([*options, *long], output).memory_mib
    costs, ours_s, alone_s, alone_wall_s, ffts_s, plain_s = [], [], [], [], [], []
    for _ in range(rounds):
        with confined([os.getpid()], [min(os.sched_getaffinity(0))]):
            start, whole = (locate([*options, *chosen], output) for chosen in (short, files))
        alone_s.append(whole.cpu_s - start.cpu_s)
        alone_wall_s.append(whole.wall_s)
        start, whole = (locate([*options, *chosen], output) for chosen in (short, files))
        costs.append(whole)
        ours_s.append(whole.cpu_s - start.cpu_s)
        ffts_s.append(_bare_ffts_s(files))
        began = time.process_time()
        plain = _correlated(files)
        plain_s.append(time.process_time() - began)
    ours_m, plain_m = (f"{distance_m(*found, *_TRUTH[:2]):.2f}" for found in (positions(output)[0], plain))
    _, wall_s, memory_mib = np.median(costs, axis=0)
    table = [
        [f"4 x 2.4 MS/s x {seconds:g} s", "CPU, s", "over the FFTs'", "error, m"],
        ["the command", f"{np.median(ours_s):.2f}", str(estimate(ours_s, ffts_s)), ours_m],
        ["the command, on one core", f"{np.median(alone_s):.2f}", str(estimate(alone_s, ffts_s)), "-"],
        ["a plain correlation, given the band", f"{np.median(plain_s):.2f}", str(estimate(plain_s, ffts_s)), plain_m],
        [f"one pass of {_FFT_POINTS:,}-point FFTs", f"{np.median(ffts_s):.2f}", "1", "-"],
    ]
    return (
        f"{markdown(table)}\nWith its start, the command ends after {wall_s:.1f} s. It needs {memory_mib:.0f} MiB, and "
        f"{long_mib:.0f} MiB for {10 * seconds:g} s. On all cores, it takes {estimate(ours_s, alone_s)} times the CPU "
        f"time of one, and ends after {estimate([cost.wall_s for cost in costs], alone_wall_s)} times as long.\n"
    )


def described(rate_hz: int = _RATE_HZ) -> list[str]:
    """Return the options that describe the files of `write`."""
    receivers = [f"--rx=rx{index}={north},{east},{up}" for index, (north, east, up) in enumerate(_PLACES)]
    return [f"--rate={rate_hz}", "--freq=433.92M", "--time=2026-01-01T00:00:00Z", *receivers]


def write(folder: Path, seconds: float, rate_hz: int = _RATE_HZ, band_hz: tuple[float, float] = _BAND_HZ) -> list[Path]:
    """Write a simulated `cu8` file for each receiver, one second at a time."""
    folder.mkdir()
    files, rng = [folder / f"rx{index}.cu8" for index in range(len(_PLACES))], np.random.default_rng(1)
    delays_s, length = travel_time_s(_TRUTH, tuple(_PLACES.T)), round(min(seconds, 1.0) * rate_hz)
    frequency_hz = scipy.fft.fftfreq(length, 1 / rate_hz)
    inside = (frequency_hz >= band_hz[0]) & (frequency_hz < band_hz[1])
    for _ in range(max(1, round(seconds))):
        sent = rng.standard_normal(2 * length).view(np.complex128) * inside * 10 ** (_SNR_DB / 20)
        for file, delay_s in zip(files, delays_s, strict=True):
            heard = scipy.fft.ifft(sent * np.exp(-2j * np.pi * frequency_hz * delay_s), norm="ortho")
            levels = 127.5 + 12 * (heard.view(np.float64) + rng.standard_normal(2 * length))
            with file.open("ab") as stream:
                levels.round().clip(0, 255).astype(np.uint8).tofile(stream)
    return files


def _repeated(files: Sequence[Path], folder: Path, times: int) -> list[Path]:
    folder.mkdir()
    for file in files:
        with (folder / file.name).open("wb") as stream:
            stream.writelines([file.read_bytes()] * times)
    return [folder / file.name for file in files]


def _blocks(files: Sequence[Path]) -> Iterator[NDArray[np.complex64]]:
    """Yield the recordings' samples in blocks of shape (receivers, `_BLOCK`)."""
    mapped = [np.memmap(file, np.uint8, "r") for file in files]
    for first in range(0, len(mapped[0]) - 2 * _BLOCK + 1, 2 * _BLOCK):
        block = np.array([samples[first : first + 2 * _BLOCK] for samples in mapped], np.float32)
        block -= np.float32(127.5)
        yield block.view(np.complex64)


def _bare_ffts_s(files: Sequence[Path]) -> float:
    """Measure the CPU time of the FFTs alone, excluding reading and decoding."""
    took_s = 0.0
    for block in _blocks(files):
        began = time.process_time()
        scipy.fft.fft(block.reshape(-1, _FFT_POINTS), overwrite_x=True)
        took_s += time.process_time() - began
    return took_s


def _correlated(files: Sequence[Path]) -> tuple[float, float]:
    """Estimate the position from the cross-correlation peaks between the first receiver and each other receiver."""
    frequency_hz = scipy.fft.fftfreq(_BLOCK, 1 / _RATE_HZ)
    inside = np.flatnonzero((frequency_hz >= _BAND_HZ[0]) & (frequency_hz < _BAND_HZ[1]))
    cross = np.zeros((len(files), len(inside)), np.complex128)
    for block in _blocks(files):
        spectra = scipy.fft.fft(block, overwrite_x=True)[:, inside]
        cross += spectra * spectra[0].conj()
    points = _UPSAMPLING * _BLOCK
    correlation = np.abs(scipy.fft.fftshift(scipy.fft.ifft(cross, points), axes=-1))
    peaks = correlation.argmax(axis=-1)
    before, at, after = (correlation[np.arange(len(files)), peaks + step] for step in (-1, 0, 1))
    lags = peaks - points // 2 + (after - before) / (2 * (2 * at - before - after))
    return fit(_PLACES, lags / (_UPSAMPLING * _RATE_HZ) * 1e9, 1.0, _TRUTH[2], 0.01)

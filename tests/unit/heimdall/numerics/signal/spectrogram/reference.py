"""A slow, independent reference implementation of the log-mel features.

The code uses float64 throughout, computes the DFT as a matrix product, and builds the triangular filters by
interpolation.
"""

import numpy as np
import numpy.typing as npt

from heimdall.numerics.signal.spectrogram.log_mel_spec import LogMelSpec

COSINES = {
    "hann": (0.5, -0.5),
    "hamming": (0.54, -0.46),
    "blackman": (0.42, -0.5, 0.08),
    "boxcar": (1.0,),
}


def window(name: str, n_fft: int) -> npt.NDArray[np.float64]:
    """Compute a periodic window as a sum of cosines."""
    return sum(a * np.cos(2 * np.pi * k * np.arange(n_fft) / n_fft) for k, a in enumerate(COSINES[name]))


def bins(n_fft: int, sides: str) -> npt.NDArray[np.int64]:
    """Return the DFT bin numbers in order of ascending frequency."""
    return np.arange(n_fft // 2 + 1) if sides == "one" else np.arange(n_fft) - n_fft // 2


def stft_power(x: npt.NDArray, n_fft: int, hop: int, window_name: str, sides: str) -> npt.NDArray[np.float64]:
    """Compute the power spectrogram of one signal, with shape (bins, frames)."""
    dft = np.exp(-2j * np.pi * np.outer(bins(n_fft, sides), np.arange(n_fft)) / n_fft) * window(window_name, n_fft)
    starts = range(0, len(x) - n_fft + 1, hop)
    frames = np.array([x[start : start + n_fft] for start in starts]).astype(np.complex128)
    return np.abs(dft @ frames.T) ** 2


def to_mel(hz: npt.NDArray[np.float64], scale: str) -> npt.NDArray[np.float64]:
    """Convert frequencies to mels. Negative frequencies map to negative mels."""
    if scale == "linear":
        return hz
    sign, hz = np.sign(hz), np.abs(hz)
    if scale == "htk":
        return sign * 2595 * np.log10(1 + hz / 700)
    return sign * np.where(hz < 1000, 3 * hz / 200, 15 + 27 * np.log(np.maximum(hz, 1000) / 1000) / np.log(6.4))


def filterbank(spec: LogMelSpec) -> npt.NDArray[np.float64]:
    """Compute the mel filters (n_mels, bins), finding their corners by inverting `to_mel` numerically."""
    table_hz = np.linspace(spec.fmin_hz, spec.fmax_hz, 400_001)
    table_mels = to_mel(table_hz, spec.mel_scale)
    corners = np.interp(np.linspace(table_mels[0], table_mels[-1], spec.n_mels + 2), table_mels, table_hz)
    frequencies = bins(spec.n_fft, spec.sides) * spec.sample_rate_hz / spec.n_fft
    rows = [np.interp(frequencies, corners[m : m + 3], [0, 1, 0], 0, 0) for m in range(spec.n_mels)]
    areas = [2 / (corners[m + 2] - corners[m]) if spec.filter_norm == "slaney" else 1.0 for m in range(spec.n_mels)]
    return np.array(rows) * np.array(areas)[:, None]


def log_mel(spec: LogMelSpec, iq: npt.NDArray[np.complex64]) -> npt.NDArray[np.float64]:
    """Compute log-mel features (R, n_mels, frames) step by step, as specified in docs/model-contract.md."""
    signals = np.abs(iq.astype(np.complex128)) if spec.signal == "envelope" else iq
    power = np.array([stft_power(x, spec.n_fft, spec.hop, spec.window, spec.sides) for x in signals])
    total = window(spec.window, spec.n_fft).sum()
    power /= {"none": 1, "1/n_fft": spec.n_fft, "1/sum(w)^2": total**2}[spec.power_scale]
    mel = filterbank(spec) @ power
    # Use log1p, because adding a much larger floor to the power loses its digits even in float64.
    over = np.log1p(mel / spec.floor_value) if spec.floor == "add" else np.log(np.maximum(mel / spec.floor_value, 1))
    logs = over + np.log(np.longdouble(spec.floor_value))
    logs = np.asarray(logs * (10 / np.log(10) if spec.log == "db" else 1), np.longdouble)
    if spec.normalise == "fixed":
        logs = (logs - spec.mean) / spec.std
    elif spec.normalise != "none":
        axes = (0, 1, 2) if spec.normalise == "per_sample" else (1, 2)
        logs = (logs - logs.mean(axes, keepdims=True)) / np.maximum(logs.std(axes, keepdims=True), 1e-8)
    frames, wanted = logs.shape[-1], spec.n_frames or logs.shape[-1]
    if frames >= wanted:
        start = (frames - wanted) // 2 if spec.place == "centre" else 0
        return logs[..., start : start + wanted]
    left = (wanted - frames) // 2 if spec.place == "centre" else 0
    mode = {"zeros": "constant"}.get(spec.pad_mode, spec.pad_mode)
    return np.pad(logs, ((0, 0), (0, 0), (left, wanted - frames - left)), mode)

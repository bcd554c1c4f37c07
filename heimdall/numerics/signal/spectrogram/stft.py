"""Short-time Fourier transform: power per frequency bin and frame.

Frame k holds samples k·hop … k·hop + n_fft - 1. There is no centring or padding, and an incomplete last frame is
dropped (librosa's `center=False`). All computation is in single precision.
"""

from typing import Any, Final, Literal

import numpy as np
import numpy.typing as npt
import scipy.fft

Sides = Literal["one", "two"]
Boundary = Literal["none", "zeros", "centre_zeros", "centre_reflect"]
Window = Literal["hann", "hamming", "blackman", "boxcar"]

# Cosine sums: w[n] = Σ (-1)^k · a_k · cos(2πkn/N). Source: F. J. Harris, "On the use of windows for harmonic analysis
# with the discrete Fourier transform", Proc. IEEE 66 (1978); coefficients as in scipy.signal.windows.
_COSINE_SUM: Final[dict[Window, tuple[float, ...]]] = {
    "hann": (0.5, 0.5),
    "hamming": (0.54, 0.46),
    "blackman": (0.42, 0.5, 0.08),
    "boxcar": (1.0,),
}
_UNBUFFERED: Final = 16
"""The smallest ufunc buffer size that numpy allows, which effectively disables buffering."""
_SIMD_LANES: Final = 4
"""SciPy transforms this many frames at once, and any remainder with another algorithm, which rounds differently.

The frames are padded to a multiple, so that a spectrogram, and thus its cache key, does not depend on its batch.
"""


def periodic_window(window: Window, n_fft: int) -> npt.NDArray[np.float64]:
    """Return a periodic (DFT-even) window: a symmetric window of n_fft + 1 points without the last point."""
    phase = 2 * np.pi * np.arange(n_fft) / n_fft
    terms = [(-1) ** k * a * np.cos(k * phase) for k, a in enumerate(_COSINE_SUM[window])]
    samples: npt.NDArray[np.float64] = np.sum(terms, axis=0, dtype=np.float64)
    return samples


def transform_window(window: Window, n_fft: int, sides: Sides) -> npt.NDArray[Any]:
    """Return a periodic window that also makes the DFT return its bins in ascending order of frequency.

    For two sides, the window is multiplied by e^(2πi·n·h/N) with h = N//2, which shifts the spectrum by h bins. For
    even N, this is an alternating sign. Without it, the bins below and above 0 Hz would lie at opposite ends.

    Returns:
        float32, or complex64 for odd `n_fft` and two sides.
    """
    weights: npt.NDArray[Any] = periodic_window(window, n_fft)
    n = np.arange(n_fft)
    if sides == "two":
        weights = weights * (1 - 2 * (n % 2) if n_fft % 2 == 0 else np.exp(2j * np.pi * (n_fft // 2) * n / n_fft))
    return weights.astype("c8" if np.iscomplexobj(weights) else "f4")


def n_bins(n_fft: int, sides: Sides) -> int:
    """Return the number of frequency bins in a one-sided or two-sided spectrum."""
    return n_fft if sides == "two" else n_fft // 2 + 1


def extension(n_samples: int, n_fft: int, hop: int, boundary: Boundary = "zeros") -> tuple[int, int]:
    """Return how many samples to add before and after a signal, so that frame k is centred on sample k·hop.

    Half a frame is added on either side, like `center` in librosa and PyTorch. `zeros` also completes the last hop, so
    that no samples are dropped, like `boundary` and `padded` in scipy.signal.stft.
    """
    half = 0 if boundary == "none" else n_fft // 2
    rest = -(n_samples + 2 * half - n_fft) % hop if boundary == "zeros" else 0
    return half, half + rest


def frames_of(x: npt.NDArray[Any], n_fft: int, hop: int) -> npt.NDArray[Any]:
    """Split a signal into overlapping frames without copying.

    Args:
        x: (…, N).
        n_fft: samples per frame.
        hop: samples between the starts of two frames.

    Returns:
        Read-only view (…, 1 + (N - n_fft)//hop, n_fft).

    Raises:
        ValueError: fewer than n_fft samples.
    """
    if x.shape[-1] < n_fft:
        raise ValueError(f"the recording has only {x.shape[-1]} samples, but one frame needs {n_fft} (n_fft)")
    signal = np.ascontiguousarray(x)
    count = 1 + (signal.shape[-1] - n_fft) // hop
    step = signal.strides[-1]
    # Same as sliding_window_view, whose overhead exceeds the transforms of a short recording.
    frames: npt.NDArray[Any] = np.ndarray(
        (*signal.shape[:-1], count, n_fft), signal.dtype, signal, 0, (*signal.strides[:-1], hop * step, step)
    )
    frames.flags.writeable = False
    return frames


def frame_power(
    frames: npt.NDArray[Any], window: npt.NDArray[Any], sides: Sides, power: npt.NDArray[np.float32]
) -> None:
    """Compute |DFT(window · frame)|² of each frame, with bins in ascending order of frequency.

    Args:
        frames: complex64 or float32 (…, frames, n_fft).
        window: window from `transform_window` for the same sides.
        sides: `one` (real frames only) keeps 0 … fs/2.
        power: float32 (…, frames, bins), overwritten with the result.
    """
    windowed = _windowed(frames, window)
    spectra = (
        scipy.fft.rfft(windowed, axis=-1, overwrite_x=True)
        if sides == "one"
        else scipy.fft.fft(windowed, axis=-1, overwrite_x=True)
    )
    spectrum = spectra[: power.size // power.shape[-1]].reshape(power.shape)
    components = spectrum.view(np.float32)
    np.square(components, out=components)
    np.add(spectrum.real, spectrum.imag, out=power)


def _windowed(frames: npt.NDArray[Any], window: npt.NDArray[Any]) -> npt.NDArray[Any]:
    """Multiply each frame by the window, and return one row per frame, followed by rows of zeros as padding."""
    common = np.promote_types(frames.dtype, window.dtype)
    frames, window = frames.astype(common, copy=False), window.astype(common, copy=False)
    count = frames.size // len(window)
    rows = np.empty((count + -count % _SIMD_LANES, len(window)), common)
    rows[count:] = 0
    with np.errstate():  # Restores the size of the buffer.
        # numpy would first copy the overlapping frames into its buffer, which takes as long as the product.
        np.setbufsize(_UNBUFFERED)
        np.multiply(frames, window, out=rows[:count].reshape(frames.shape))
    return rows

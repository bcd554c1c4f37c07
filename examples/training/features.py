"""Describe the demo model's inputs: log-mel spectrograms of all receivers at their true level, and a receiver mask.

`heimdall.Preprocessor` computes them from this description, with the worker's code.
"""

from typing import Any, Final

from heimdall import Capture
from heimdall.inference.contract.inputs import LogMelInput
from heimdall.numerics.signal.spectrogram.log_mel import LogMel
from heimdall.simulation.scenes import FreshScene
from heimdall.simulation.simulator import SAMPLE_RATE_HZ
from heimdall.wire.sigmf import SigmfMetadata

N_MELS: Final = 31
FRAMES: Final = 31
MEAN_DB: Final = -90.0
STD_DB: Final = 25.0
N_FFT: Final = 256

# Linear bands of 1.5 kHz, centred on -22.5 … +22.5 kHz, since a radio channel has no pitch. The floor is 40 dB
# below a receiver's own noise. Fixed statistics keep the level, which contains the information on the position.
LOG_MEL_INPUT: Final[dict[str, Any]] = {
    "feature": "log_mel",
    "dtype": "float32",
    "axes": ["batch", "receiver", "mel", "frame"],
    "fill": 0.0,
    "signal": "iq",
    "n_fft": N_FFT,
    "hop": 128,
    "window": "hann",
    "sides": "two",
    "n_mels": N_MELS,
    "fmin": -24_000.0,
    "fmax": 24_000.0,
    "sample_rate": SAMPLE_RATE_HZ,
    "mel_scale": "linear",
    "filter_norm": "none",
    "power_scale": "1/n_fft",
    "floor": {"kind": "add", "value": 1e-16},
    "log": "db",
    "normalise": {"kind": "fixed", "mean": MEAN_DB, "std": STD_DB},
    "frames": {"count": FRAMES, "place": "start", "pad": "edge"},
    "receiver_padding": "fill",
}
MASK_INPUT: Final[dict[str, Any]] = {
    "feature": "receiver_mask",
    "dtype": "float32",
    "axes": ["batch", "receiver"],
    "fill": 0.0,
    "true_means": "present",
}
LOG_MEL: Final = LogMel(LogMelInput.model_validate(LOG_MEL_INPUT).spec)


def capture_of(scene: FreshScene) -> Capture:
    """Return a simulated scene as the capture that `heimdall.Preprocessor` takes."""
    metadata = SigmfMetadata.model_validate(scene.metadata)
    return Capture(
        samples=scene.body,
        datatype=scene.metadata["global"]["core:datatype"],
        sample_rate=scene.metadata["global"]["core:sample_rate"],
        center_frequency=metadata.center_frequency_hz,
        receivers=metadata.global_.named,
    )

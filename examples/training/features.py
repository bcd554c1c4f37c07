"""Compute the demo model's inputs: log-mel spectrograms of all receivers at their true level, and a receiver mask.

Training, calibration and evaluation use the same `heimdall.dsp` code as the worker.
"""

import json
from collections.abc import Iterable
from typing import Any, Final

import numpy.typing as npt

from heimdall.dsp.spectrogram.log_mel import LogMel
from heimdall.jobs.reading import read_sigmf
from heimdall.jobs.recording import decode_capture
from heimdall.model.admission import Admission
from heimdall.model.contract.document import ModelContract
from heimdall.model.contract.inputs import LogMelInput
from heimdall.model.features import FeaturePlan, Tensors
from heimdall.model.receiver_rows import Item
from heimdall.simulation.scenes import FreshScene
from heimdall.simulation.simulator import SAMPLE_RATE_HZ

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


class FeaturePath:
    """Converts recordings to a model's input tensors, with the same preprocessing as the worker."""

    def __init__(self, contract: ModelContract) -> None:
        self._plan = FeaturePlan(contract)
        self._admission = Admission(contract)
        self._level = contract.level

    def __call__(self, scenes: Iterable[FreshScene]) -> dict[str, npt.NDArray[Any]]:
        """Compute the input tensors of a batch of scenes, one row each."""
        batch = list(scenes)
        items = [self._item(scene) for scene in batch]
        tensors: Tensors = self._plan.allocate(len(items), items[0].capture.samples.shape[-1])
        for index, item in enumerate(items):
            self._plan.fill(tensors, index, item)
        return self._plan.feed(tensors)

    def _item(self, scene: FreshScene) -> Item:
        recording = read_sigmf(json.dumps(scene.metadata), scene.body)
        self._admission.check(recording)
        return self._plan.item(decode_capture(recording, 0, self._level))

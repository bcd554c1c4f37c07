"""The log-mel features of the workloads in plain scipy, to show what the worker's signal processing saves."""

from typing import Any

import numpy as np
import scipy.signal
from numpy.typing import NDArray

from bench.workloads import FULL_SCALE_DBM, Workload
from heimdall.dsp.spectrogram.log_mel import scaled_filters
from heimdall.dsp.spectrogram.log_mel_spec import LogMelSpec


class ScipyFeatures:
    """Decodes one body at a time, and computes its features in single precision.

    Args:
        workload: layout of the bodies.
        spec: log-mel input of the workload's model.
    """

    def __init__(self, workload: Workload, spec: LogMelSpec) -> None:
        self._spec = spec
        self._receivers = workload.plan.receivers
        self._dtype, full_scale = ("<f4", 1) if workload.datatype == "cf32_le" else ("<i2", 32_768)
        self._gain = np.float32(10 ** (FULL_SCALE_DBM / 20) / full_scale)
        self._window = scipy.signal.get_window(spec.window, spec.n_fft)
        # scipy starts at 0 Hz, and divides by the energy of the window.
        self._filters = np.fft.ifftshift(scaled_filters(spec), axes=-1) * np.float32(np.sum(self._window**2))

    def __call__(self, body: bytes) -> NDArray[Any]:
        """Compute the features of a body: float32 (receivers, n_mels, frames)."""
        spec = self._spec
        iq = (np.frombuffer(body, self._dtype) * self._gain).view(np.complex64).reshape(-1, self._receivers).T
        _, _, power = scipy.signal.spectrogram(
            iq.copy(), window=self._window, noverlap=spec.n_fft - spec.hop, detrend=False, return_onesided=False
        )
        mel = self._filters @ np.ascontiguousarray(power)
        return np.asarray((10 * np.log10(mel + spec.floor_value) - spec.mean) / spec.std)

"""A test model with the interface of LocalizationNet, which maps three mel spectrograms to a position."""

from typing import Any

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import TensorProto

from tests.support.families.arithmetic import (
    Net,
    contract_of,
    frames_of,
    mel_of_hertz,
    metres_per_degree,
    triangles,
    weights,
)
from tests.support.families.base import Array, Expected, Family, Raw, Scene

_MELS, _FRAMES, _CHANNELS = 128, 32, 3
_NOMINAL_RATE = 48_000.0
_LOCATION = weights(1, _CHANNELS * _MELS * _FRAMES, 4, scale=1e-3)
_LOCATION_BIAS = np.array([45.0, 7.9, -4.4, -4.0], np.float32)


def localization_net() -> Family:
    """Build the LocalizationNet test model.

    The model takes three channels, repeating receivers if there are fewer. It outputs latitude, longitude and their
    sigmas in degrees.
    """
    inputs: dict[str, Any] = {
        "mel_spectrogram": {
            "feature": "log_mel",
            "dtype": "float32",
            "axes": ["batch", "receiver", "mel", "frame"],
            "signal": "envelope",
            "sides": "one",
            "n_fft": 2048,
            "hop": 512,
            "boundary": "zeros",
            "n_mels": _MELS,
            "fmin": 0,
            "fmax": _NOMINAL_RATE / 2,
            "sample_rate": _NOMINAL_RATE,
            "mel_scale": "htk",
            "filter_norm": "none",
            "power_scale": "1/sum(w)²",
            "floor": {"kind": "add", "value": 1e-9},
            "log": "db",
            "normalise": {"kind": "per_receiver"},
            "frames": {"count": _FRAMES, "place": "centre", "pad": "reflect"},
            "receiver_padding": "repeat",
        }
    }
    contract = contract_of(
        receivers={"set": {"max": _CHANNELS, "keep": "strongest"}, "min_present": 1},
        inputs=inputs,
        position={"output": "positions", "frame": "wgs84_deg", "axes": ["latitude", "longitude"]},
        uncertainty={"output": "uncertainties", "kind": "sigma"},
    )
    return Family("localization_net", contract, _localization_graph(), _CHANNELS, _localization, _absolute, 1e-5)


def _localization_graph() -> onnx.ModelProto:
    net = Net()
    hidden = net.op("MatMul", net.op("Flatten", "mel_spectrogram", axis=1), net.constant(_LOCATION))
    # A separate layer, as in the real model: a bias of 45 within a float32 sum of 12,288 terms would cost a metre.
    net.linear(hidden, np.eye(4)[:, :2], _LOCATION_BIAS[:2], into="positions")
    net.op("Softplus", net.linear(hidden, np.eye(4)[:, 2:], _LOCATION_BIAS[2:]), into="uncertainties")
    shape = ["batch", _CHANNELS, _MELS, _FRAMES]
    return net.model(
        "LocalizationNet",
        {"mel_spectrogram": (TensorProto.FLOAT, shape)},
        {"positions": 2, "uncertainties": 2},
    )


def _localization(heard: Scene) -> Raw:
    spectrograms = [envelope_mel(iq) for iq in heard.iq]
    channels = np.array([spectrograms[channel % len(spectrograms)] for channel in range(_CHANNELS)])
    answer = channels.reshape(-1) @ _LOCATION.astype(float) + _LOCATION_BIAS
    return {"positions": answer[:2], "uncertainties": np.log1p(np.exp(answer[2:]))}


def envelope_mel(iq: NDArray[np.complex64]) -> Array:
    """Compute the z-scored log-mel spectrogram of the envelope, centre-cropped or padded to 32 frames.

    Frames are centred on every 512th sample, with zeros beyond the ends.
    """
    envelope = np.abs(iq.astype(np.complex128))
    hops = int(np.ceil(len(envelope) / 512))
    frames = frames_of(
        np.concatenate([np.zeros(1024), envelope, np.zeros(1024 + hops * 512 - len(envelope))]), 2048, 512
    )
    power = np.abs(np.fft.rfft(frames)) ** 2 / 1024**2
    corners = 700 * (10 ** (np.linspace(0, mel_of_hertz(np.array(24_000.0)), _MELS + 2) / 2595) - 1)
    mel = triangles(corners, np.arange(1025) * _NOMINAL_RATE / 2048) @ power.T
    decibel = 10 * np.log10(mel + 1e-9)
    scored = (decibel - decibel.mean()) / decibel.std()
    return scored[:, _centred(scored.shape[1], _FRAMES)]


def _centred(available: int, wanted: int) -> list[int]:
    """Return the frame indices that bring a spectrogram to the wanted length, by centre-cropping or reflect-padding."""
    first = (available - wanted) // 2 if available >= wanted else -((wanted - available) // 2)
    period = 2 * (available - 1) or 1
    mirrored = [(first + k) % period for k in range(wanted)]
    return [k if k < available else period - k for k in mirrored]


def _absolute(raw: Raw, heard: Scene) -> Expected:
    latitude, longitude = raw["positions"]
    north, east = raw["uncertainties"] * metres_per_degree(latitude)
    return Expected(latitude, longitude, np.diag([east**2, north**2]))

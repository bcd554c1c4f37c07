"""A test model with one input slot per fixed receiver, which outputs kilometres from a fixed origin."""

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import TensorProto
from pyproj import Geod

from tests.support.families.arithmetic import Net, contract_of, frames_of, mask_input, triangles, weights
from tests.support.families.base import NETWORK, RATE, Array, Expected, Family, Raw, Scene

_BANDS, _STEPS = 32, 24
_SLOTTED = weights(5, _BANDS, 5, scale=0.02)
_SLOT_PULL = weights(6, len(NETWORK), 5, scale=0.5)
_SLOT_BIAS = np.array([3.0, -2.0, 0.5, 0.4, 0.2], np.float32)
_SLOT_ORIGIN = (45.0, 8.0)
_LEVEL_MEAN, _LEVEL_STD = -60.0, 20.0


def slot_net() -> Family:
    """Build the test model for seven fixed receivers, in which absent receivers are masked.

    The model outputs a position, a confidence, and the Cholesky factor of the position's covariance in kilometres. Its
    contract rescales that factor.
    """
    inputs = {
        "spectrogram": {
            "feature": "log_mel",
            "axes": ["batch", "mel", "frame", "receiver"],
            "fill": 5.0,
            "n_fft": 256,
            "hop": 128,
            "n_mels": _BANDS,
            "fmin": -RATE / 2,
            "fmax": RATE / 2,
            "sample_rate": RATE,
            "mel_scale": "linear",
            "power_scale": "1/n_fft",
            "floor": {"kind": "clamp", "value": 1e-10},
            "normalise": {"kind": "fixed", "mean": _LEVEL_MEAN, "std": _LEVEL_STD},
            "frames": {"count": _STEPS, "place": "start", "pad": "edge"},
        },
        "heard": mask_input("present") | {"dtype": "float32"},
    }
    slots = [
        {"id": p.name, "geolocation": {"type": "Point", "coordinates": [p.longitude, p.latitude]}} for p in NETWORK
    ]
    contract = contract_of(
        receivers={"slots": slots, "min_present": 1},
        inputs=inputs,
        position={
            "output": "offset",
            "frame": "enu_m",
            "origin": {"latitude": _SLOT_ORIGIN[0], "longitude": _SLOT_ORIGIN[1]},
            "axes": ["east", "north"],
            "scale": [1000, 1000],
        },
        uncertainty={"output": "factor", "kind": "cholesky", "scale": 1.25},
        confidence={"output": "confidence"},
    )
    return Family("slot_net", contract, _slot_graph(), None, _slotted, _geodesic, 1e-4)


def _slot_graph() -> onnx.ModelProto:
    net = Net()
    level = net.op("ReduceMean", "spectrogram", axes=[2], keepdims=0)
    by_slot = net.op("Transpose", level, perm=[0, 2, 1])
    seen = net.op("Mul", net.column("heard"), net.linear(by_slot, _SLOTTED, _SLOT_PULL))
    answer = net.op("Add", net.total(seen, 1), net.constant(_SLOT_BIAS))
    net.op("Identity", net.part(answer, 1, 0, 2), into="offset")
    diagonal = net.op("Exp", net.part(answer, 1, 2, 4))
    below = net.part(answer, 1, 4, 5)
    net.op("Concat", net.part(diagonal, 1, 0, 1), below, net.part(diagonal, 1, 1, 2), axis=1, into="factor")
    net.op("Sigmoid", below, into="confidence")
    return net.model(
        "SlotNet",
        {
            "spectrogram": (TensorProto.FLOAT, ["batch", _BANDS, _STEPS, len(NETWORK)]),
            "heard": (TensorProto.FLOAT, ["batch", len(NETWORK)]),
        },
        {"offset": 2, "factor": 3, "confidence": 1},
    )


def _slotted(heard: Scene) -> Raw:
    answer = _SLOT_BIAS.astype(float)
    for iq, place in zip(heard.iq, heard.places, strict=True):
        level = band_levels(iq).mean(axis=1)
        answer = answer + level @ _SLOTTED.astype(float) + _SLOT_PULL[NETWORK.index(place)]
    factor = np.array([np.exp(answer[2]), answer[4], np.exp(answer[3])])
    return {"offset": answer[:2], "factor": factor, "confidence": 1 / (1 + np.exp(-answer[4:]))}


def band_levels(iq: NDArray[np.complex64]) -> Array:
    """Compute a standardised dB spectrogram with 32 equal bands from -fs/2 to +fs/2.

    A spectrogram that is too short is padded by repeating its last frame.
    """
    frames = frames_of(iq.astype(np.complex128), 256, 128)
    power = np.fft.fftshift(np.abs(np.fft.fft(frames)) ** 2, axes=1) / 256
    corners = np.linspace(-RATE / 2, RATE / 2, _BANDS + 2)
    bands = triangles(corners, (np.arange(256) - 128) * RATE / 256) @ power.T
    decibel = 10 * np.log10(np.maximum(bands, 1e-10))
    standard = (decibel - _LEVEL_MEAN) / _LEVEL_STD
    return standard[:, np.minimum(np.arange(_STEPS), standard.shape[1] - 1)]


def _geodesic(raw: Raw, heard: Scene) -> Expected:
    east, north = raw["offset"] * 1000
    azimuth, distance = np.degrees(np.arctan2(east, north)), np.hypot(east, north)
    longitude, latitude, _ = Geod(ellps="WGS84").fwd(_SLOT_ORIGIN[1], _SLOT_ORIGIN[0], azimuth, distance)
    l11, l21, l22 = raw["factor"] * 1000 * 1.25
    return Expected(latitude, longitude, np.array([[l11**2, l11 * l21], [l11 * l21, l21**2 + l22**2]]))

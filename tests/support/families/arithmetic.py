"""Helpers shared by the test model families: reference maths, an ONNX graph builder and contract fragments."""

from typing import Any

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import TensorProto, helper, numpy_helper

from tests.support.families.base import AREA, OPSET, RATE, RECEIVER_AXES, Array, Scene


def metres_per_degree(latitude: float) -> tuple[float, float]:
    """Return the metres per degree of latitude and of longitude on the WGS84 ellipsoid.

    The values are M·π/180 and N·cos φ·π/180. Here φ is the latitude, and M and N are the meridional and prime vertical
    radii of curvature.
    """
    semi_major, eccentricity_squared = 6_378_137.0, 0.00669437999014
    w = np.sqrt(1 - eccentricity_squared * np.sin(np.radians(latitude)) ** 2)
    meridian = semi_major * (1 - eccentricity_squared) / w**3
    prime_vertical = semi_major / w
    return float(np.radians(meridian)), float(np.radians(prime_vertical * np.cos(np.radians(latitude))))


def centroid(heard: Scene) -> tuple[float, float]:
    """Return the mean latitude and longitude of a scene's receivers."""
    return (
        float(np.mean([place.latitude for place in heard.places])),
        float(np.mean([place.longitude for place in heard.places])),
    )


def figures(iq: NDArray[np.complexfloating[Any, Any]], full_scale_dbm: float | None) -> tuple[float, float, float]:
    """Return one receiver's SNR (dB), peak power density (dBm/Hz) and frequency offset (Hz).

    If `full_scale_dbm` is None, full scale is taken to be 1 W.
    """
    wide = iq.astype(np.complex128)
    power = np.abs(np.fft.fft(wide)) ** 2 / len(wide)
    lowest = np.sort(power)[: int(0.3 * len(power))]
    snr = 10 * np.log10(np.mean(np.abs(wide) ** 2) / np.median(lowest))
    density = 10 * np.log10(power.max() / RATE) + (30.0 if full_scale_dbm is None else full_scale_dbm)
    return float(snr), float(density), float(np.fft.fftfreq(len(wide), 1 / RATE)[np.argmax(power)])


def mel_of_hertz(hertz: Array) -> Array:
    """Convert frequencies in hertz to the HTK mel scale."""
    return 2595 * np.log10(1 + hertz / 700)


def triangles(corners: Array, bins: Array) -> Array:
    """Build a triangular filterbank of shape (filters, bins).

    Each filter spans three consecutive corner frequencies, and has a peak of 1 at the middle one.
    """
    filters = np.zeros((len(corners) - 2, len(bins)))
    for k, (low, peak, high) in enumerate(zip(corners, corners[1:], corners[2:], strict=False)):
        rising, falling = (bins - low) / (peak - low), (high - bins) / (high - peak)
        filters[k] = np.clip(np.minimum(rising, falling), 0, None)
    return filters


def frames_of(signal: NDArray[Any], n_fft: int, hop: int) -> NDArray[Any]:
    """Split a signal into uncentred frames with a periodic Hann window. The result has shape (frames, n_fft)."""
    window = 0.5 - 0.5 * np.cos(2 * np.pi * np.arange(n_fft) / n_fft)
    starts = range(0, len(signal) - n_fft + 1, hop)
    return np.array([signal[start : start + n_fft] * window for start in starts])


def weights(seed: int, *shape: int, scale: float = 1.0) -> NDArray[np.float32]:
    """Return reproducible random weights, for use by both a graph and its reference implementation."""
    return (np.random.default_rng(seed).normal(size=shape) * scale).astype(np.float32)


class Net:
    """A small ONNX graph builder whose methods add nodes and return the name of the output tensor."""

    def __init__(self) -> None:
        self._nodes: list[onnx.NodeProto] = []
        self._constants: list[onnx.TensorProto] = []

    def constant(self, value: Any, dtype: Any = np.float32) -> str:
        """Add a constant."""
        name = f"c{len(self._constants)}"
        self._constants.append(numpy_helper.from_array(np.asarray(value, dtype), name))
        return name

    def op(self, kind: str, *inputs: str, **attributes: Any) -> str:
        """Add a node with one output and return the output's name. Pass `into` to choose that name."""
        name = attributes.pop("into", f"t{len(self._nodes)}")
        self._nodes.append(helper.make_node(kind, list(inputs), [name], **attributes))
        return name

    def total(self, tensor: str, axis: int) -> str:
        """Sum over an axis."""
        return self.op("ReduceSum", tensor, self.constant([axis], np.int64), keepdims=0)

    def part(self, tensor: str, axis: int, first: int, last: int) -> str:
        """Slice an axis."""
        return self.op("Slice", tensor, *(self.constant([n], np.int64) for n in (first, last, axis)))

    def column(self, tensor: str) -> str:
        """Append an axis of size 1."""
        return self.op("Unsqueeze", tensor, self.constant([-1], np.int64))

    def linear(self, tensor: str, matrix: Any, bias: Any, **into: str) -> str:
        """Add an affine layer."""
        return self.op("Add", self.op("MatMul", tensor, self.constant(matrix)), self.constant(bias), **into)

    def model(self, name: str, inputs: dict[str, tuple[int, list[Any]]], outputs: dict[str, int]) -> onnx.ModelProto:
        """Assemble the nodes and constants into an ONNX model."""
        graph = helper.make_graph(
            self._nodes,
            name,
            [helper.make_tensor_value_info(tensor, *kind) for tensor, kind in inputs.items()],
            [helper.make_tensor_value_info(n, TensorProto.FLOAT, ["batch", size]) for n, size in outputs.items()],
            self._constants,
        )
        return helper.make_model(graph, opset_imports=[helper.make_opsetid("", OPSET)], ir_version=8)


def masked_mean(net: Net, rows: str, weight: str) -> str:
    """Add nodes that compute the weighted mean over the receiver axis, giving shape (batch, columns)."""
    return net.op("Div", net.total(net.op("Mul", rows, weight), 1), net.total(weight, 1))


def mask_input(true_means: str) -> dict[str, Any]:
    """Return the contract entry for a receiver mask input."""
    return {"feature": "receiver_mask", "dtype": "bool", "axes": RECEIVER_AXES, "true_means": true_means}


def contract_of(**parts: Any) -> dict[str, Any]:
    """Return a model contract made of common defaults and the given fields."""
    return {"version": "1", "sample_rate": RATE, "min_samples": 512, "area": AREA, "level": "dbfs", **parts}

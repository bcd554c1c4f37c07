"""Test models that mimic the models and training inputs of the upstream project, github.com/fulgidus/heimdall.

The inputs are one-second recordings, scaled either to full scale or to square roots of watts.

Signal metrics are means over five chunks of 200 ms, with 1e-12 added inside the ratios. Receivers without a signal are
masked and left out of the centroid. Graphs have the names and the fixed receiver axis of upstream's exporters. The
arithmetic is implemented independently, in float64; nothing here calls the worker. Formulas:
`RFFeatureExtractor.extract_features_chunked` and `GPUCachedDataset` of github.com/fulgidus/heimdall.
"""

from collections.abc import Sequence
from typing import Any, Literal

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import TensorProto

from tests.support.families.arithmetic import Net, mask_input, masked_mean, metres_per_degree, weights
from tests.support.families.base import (
    AREA,
    COLUMN_AXES,
    MOST,
    NETWORK,
    PLANE,
    RATE,
    RECEIVER_AXES,
    Array,
    Expected,
    Family,
    Place,
    Raw,
    Scene,
)
from tests.support.families.localization import localization_net
from tests.support.families.triangulation import triangulated, triangulation_graph

Level = Literal["full scale", "square roots of watts"]
LEVELS: tuple[Level, ...] = ("full scale", "square roots of watts")
CHUNK_S, CHUNKS = 0.2, 5
EPSILON = 1e-12
SIGNAL_ABOVE_DB = 12.0
CHANNEL_HZ = 12_500.0
_RANGES_DB: dict[Level, tuple[float, float, float]] = {
    # Lowest and highest signal level, and noise level, decibels of |x|².
    "full scale": (-45.0, -10.0, -70.0),
    "square roots of watts": (-100.0, -60.0, -150.0),
}
_OFFSETS_HZ = np.arange(-45, 50, 5.0)
_FADING = 0.4


def recording(
    seed: int, places: Sequence[Place], level: Level, silent: Sequence[int] = (), seconds: float = 1.0
) -> Scene:
    """Generate a fading carrier with a random level and frequency offset per receiver. Silent receivers get only noise.

    Each frequency offset falls exactly on a DFT bin of a 200 ms chunk, so that the spectral peak is unambiguous.
    """
    rng = np.random.default_rng(seed)
    samples = round(RATE * seconds)
    time = np.arange(samples) / RATE
    low, high, noise_db = _RANGES_DB[level]
    rows = []
    for row in range(len(places)):
        noise = (rng.normal(size=samples) + 1j * rng.normal(size=samples)) * 10 ** (noise_db / 20) / np.sqrt(2)
        fading = 1 + _FADING * np.sin(2 * np.pi * (0.7 * time + rng.uniform()))
        carrier = fading * np.exp(2j * np.pi * (rng.choice(_OFFSETS_HZ) * time + rng.uniform()))
        amplitude = 10 ** (rng.uniform(low, high) / 20)
        rows.append(noise if row in silent else noise + carrier * amplitude)
    return Scene(np.array(rows, dtype=np.complex64), tuple(places))


def figures(iq: NDArray[np.complex64]) -> tuple[float, float, float, float]:
    """Return the SNR (dB), peak power density (dBm/Hz), frequency offset (Hz) and power (dBm) of a recording.

    Each value is averaged over 200 ms chunks, and full scale is taken to be 1 W.
    """
    size = round(CHUNK_S * RATE)
    chunks = [iq[start : start + size].astype(np.complex128) for start in range(0, len(iq) - size + 1, size)]
    return tuple(np.mean([_of_chunk(chunk) for chunk in chunks[:CHUNKS]], axis=0).tolist())


def _of_chunk(chunk: NDArray[np.complex128]) -> tuple[float, float, float, float]:
    power = np.mean(np.abs(chunk) ** 2)
    spectrum = np.abs(np.fft.fft(chunk)) ** 2 / len(chunk)
    noise = np.median(np.sort(spectrum)[: int(0.3 * len(spectrum))])
    return (
        10 * np.log10(power / (noise + EPSILON)),
        10 * np.log10(spectrum.max() / RATE + EPSILON) + 30,
        np.fft.fftfreq(len(chunk), 1 / RATE)[np.argmax(spectrum)],
        10 * np.log10(power + EPSILON) + 30,
    )


def hearing(heard: Scene) -> NDArray[np.bool_]:
    """Return a mask of the receivers whose SNR exceeds the detection threshold."""
    return np.array([figures(iq)[0] > SIGNAL_ABOVE_DB for iq in heard.iq])


def centroid(heard: Scene) -> tuple[float, float]:
    """Return the mean position of the receivers that detect a signal."""
    places = [(p.latitude, p.longitude) for p, has in zip(heard.places, hearing(heard), strict=True) if has]
    latitude, longitude = np.mean(places, axis=0)
    return float(latitude), float(longitude)


class Upstream(Family):
    """A test model that mimics one of the upstream project's models. It needs at least 200 ms of samples."""

    def document(self) -> dict[str, Any]:
        """Return the model contract with a golden vector for each IQ scaling (full scale, and square roots of watts).

        In one of the vectors, a receiver has no signal.
        """
        first, second = LEVELS
        scenes = [
            recording(101, NETWORK[1:3], first, seconds=0.25),
            recording(102, NETWORK[:4], second, silent=(2,), seconds=0.4),
        ]
        return self.contract | {"golden": [self.golden(heard) for heard in scenes]}


# TriangulationModel.

_MEAN, _STD = (1800.0, -2100.0), (24_000.0, 21_000.0)
_TRIANGLE = weights(11, 6, 3, scale=0.2)
_NORMALISED = {"snr_db": (-20, 80), "psd_dbm_hz": (-140, 120), "freq_offset_hz": (-50, 100)}


def triangulation_model() -> Family:
    """Build a test version of the upstream TriangulationModel.

    The model takes six features per receiver and a mask in which True excludes a receiver. It outputs a standardised
    offset in metres from the centroid of the receivers that detect a signal.
    """
    columns: list[dict[str, Any]] = [
        {"name": name, "offset": offset, "scale": scale, "clip": [0, 1]}
        for name, (offset, scale) in _NORMALISED.items()
    ]
    columns += [
        {"name": "north_m", "offset": _MEAN[0], "scale": _STD[0]},
        {"name": "east_m", "offset": _MEAN[1], "scale": _STD[1]},
        {"name": "signal_present", "threshold_db": SIGNAL_ABOVE_DB},
    ]
    contract = _document(
        inputs={
            "receiver_features": {"feature": "receiver_features", "axes": COLUMN_AXES, "columns": columns},
            "signal_mask": _mask("absent"),
        },
        position={
            "output": "position",
            "frame": "enu_m",
            "origin": "signal_centroid",
            "axes": ["north", "east"],
            "scale": list(_STD),
            "offset": list(_MEAN),
            "metres_per_degree": list(PLANE),
        },
        uncertainty={"output": "log_variance", "kind": "log_variance", "of": "total"},
    )
    return Upstream(
        "triangulation_model",
        contract,
        triangulation_graph(_TRIANGLE, ["batch_size", MOST]),
        MOST,
        _triangulated,
        _planar,
        1e-5,
    )


def _triangulated(heard: Scene) -> Raw:
    latitude, longitude = centroid(heard)
    rows = []
    for iq, place, has in zip(heard.iq, heard.places, hearing(heard), strict=True):
        if has:
            measured = zip(figures(iq), _NORMALISED.values(), strict=False)
            scaled = [np.clip((value - offset) / scale, 0, 1) for value, (offset, scale) in measured]
            north = ((place.latitude - latitude) * PLANE[0] - _MEAN[0]) / _STD[0]
            east = ((place.longitude - longitude) * PLANE[1] - _MEAN[1]) / _STD[1]
            rows.append([*scaled, north, east, 1.0])
    return triangulated(np.array(rows), _TRIANGLE)


def _planar(raw: Raw, heard: Scene) -> Expected:
    latitude, longitude = centroid(heard)
    north, east = raw["position"] * _STD + _MEAN
    per_axis = np.exp(raw["log_variance"][0]) / 2
    covariance = np.diag([per_axis * _STD[1] ** 2, per_axis * _STD[0] ** 2])
    return Expected(latitude + north / PLANE[0], longitude + east / PLANE[1], covariance)


# HeimdallNet: the power in a channel of 12.5 kHz in place of the density.

_LENGTH = 4096
_SEEN_SCALE = [3e-3, 1e-3, 1e-4, 0.3, 0.3, 1.0]
_HEIMDALL = weights(12, 6, 4) * np.array(_SEEN_SCALE, np.float32)[:, np.newaxis]
_HEIMDALL_BIAS = np.array([0.02, -0.03, -9.0, -8.5], np.float32)


def heimdall_net() -> Family:
    """Build a test version of the upstream HeimdallNet.

    The model has five inputs, including a mask in which True marks a receiver that detects a signal. It outputs an
    offset in degrees from the centroid of those receivers.
    """
    places = [{"name": "delta_lat"}, {"name": "delta_lon"}, {"name": "alt", "clip": [0, 0]}]
    rssi = {"name": "rssi_dbm", "bandwidth_hz": CHANNEL_HZ, "offset": 1.5}
    columns = [{"name": "snr_db"}, rssi, {"name": "freq_offset_hz"}, *places]
    contract = _document(
        inputs={
            "iq_data": {"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": _LENGTH},
            "features": {"feature": "receiver_features", "axes": COLUMN_AXES, "columns": columns},
            "positions": {"feature": "receiver_positions", "axes": COLUMN_AXES, "columns": places},
            "receiver_ids": {"feature": "receiver_ids", "dtype": "int64", "axes": RECEIVER_AXES, "table": "row"},
            "mask": _mask("present"),
        },
        position={
            "output": "position",
            "frame": "delta_deg",
            "origin": "signal_centroid",
            "axes": ["latitude", "longitude"],
        },
        uncertainty={"output": "uncertainty", "kind": "log_variance", "of": "total"},
    )
    return Upstream("heimdall_net", contract, _heimdall_graph(), MOST, _heimdall, _relative, 1e-5)


def _heimdall_graph() -> onnx.ModelProto:
    net = Net()
    present = net.column(net.op("Cast", "mask", to=TensorProto.FLOAT))
    squared = net.op("ReduceSum", net.op("Mul", "iq_data", "iq_data"), net.constant([2, 3], np.int64), keepdims=0)
    # Relative to the strongest receiver, so that it works at any level.
    loudness = net.op("Div", squared, net.op("ReduceMax", squared, axes=[1], keepdims=1))
    named = net.op("Mul", net.column(net.op("Cast", "receiver_ids", to=TensorProto.FLOAT)), net.constant(0.0))
    weight = net.op("Mul", present, net.op("Add", net.column(loudness), named))
    answer = net.linear(masked_mean(net, "features", present), _HEIMDALL, _HEIMDALL_BIAS)
    pull = masked_mean(net, net.part("positions", 2, 0, 2), weight)
    net.op("Add", pull, net.part(answer, 1, 0, 2), into="position")
    net.op("Identity", net.part(answer, 1, 2, 4), into="uncertainty")
    inputs = {
        "iq_data": (TensorProto.FLOAT, ["batch_size", MOST, 2, "seq_len"]),
        "features": (TensorProto.FLOAT, ["batch_size", MOST, 6]),
        "positions": (TensorProto.FLOAT, ["batch_size", MOST, 3]),
        "receiver_ids": (TensorProto.INT64, ["batch_size", MOST]),
        "mask": (TensorProto.BOOL, ["batch_size", MOST]),
    }
    return net.model("HeimdallNet", inputs, {"position": 2, "uncertainty": 2})


def _heimdall(heard: Scene) -> Raw:
    latitude, longitude = centroid(heard)
    has = hearing(heard)
    measured = np.array([figures(iq) for iq in heard.iq])
    rssi = measured[:, 3] - 10 * np.log10(CHANNEL_HZ) - 1.5
    delta: Array = np.array([[p.latitude - latitude, p.longitude - longitude, 0.0] for p in heard.places])
    seen = np.column_stack([measured[:, 0], rssi, measured[:, 2], delta])[has]
    weight = np.sum(np.abs(heard.iq[:, :_LENGTH].astype(np.complex128)) ** 2, axis=1)[has]
    answer = seen.mean(axis=0) @ _HEIMDALL.astype(float) + _HEIMDALL_BIAS
    return {"position": weight @ delta[has, :2] / weight.sum() + answer[:2], "uncertainty": answer[2:]}


def _relative(raw: Raw, heard: Scene) -> Expected:
    latitude, longitude = np.array(centroid(heard)) + raw["position"]
    north, east = np.exp(raw["uncertainty"]) / 2 * np.square(metres_per_degree(latitude))
    return Expected(latitude, longitude, np.diag([east, north]))


def _mask(true_means: str) -> dict[str, Any]:
    return mask_input(true_means) | {"of": "signals"}


def _document(**parts: Any) -> dict[str, Any]:
    measurement = {
        "epsilon": EPSILON,
        "snr_epsilon": "noise",
        "chunk_s": CHUNK_S,
        "max_chunks": CHUNKS,
        "signal_above_db": SIGNAL_ABOVE_DB,
    }
    receivers = {"set": {"max": MOST, "keep": "strongest"}, "min_present": 1}
    common = {"version": "1", "sample_rate": RATE, "area": AREA, "measurement": measurement, "receivers": receivers}
    return common | parts


def localization_net_of_preset() -> onnx.ModelProto:
    """Return the test version of LocalizationNet with its sigmas in metres, as the preset expects them."""
    model = localization_net().graph
    for node in model.graph.node:
        node.output[:] = ["sigmas_deg" if name == "uncertainties" else name for name in node.output]
    model.graph.initializer.append(onnx.numpy_helper.from_array(np.float32(111_000), "metres_per_degree"))
    model.graph.node.append(onnx.helper.make_node("Mul", ["sigmas_deg", "metres_per_degree"], ["uncertainties"]))
    return model


UPSTREAM = {
    "localization_net": localization_net,
    "triangulation_model": triangulation_model,
    "heimdall_net": heimdall_net,
}

"""A test model with the interface of TriangulationModel.

Its input is a masked table of per-receiver features. Its output is a standardised offset in metres from the centroid of
the receivers.
"""

from typing import Any

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import TensorProto

from tests.support.families.arithmetic import Net, centroid, contract_of, figures, mask_input, masked_mean, weights
from tests.support.families.base import COLUMN_AXES, MOST, PLANE, PRESENT_FROM_DB, Array, Expected, Family, Raw, Scene

_TARGET_MEAN, _TARGET_STD = (1500.0, -2500.0), (21_000.0, 19_000.0)
_TRIANGLE = weights(2, 6, 3, scale=0.2)
_BIAS = np.array([0.05, -0.1, -3.5], np.float32)


def triangulation_model() -> Family:
    """Build the TriangulationModel test model.

    The model takes six features per receiver and a mask in which True marks padding. Its uncertainty output is the
    logarithm of the total variance.
    """
    columns: list[dict[str, Any]] = [
        {"name": "snr_db", "offset": -20, "scale": 80, "clip": [0, 1]},
        {"name": "psd_dbm_hz", "offset": -100, "scale": 30, "clip": [0, 1]},
        {"name": "freq_offset_hz", "offset": -50, "scale": 100, "clip": [0, 1]},
        {"name": "north_m", "offset": _TARGET_MEAN[0], "scale": _TARGET_STD[0]},
        {"name": "east_m", "offset": _TARGET_MEAN[1], "scale": _TARGET_STD[1]},
        {"name": "signal_present", "threshold_db": PRESENT_FROM_DB},
    ]
    contract = contract_of(
        level="dbm",
        receivers={"set": {"max": MOST, "keep": "strongest"}, "min_present": 1},
        inputs={
            "receiver_features": {"feature": "receiver_features", "axes": COLUMN_AXES, "columns": columns},
            "signal_mask": mask_input("absent"),
        },
        position={
            "output": "position",
            "frame": "enu_m",
            "origin": "centroid",
            "axes": ["north", "east"],
            "scale": list(_TARGET_STD),
            "offset": list(_TARGET_MEAN),
            "metres_per_degree": list(PLANE),
        },
        uncertainty={"output": "log_variance", "kind": "log_variance", "of": "total"},
    )
    graph = triangulation_graph(_TRIANGLE, ["batch", "receivers"])
    return Family("triangulation_model", contract, graph, MOST, _triangulation, _planar, 1e-5, in_dbm=True)


def triangulation_graph(factors: NDArray[np.float32], axes: list[str | int]) -> onnx.ModelProto:
    """Build the test model's ONNX graph from a (6, 3) weight matrix. `axes` gives the batch and receiver dimensions."""
    net = Net()
    present = net.column(net.op("Cast", net.op("Not", "signal_mask"), to=TensorProto.FLOAT))
    mean = masked_mean(net, "receiver_features", present)
    quality = net.op("Mul", present, net.part("receiver_features", 2, 0, 1))
    pull = masked_mean(net, net.part("receiver_features", 2, 3, 5), quality)
    net.op("Add", pull, net.linear(mean, factors[:, :2], _BIAS[:2]), into="position")
    net.linear(mean, factors[:, 2:], _BIAS[2:], into="log_variance")
    return net.model(
        "TriangulationModel",
        {
            "receiver_features": (TensorProto.FLOAT, [*axes, 6]),
            "signal_mask": (TensorProto.BOOL, axes),
        },
        {"position": 2, "log_variance": 1},
    )


def _triangulation(heard: Scene) -> Raw:
    return triangulated(triangulation_columns(heard), _TRIANGLE)


def triangulated(rows: Array, factors: NDArray[np.float32]) -> Raw:
    """Compute the graph's outputs in float64 from features of shape (receivers, 6)."""
    answer = rows.mean(axis=0) @ factors.astype(float) + _BIAS
    pull = rows[:, 0] @ rows[:, 3:5] / rows[:, 0].sum()
    return {"position": pull + answer[:2], "log_variance": answer[2:]}


def triangulation_columns(heard: Scene) -> Array:
    """Compute the triangulation model's input features, of shape (receivers, 6)."""
    origin = centroid(heard)
    rows = []
    for iq, place in zip(heard.iq, heard.places, strict=True):
        snr, density, offset = figures(iq, place.full_scale_dbm)
        scaled = np.clip([(snr + 20) / 80, (density + 100) / 30, (offset + 50) / 100], 0, 1)
        north = (place.latitude - origin[0]) * PLANE[0]
        east = (place.longitude - origin[1]) * PLANE[1]
        standard = ((north - _TARGET_MEAN[0]) / _TARGET_STD[0], (east - _TARGET_MEAN[1]) / _TARGET_STD[1])
        rows.append([*scaled, *standard, float(snr > PRESENT_FROM_DB)])
    return np.array(rows)


def _planar(raw: Raw, heard: Scene) -> Expected:
    north, east = raw["position"] * _TARGET_STD + _TARGET_MEAN
    latitude, longitude = centroid(heard)
    per_axis = np.exp(raw["log_variance"][0]) / 2
    covariance = np.diag([per_axis * _TARGET_STD[1] ** 2, per_axis * _TARGET_STD[0] ** 2])
    return Expected(latitude + north / PLANE[0], longitude + east / PLANE[1], covariance)

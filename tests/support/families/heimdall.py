"""A test model with the interface of HeimdallNet.

Its inputs are each receiver's IQ samples, signal statistics, position and id. Its output is an offset in degrees from
the centroid of the receivers.
"""

from collections.abc import Sequence

import numpy as np
import onnx
from onnx import TensorProto

from tests.support.families.arithmetic import (
    Net,
    centroid,
    contract_of,
    figures,
    mask_input,
    masked_mean,
    metres_per_degree,
    weights,
)
from tests.support.families.base import COLUMN_AXES, MOST, NETWORK, RECEIVER_AXES, Expected, Family, Raw, Scene

_LENGTH = 4096
_IDENTITIES = weights(3, MOST, 2, scale=0.1)
_SEEN = 2 + 6 + 3 + 2
_HEIMDALL_SCALE = [10.0, 10.0, 2e-3, 1e-3, 5e-6, 0.3, 0.3, 1.0, 0.3, 0.3, 1.0, 1.0, 1.0]
_HEIMDALL = weights(4, _SEEN, 4) * np.array(_HEIMDALL_SCALE, np.float32)[:, np.newaxis]
_HEIMDALL_BIAS = np.array([0.02, -0.03, -9.0, -8.5], np.float32)
HEIMDALL_TABLE = {place.name: 6 - i for i, place in enumerate(NETWORK)}
_STRANGER = 9


def heimdall_net(table: dict[str, int] | None = None) -> Family:
    """Build the HeimdallNet test model.

    The model has five inputs, including a mask in which True marks an active receiver. For each axis, its uncertainty
    output is the logarithm of the total squared error in degrees².

    Args:
        table: mapping from receiver name to numeric id. If None, receivers are numbered in order, as when the real
            model was trained.
    """
    place_columns = [{"name": "delta_lat"}, {"name": "delta_lon"}, {"name": "alt", "clip": [0, 0]}]
    columns = [{"name": "snr_db"}, {"name": "psd_dbm_hz"}, {"name": "freq_offset_hz"}, *place_columns]
    inputs = {
        "iq_data": {
            "feature": "iq",
            "axes": ["batch", "receiver", "iq", "sample"],
            "length": _LENGTH,
            "place": "start",
            "pad": "zeros",
        },
        "features": {"feature": "receiver_features", "axes": COLUMN_AXES, "columns": columns},
        "positions": {"feature": "receiver_positions", "axes": COLUMN_AXES, "columns": place_columns},
        "receiver_ids": {
            "feature": "receiver_ids",
            "dtype": "int64",
            "axes": RECEIVER_AXES,
        }
        | ({"table": "row"} if table is None else {"table": table, "unknown": _STRANGER}),
        "mask": mask_input("present"),
    }
    contract = contract_of(
        receivers={"set": {"max": MOST, "keep": "strongest"}, "min_present": 1},
        inputs=inputs,
        position={
            "output": "position",
            "frame": "delta_deg",
            "origin": "centroid",
            "axes": ["latitude", "longitude"],
        },
        uncertainty={"output": "uncertainty", "kind": "log_variance", "of": "total"},
    )

    def raw(heard: Scene) -> Raw:
        if table is None:
            return _heimdall(heard, range(len(heard.places)))
        return _heimdall(heard, [table.get(place.name, _STRANGER) for place in heard.places])

    return Family("heimdall_net", contract, _heimdall_graph(), MOST, raw, _relative, 1e-5)


def _heimdall_graph() -> onnx.ModelProto:
    net = Net()
    present = net.column(net.op("Cast", "mask", to=TensorProto.FLOAT))
    power, turning = _heard(net)
    named = net.op("Gather", net.constant(_IDENTITIES), "receiver_ids")
    seen = net.op("Concat", power, turning, "features", "positions", named, axis=2)
    answer = net.linear(masked_mean(net, seen, present), _HEIMDALL, _HEIMDALL_BIAS)
    pull = masked_mean(net, net.part("positions", 2, 0, 2), net.op("Mul", present, power))
    net.op("Add", pull, net.part(answer, 1, 0, 2), into="position")
    net.op("Identity", net.part(answer, 1, 2, 4), into="uncertainty")
    return net.model(
        "HeimdallNet",
        {
            "iq_data": (TensorProto.FLOAT, ["batch", "receivers", 2, "samples"]),
            "features": (TensorProto.FLOAT, ["batch", "receivers", 6]),
            "positions": (TensorProto.FLOAT, ["batch", "receivers", 3]),
            "receiver_ids": (TensorProto.INT64, ["batch", "receivers"]),
            "mask": (TensorProto.BOOL, ["batch", "receivers"]),
        },
        {"position": 2, "uncertainty": 2},
    )


def _heard(net: Net) -> tuple[str, str]:
    """Add nodes that compute each receiver's mean power and phase rate, both of shape (batch, receivers, 1)."""
    i, q = net.part("iq_data", 2, 0, 1), net.part("iq_data", 2, 1, 2)
    last = np.iinfo(np.int64).max
    power = net.op("Add", net.op("Mul", i, i), net.op("Mul", q, q))
    crossed = net.op("Mul", net.part(q, 3, 1, last), net.part(i, 3, 0, -1))
    back = net.op("Mul", net.part(i, 3, 1, last), net.part(q, 3, 0, -1))
    turned = net.op("Sub", crossed, back)
    return tuple(net.op("ReduceMean", tensor, axes=[3], keepdims=0) for tensor in (power, turned))


def _heimdall(heard: Scene, numbers: Sequence[int]) -> Raw:
    cut = np.zeros((len(heard.iq), _LENGTH), np.complex128)
    available = min(_LENGTH, heard.iq.shape[1])
    cut[:, :available] = heard.iq[:, :available]
    power = np.mean(np.abs(cut) ** 2, axis=1)
    turning = np.mean((cut[:, 1:] * cut[:, :-1].conj()).imag, axis=1)
    origin = centroid(heard)
    delta = np.array([[p.latitude - origin[0], p.longitude - origin[1], 0.0] for p in heard.places])
    measured = np.array([figures(iq, None) for iq in heard.iq])
    seen = np.column_stack([power, turning, measured, delta, delta, _IDENTITIES[list(numbers)]])
    answer = seen.mean(axis=0) @ _HEIMDALL.astype(float) + _HEIMDALL_BIAS
    return {"position": power @ delta[:, :2] / power.sum() + answer[:2], "uncertainty": answer[2:]}


def _relative(raw: Raw, heard: Scene) -> Expected:
    latitude, longitude = np.array(centroid(heard)) + raw["position"]
    north, east = np.exp(raw["uncertainty"]) / 2 * np.square(metres_per_degree(latitude))
    return Expected(latitude, longitude, np.diag([east, north]))

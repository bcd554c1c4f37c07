"""Build ONNX graphs from tensor operations, with generated names."""

from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any, Final

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

OPSET: Final = 17
IR_VERSION: Final = 8


class Graph:
    """A graph under construction. Each method adds a node and returns the name of its output."""

    def __init__(self) -> None:
        self.nodes: list[onnx.NodeProto] = []
        self.constants: list[onnx.TensorProto] = []
        self._numbers = count()
        self._known: dict[tuple[Any, ...], str] = {}

    def constant(self, value: Any, dtype: Any = np.float32) -> str:
        """Add a constant; equal ones are shared."""
        array = np.asarray(value, dtype)
        key = (array.dtype.str, array.shape, array.tobytes())
        if key not in self._known:
            self._known[key] = name = f"c{next(self._numbers)}"
            self.constants.append(numpy_helper.from_array(array, name))
        return self._known[key]

    def __call__(self, kind: str, *inputs: str, into: str | None = None, **attributes: Any) -> str:
        """Add a node."""
        name = into or f"t{next(self._numbers)}"
        self.nodes.append(helper.make_node(kind, inputs, [name], **attributes))
        return name

    def scaled(self, tensor: str, factor: float, offset: float = 0.0) -> str:
        """Multiply by one number and add another."""
        return self("Add", self("Mul", tensor, self.constant(factor)), self.constant(offset))

    def column(self, tensor: str, index: int) -> str:
        """Select one element of the last axis, and drop the axis."""
        return self("Gather", tensor, self.constant(index, np.int64), axis=-1)

    def stacked(self, *columns: str, into: str | None = None) -> str:
        """Stack tensors on a new last axis."""
        last = self.constant([-1], np.int64)
        return self("Concat", *(self("Unsqueeze", one, last) for one in columns), into=into, axis=-1)

    def total(self, tensor: str, axis: int = -1) -> str:
        """Sum over an axis, and keep the axis."""
        return self("ReduceSum", tensor, self.constant([axis], np.int64), keepdims=1)

    def at_least(self, tensor: str, minimum: float) -> str:
        """Clamp from below. Adding a tiny number instead could be removed by an optimiser."""
        return self("Max", tensor, self.constant(minimum))

    def model(
        self, name: str, inputs: Mapping[str, Sequence[int | str]], outputs: Mapping[str, Sequence[int | str]]
    ) -> onnx.ModelProto:
        """Return the finished model; inputs and outputs are float32 with these shapes."""
        given, returned = [
            [helper.make_tensor_value_info(n, TensorProto.FLOAT, shape) for n, shape in named.items()]
            for named in (inputs, outputs)
        ]
        body = helper.make_graph(self.nodes, name, given, returned, self.constants)
        return helper.make_model(body, opset_imports=[helper.make_opsetid("", OPSET)], ir_version=IR_VERSION)

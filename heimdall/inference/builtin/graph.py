"""Build ONNX graphs: node by node with `Graph`, or as formulas in double precision with `Symbol`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, Final

import numpy as np
import onnx
from numpy.typing import NDArray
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
        """Add a constant, reusing an existing one if it is equal."""
        array = np.asarray(value, dtype)
        key = (array.dtype.str, array.shape, array.tobytes())
        if key not in self._known:
            self._known[key] = name = f"c{next(self._numbers)}"
            self.constants.append(numpy_helper.from_array(array, name))
        return self._known[key]

    def name(self) -> str:
        """Return a new, unique tensor name."""
        return f"t{next(self._numbers)}"

    def __call__(self, kind: str, *inputs: str, into: str | None = None, **attributes: Any) -> str:
        """Add a node."""
        name = into or self.name()
        self.nodes.append(helper.make_node(kind, inputs, [name], **attributes))
        return name

    def scaled(self, tensor: str, factor: float, offset: float = 0.0) -> str:
        """Compute `tensor * factor + offset`."""
        return self("Add", self("Mul", tensor, self.constant(factor)), self.constant(offset))

    def column(self, tensor: str, index: int) -> str:
        """Select one element of the last axis, and drop the axis."""
        return self("Gather", tensor, self.constant(index, np.int64), axis=-1)

    def stacked(self, *columns: str, into: str | None = None) -> str:
        """Stack tensors on a new last axis."""
        last = self.constant([-1], np.int64)
        return self("Concat", *(self("Unsqueeze", column, last) for column in columns), into=into, axis=-1)

    def total(self, tensor: str, axis: int = -1) -> str:
        """Sum over an axis, and keep the axis."""
        return self("ReduceSum", tensor, self.constant([axis], np.int64), keepdims=1)

    def at_least(self, tensor: str, minimum: float) -> str:
        """Clamp a tensor from below. Unlike adding a tiny number, this cannot be removed by a graph optimiser."""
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


@dataclass(frozen=True, slots=True, eq=False)
class Symbol:
    """A tensor of a graph. Operators add nodes, and broadcast like numpy's; numbers and arrays become float64."""

    graph: Graph
    name: str

    __array_ufunc__ = None  # Makes numpy leave `array * symbol` to this class.

    def op(self, kind: str, *others: Operand, **attributes: Any) -> Symbol:
        """Add an ONNX node of type `kind`, with this tensor as its first input."""
        return Symbol(self.graph, self.graph(kind, self.name, *(self.of(other).name for other in others), **attributes))

    def of(self, value: Operand, dtype: Any = np.float64) -> Symbol:
        """Convert a number or array to a constant in this graph. A symbol is returned unchanged."""
        return value if isinstance(value, Symbol) else Symbol(self.graph, self.graph.constant(value, dtype))

    def integers(self, values: Any) -> Symbol:
        """Return an int64 constant in this graph."""
        return self.of(values, np.int64)

    def __add__(self, other: Operand) -> Symbol:
        return self.op("Add", other)

    def __sub__(self, other: Operand) -> Symbol:
        return self.op("Sub", other)

    def __rsub__(self, other: Operand) -> Symbol:
        return self.of(other) - self

    def __mul__(self, other: Operand) -> Symbol:
        return self.op("Mul", other)

    def __truediv__(self, other: Operand) -> Symbol:
        return self.op("Div", other)

    def __rtruediv__(self, other: Operand) -> Symbol:
        return self.of(other) / self

    def __matmul__(self, other: Operand) -> Symbol:
        return self.op("MatMul", other)

    def __lt__(self, other: Symbol | float) -> Symbol:
        return self.op("Less", other)

    def __gt__(self, other: Symbol | float) -> Symbol:
        return self.op("Greater", other)

    def __and__(self, other: Symbol) -> Symbol:
        return self.op("And", other)

    def __or__(self, other: Symbol) -> Symbol:
        return self.op("Or", other)

    def __invert__(self) -> Symbol:
        return self.op("Not")

    def squared(self) -> Symbol:
        """Return the element-wise square."""
        return self * self

    def sqrt(self) -> Symbol:
        """Return the element-wise square root."""
        return self.op("Sqrt")

    def at_least(self, minimum: Operand) -> Symbol:
        """Clamp from below."""
        return self.op("Max", minimum)

    def at_most(self, maximum: Operand) -> Symbol:
        """Clamp from above."""
        return self.op("Min", maximum)

    def where(self, true: Operand, false: Operand) -> Symbol:
        """Select `true` where this boolean tensor is true, and `false` elsewhere."""
        return self.op("Where", true, false)

    def double(self) -> Symbol:
        """Convert to float64."""
        return self.op("Cast", to=TensorProto.DOUBLE)

    def single(self, kind: str) -> Symbol:
        """Apply a function that ONNX Runtime has only in single precision."""
        return self.op("Cast", to=TensorProto.FLOAT).op(kind).double()

    def any(self) -> Symbol:
        """Return a scalar that says whether any element of this boolean tensor is true."""
        return self.double().op("ReduceSum", keepdims=0) > 0.0

    def sum(self, axis: int = -1) -> Symbol:
        """Sum over an axis, and keep the axis."""
        return self.op("ReduceSum", self.integers([axis]))

    def dot(self, other: Operand) -> Symbol:
        """Return the dot product of column vectors of shape (…, n, 1).

        The products are summed over the last two axes. This gives the same result as `sum(-2)`, but is ten times
        faster.
        """
        return (self * other).op("ReduceSum", self.integers([-2, -1]))

    def norm2(self) -> Symbol:
        """Return the squared length of each column of a matrix with three rows."""
        return self.of(np.ones((1, 3))) @ self.squared()

    def transposed(self) -> Symbol:
        """Swap the last two of four axes."""
        return self.permuted(0, 1, 3, 2)

    def permuted(self, *axes: int) -> Symbol:
        """Reorder the axes."""
        # The reshape changes nothing, but keeps ONNX Runtime from fusing this with a product that follows. Versions
        # 1.22 to 1.25 would then not load the graph, because they have the fused product only in single precision.
        return self.op("Transpose", perm=list(axes)).reshape(*[0] * len(axes))

    def reshape(self, *shape: int) -> Symbol:
        """Reshape the tensor. A size of 0 keeps that axis unchanged."""
        return self.op("Reshape", self.integers(shape))

    def take(self, indices: Sequence[int], axis: int = -2) -> Symbol:
        """Select the given indices along an axis."""
        return self.op("Gather", self.integers(indices), axis=axis)

    def split(self, *sizes: int, axis: int = -2) -> list[Symbol]:
        """Cut an axis into parts of these sizes."""
        names = [self.graph.name() for _ in sizes]
        self.graph.nodes.append(helper.make_node("Split", [self.name, self.integers(sizes).name], names, axis=axis))
        return [Symbol(self.graph, name) for name in names]

    def largest(self, count: Symbol) -> Symbol:
        """Return the indices of the `count` largest elements along the last axis."""
        names = [self.graph.name(), self.graph.name()]
        self.graph.nodes.append(helper.make_node("TopK", [self.name, count.name], names))
        return Symbol(self.graph, names[1])

    def output(self, name: str) -> None:
        """Make this an output of the graph, as float32 with one row per item."""
        self.op("Flatten").op("Cast", into=name, to=TensorProto.FLOAT)


Operand = Symbol | float | NDArray[Any]


def concat(first: Symbol, *others: Operand, axis: int = -2) -> Symbol:
    """Join tensors along an axis."""
    return first.op("Concat", *others, axis=axis)


def loop(
    body: Callable[..., tuple[Symbol, Sequence[Symbol]]],
    state: Sequence[Symbol],
    limit: int,
    start: Symbol | None = None,
) -> list[Symbol]:
    """Add an ONNX loop that runs `body` at most `limit` times, and return its final state.

    Args:
        body: takes the iteration number and the state, and returns whether to continue and the next state.
        state: the initial state, as float64 tensors.
        limit: maximum number of iterations.
        start: a condition for running the first iteration. By default, it always runs.
    """
    graph = state[0].graph
    outer, graph.nodes = graph.nodes, []
    given = [Symbol(graph, graph.name()) for _ in range(len(state) + 2)]
    going, following = body(given[0].double(), *given[2:])
    returned = [symbol.op("Identity") for symbol in (going, *following)]
    types = [TensorProto.INT64, TensorProto.BOOL, *[TensorProto.DOUBLE] * len(state)]
    inputs, outputs = (
        [
            helper.make_tensor_value_info(symbol.name, kind, None if kind == TensorProto.DOUBLE else [])
            for symbol, kind in zip(symbols, kinds, strict=True)
        ]
        for symbols, kinds in ((given, types), (returned, types[1:]))
    )
    inner, graph.nodes = helper.make_graph(graph.nodes, graph.name(), inputs, outputs), outer
    arguments = [graph.constant(limit, np.int64), graph.constant(True, np.bool_) if start is None else start.name]
    names = [graph.name() for _ in state]
    graph.nodes.append(helper.make_node("Loop", [*arguments, *(symbol.name for symbol in state)], names, body=inner))
    return [Symbol(graph, name) for name in names]


def compact(graph: onnx.GraphProto) -> None:
    """Remove repeated and unused nodes, and shorten the tensors' names. The graph is then smaller, and loads faster."""
    _merge_equal_nodes(graph, {})
    _remove_unused_nodes(graph)


def _bodies(node: onnx.NodeProto) -> list[onnx.GraphProto]:
    return [attribute.g for attribute in node.attribute if attribute.HasField("g")]


def _merge_equal_nodes(graph: onnx.GraphProto, renamed: dict[str, str]) -> None:
    """Let every node read the first of several equal results. `renamed` maps each tensor to its new name."""
    first: dict[tuple[Any, ...], Sequence[str]] = {}
    outputs = {output.name for output in graph.output}
    for node in graph.node:
        node.input[:] = [renamed.get(name, name) for name in node.input]
        for body in _bodies(node):
            _merge_equal_nodes(body, renamed)
        key = (node.op_type, *node.input, *(attribute.SerializeToString() for attribute in node.attribute))
        for index, name in enumerate(node.output):
            node.output[index] = name if name in outputs else np.base_repr(len(renamed), 36)
            renamed[name] = first.setdefault(key, node.output)[index]


def _remove_unused_nodes(graph: onnx.GraphProto) -> set[str]:
    """Remove the nodes that no output depends on, and return the names that the others read."""
    needed = {output.name for output in graph.output}
    for index in reversed(range(len(graph.node))):
        node = graph.node[index]
        if needed.isdisjoint(node.output):
            del graph.node[index]
        else:
            needed.update(node.input, *map(_remove_unused_nodes, _bodies(node)))
    return needed

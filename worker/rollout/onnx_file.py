"""Inspect an ONNX file without ONNX Runtime, and without reading its weights.

Files are inspected first because ONNX Runtime would open any external files that a model refers to.
"""

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import onnx
from google.protobuf.message import Message
from numpy import dtype
from onnx.external_data_helper import load_external_data_for_tensor

from heimdall.inference.model.graph import Size, Tensor
from worker.rollout.onnx_skeleton import read_skeleton

_DEFAULT_DOMAINS: Final = ("", "ai.onnx")
_PARAMETER_SIZE: Final = 16
"""The most numbers in a tensor that may be an operator's parameter, such as a shape, the axes or the scales."""
_INDICES_SIZE: Final = 4096
"""The same for a tensor of int64, which may also hold the many lengths of a `Split`."""


@dataclass(frozen=True, slots=True)
class OnnxFile:
    """The structure of an ONNX file.

    Attributes:
        opset: opset version of the standard operators, or None if the file specifies none.
        weights: the location of each file of external weights, with the number of bytes that it must at least have.
        has_external_parameters: whether ONNX Runtime needs `embed_parameters` to load it.
        operators: the operator types that the graph uses.
        has_float16: whether the graph has float16 weights or casts.
    """

    inputs: list[Tensor]
    outputs: list[Tensor]
    ir_version: int = 0
    producer: str = ""
    opset: int | None = None
    metadata: dict[str, str] = field(default_factory=dict)
    weights: dict[str, int] = field(default_factory=dict)
    has_external_parameters: bool = False
    operators: frozenset[str] = frozenset()
    has_float16: bool = False


def read_onnx(path: Path) -> OnnxFile:
    """Read a file's structure.

    Raises:
        ValueError: it is not an ONNX model.
        OSError: it cannot be read.
    """
    model = read_skeleton(path)
    if not model.ir_version or not model.graph.output:
        raise ValueError("it has no ir_version, or no graph with outputs")
    # Up to IR version 3, weights are also listed as inputs.
    weights = {weight.name for weight in model.graph.initializer}
    tensors = [part for part in _parts(model) if isinstance(part, onnx.TensorProto)]
    nodes = [part for part in _parts(model) if isinstance(part, onnx.NodeProto)]
    types = {tensor.data_type for tensor in tensors}
    types |= {attribute.i for node in nodes if node.op_type == "Cast" for attribute in node.attribute}
    return OnnxFile(
        ir_version=model.ir_version,
        producer=model.producer_name,
        opset=next((opset.version for opset in model.opset_import if opset.domain in _DEFAULT_DOMAINS), None),
        inputs=[_tensor(value) for value in model.graph.input if value.name not in weights],
        outputs=[_tensor(value) for value in model.graph.output],
        metadata={entry.key: entry.value for entry in model.metadata_props},
        weights={location: size for location, size in _files_of(tensors).items() if location != path.name},
        has_external_parameters=any(map(_is_external_parameter, tensors)),
        operators=frozenset(node.op_type for node in nodes),
        has_float16=onnx.TensorProto.FLOAT16 in types,
    )


def structure_of(path: Path) -> OnnxFile:
    """Read a file's structure, which is empty if it is no model. Whoever loads it then says what is wrong with it."""
    try:
        return read_onnx(path)
    except ValueError:
        return OnnxFile([], [])


def embed_parameters(graph: Path) -> bytes:
    """Return a graph with its smallest external tensors inside, because shape inference cannot read other files.

    Exporters leave such tensors in the graph, unless they were told otherwise, as with `size_threshold=0`.

    Raises:
        ValueError: one of them cannot be read.
    """
    model = onnx.load(str(graph), format="protobuf", load_external_data=False)
    for part in _parts(model):
        if isinstance(part, onnx.TensorProto) and _is_external_parameter(part):
            try:
                load_external_data_for_tensor(part, str(graph.parent))
            except onnx.checker.ValidationError as error:
                raise ValueError(str(error)) from error
            part.ClearField("data_location")
            part.ClearField("external_data")
    return bytes(model.SerializeToString())


def node_domains(model: onnx.ModelProto) -> set[str]:
    """Return the operator sets that a model's nodes use, including those in nested graphs."""
    return {part.domain for part in _parts(model) if isinstance(part, onnx.NodeProto)}


def _tensor(value: onnx.ValueInfoProto) -> Tensor:
    if not value.type.HasField("tensor_type"):
        return Tensor(value.name, "no tensor", None)
    kind = value.type.tensor_type
    shape = tuple(_size(dim) for dim in kind.shape.dim) if kind.HasField("shape") else None
    return Tensor(value.name, _dtype(kind.elem_type), shape)


def _size(dim: Any) -> Size:
    return dim.dim_value if dim.dim_value > 0 else dim.dim_param or None


def _dtype(elem_type: int) -> str:
    try:
        return dtype(onnx.helper.tensor_dtype_to_np_dtype(elem_type)).name
    except KeyError, TypeError:
        return f"type {elem_type}"


def _parts(message: Message) -> Iterator[Message]:
    """Yield every protobuf message in a model, descending into nested graphs, functions and sparse tensors."""
    yield message
    if isinstance(message, onnx.TensorProto):
        return
    for description, value in message.ListFields():
        if description.message_type is not None:
            for inner in [value] if isinstance(value, Message) else value:
                yield from _parts(inner)


def _is_external(tensor: onnx.TensorProto) -> bool:
    return tensor.data_location == onnx.TensorProto.EXTERNAL or bool(tensor.external_data)


def _is_external_parameter(tensor: onnx.TensorProto) -> bool:
    most = _INDICES_SIZE if tensor.data_type == onnx.TensorProto.INT64 else _PARAMETER_SIZE
    return _is_external(tensor) and math.prod(tensor.dims) <= most


def _files_of(tensors: Iterable[onnx.TensorProto]) -> dict[str, int]:
    """Return how far the external tensors reach into each of their files."""
    ends: dict[str, int] = {}
    for tensor in tensors:
        if _is_external(tensor):
            place = {entry.key: entry.value for entry in tensor.external_data}
            location, end = place.get("location", ""), int(place.get("offset") or 0) + int(place.get("length") or 0)
            ends[location] = max(ends.get(location, 0), end)
    return ends

"""Inspect an ONNX file without ONNX Runtime, and embed external weights into it.

Files are inspected first because ONNX Runtime would open any external files that a model refers to.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import onnx
from google.protobuf.message import DecodeError, EncodeError, Message
from numpy import dtype

from heimdall.inference.model.graph import Size, Tensor

_DEFAULT_DOMAINS: Final = ("", "ai.onnx")


@dataclass(frozen=True, slots=True)
class OnnxFile:
    """The structure of an ONNX file.

    Attributes:
        opset: opset version of the standard operators, or None if the file specifies none.
        external: the name and file of each tensor that is stored externally.
        operators: the operator types that the graph uses.
        has_float16: whether the graph has float16 weights or casts.
    """

    inputs: list[Tensor]
    outputs: list[Tensor]
    ir_version: int = 0
    producer: str = ""
    opset: int | None = None
    metadata: dict[str, str] = field(default_factory=dict)
    external: list[tuple[str, str]] = field(default_factory=list)
    operators: frozenset[str] = frozenset()
    has_float16: bool = False


def read_onnx(path: Path) -> OnnxFile:
    """Read a file's structure.

    Raises:
        ValueError: it is not an ONNX model.
        OSError: it cannot be read.
    """
    try:
        # Without a format, the name decides: `.json` and `.textproto` would be read as text.
        model = onnx.load(str(path), format="protobuf", load_external_data=False)
    except (DecodeError, UnicodeDecodeError) as error:
        raise ValueError(str(error)) from None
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
        external=[_place(tensor) for tensor in tensors if _is_external(tensor)],
        operators=frozenset(node.op_type for node in nodes),
        has_float16=onnx.TensorProto.FLOAT16 in types,
    )


def embed_weights(model: Path, whole: Path) -> None:
    """Write a self-contained copy of a model to the path `whole`, embedding its external weights.

    The weight files must be in the model's folder or a subfolder.

    Raises:
        ValueError: a file of weights is missing, damaged or elsewhere, or the result exceeds 2 GiB.
    """
    try:
        loaded = onnx.load(str(model), format="protobuf")
        onnx.save_model(loaded, str(whole), format="protobuf", save_as_external_data=False)
    except (OSError, EncodeError, onnx.checker.ValidationError) as error:
        raise ValueError(str(error)) from error
    if any(isinstance(part, onnx.TensorProto) and _is_external(part) for part in _parts(loaded)):
        raise ValueError("some tensors, such as sparse ones, remain in other files")


def node_domains(model: onnx.ModelProto) -> set[str]:
    """Return the operator sets that a model's nodes use, including those in nested graphs."""
    return {part.domain for part in _parts(model) if isinstance(part, onnx.NodeProto)}


def external_data(file: OnnxFile) -> str:
    """Describe which of a model's tensors are stored in external files."""
    places = sorted({location for _, location in file.external})
    return f"{len(file.external)} tensors, such as {file.external[0][0]!r}, are in other files: {', '.join(places[:3])}"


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


def _place(tensor: onnx.TensorProto) -> tuple[str, str]:
    entries = {entry.key: entry.value for entry in tensor.external_data}
    return tensor.name, entries.get("location", "an unnamed file")

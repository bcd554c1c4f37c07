"""Check a model contract against the names, types, ranks and fixed sizes of its ONNX graph's tensors."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import prod
from typing import Final, assert_never

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import (
    Input,
    IqInput,
    LogMelInput,
    ReceiverFeaturesInput,
    ReceiverIdsInput,
    ReceiverMaskInput,
    ReceiverPositionsInput,
)
from heimdall.inference.model.outputs import expected_components

Size = int | str | None
"""Size of an axis: fixed, named, or unknown."""
_REAL: Final = ("float32", "float64", "float16")
_PAIR: Final = 2
_SET_BY: Final = {
    "receiver": "receivers (slots, or set/max)",
    "mel": "n_mels, or the order of axes",
    "frame": "frames/count, or the order of axes",
    "sample": "length, or the order of axes",
    "column": "the number of columns, or the order of axes",
    "iq": "the order of axes (the axis `iq` has the size 2)",
}


@dataclass(frozen=True, slots=True)
class Tensor:
    """An input or output of a graph.

    Attributes:
        dtype: numpy's name of the element type; another description if numpy has none.
        shape: None if unknown.
    """

    name: str
    dtype: str
    shape: tuple[Size, ...] | None

    def __str__(self) -> str:
        """Format the tensor as in `mel_spectrogram float32 [batch, 3, 128, 32]`."""
        sizes = "?" if self.shape is None else ", ".join("?" if size is None else str(size) for size in self.shape)
        return f"{self.name} {self.dtype} [{sizes}]"


@dataclass(frozen=True, slots=True)
class Difference:
    """A mismatch between a contract and its graph, with advice on how to correct it."""

    found: str
    remedy: str


def differences(inputs: Sequence[Tensor], outputs: Sequence[Tensor], contract: ModelContract) -> Iterator[Difference]:
    """Yield every difference between a contract and a graph with these inputs and outputs."""
    graph = {tensor.name: tensor for tensor in inputs}
    for name in sorted(contract.inputs.keys() - graph.keys()):
        yield Difference(f"the graph has no input {name!r}; its inputs are {names(inputs)}", f"rename inputs/{name}")
    for name in sorted(graph.keys() - contract.inputs.keys()):
        remedy = f"describe it in the contract's inputs/{name}, or export the graph without it"
        yield Difference(f"the contract does not describe the graph's input {graph[name]}", remedy)
    for name, bound in contract.inputs.items():
        if name in graph:
            yield from _of_input(bound, graph[name], contract)
    for name, wanted in _read(contract):
        yield from _of_output(name, wanted, outputs)


def names(tensors: Sequence[Tensor]) -> str:
    """Format tensors as a comma-separated list for messages."""
    return ", ".join(map(str, tensors)) or "none"


def axis_sizes(bound: Input, capacity: int) -> dict[str, int]:
    """Return the size that the contract defines for each axis of an input."""
    sizes = {"receiver": capacity, "iq": _PAIR}
    match bound:
        case LogMelInput():
            return sizes | {"mel": bound.n_mels} | ({"frame": bound.frames.count} if bound.frames else {})
        case IqInput():
            return sizes | {"sample": bound.length}
        case ReceiverFeaturesInput() | ReceiverPositionsInput():
            return sizes | {"column": len(bound.columns)}
        case ReceiverIdsInput() | ReceiverMaskInput():
            return sizes
        case unknown:
            assert_never(unknown)


def _of_input(bound: Input, tensor: Tensor, contract: ModelContract) -> Iterator[Difference]:
    where = f"inputs/{tensor.name}"
    if bound.dtype != tensor.dtype:
        remedy = f"set the dtype to {tensor.dtype!r}, or export the graph with the contract's dtype"
        yield Difference(f"{where}/dtype is {bound.dtype}, but the graph takes {tensor.dtype}", remedy)
    if tensor.shape is None:
        return
    if len(tensor.shape) != len(bound.axes):
        found = f"{where}/axes has {len(bound.axes)} entries ({', '.join(bound.axes)}), but the graph takes {tensor}"
        yield Difference(found, "list the graph's axes, in their order")
        return
    sizes = axis_sizes(bound, contract.capacity)
    for axis, size in zip(bound.axes, tensor.shape, strict=True):
        if not isinstance(size, int):
            continue
        if axis == "batch":
            if size == contract.max_batch == 1:
                continue  # The contract states that the graph takes one item at a time.
            found = f"{where} has a fixed batch of {size} in the graph, so jobs cannot be batched"
            remedy = "export with a dynamic batch axis (dynamic_axes or dynamic_shapes of the exporter)"
            yield Difference(found, remedy if size != 1 else f"{remedy}, or set max_batch to 1 in the contract")
        elif sizes.get(axis, size) != size:
            found = f"{where}: the axis `{axis}` has the size {size} in the graph, but {sizes[axis]} in the contract"
            yield Difference(found, f"correct {_SET_BY[axis]}")


def _read(contract: ModelContract) -> Iterator[tuple[str, tuple[str, tuple[int, ...]]]]:
    """Yield the name, description and allowed per-item sizes of each output that the contract reads."""
    yield contract.position.output, ("position", (_PAIR,))
    if (uncertainty := contract.uncertainty).output is not None:
        yield uncertainty.output, (f"uncertainty ({uncertainty.kind})", expected_components(contract))
    if contract.confidence:
        yield contract.confidence.output, ("confidence", (1,))
    sizes = {"height": (_PAIR,), "second_position": tuple(_PAIR + size for size in expected_components(contract))}
    for field, name in contract.details.outputs.items():
        yield name, (f"details ({field})", sizes.get(field, (contract.capacity,)))
    for check in contract.checks:
        if check.output:
            yield check.output, (f"checks ({check.flag})", (1,))


def _of_output(name: str, wanted: tuple[str, tuple[int, ...]], outputs: Sequence[Tensor]) -> Iterator[Difference]:
    what, components = wanted
    tensor = next((tensor for tensor in outputs if tensor.name == name), None)
    if tensor is None:
        found = (
            f"the contract reads the {what} from {name!r}, but the graph has no such output; its outputs are "
            f"{names(outputs)}"
        )
        yield Difference(found, f"name the right output in the contract's section `{what.split()[0]}`")
        return
    if tensor.dtype not in _REAL:
        yield Difference(f"the output for the {what} does not contain real numbers ({tensor})", "export it as float32")
    got = _components(tensor)
    if got is not None and got not in components:
        found = (
            f"the output for the {what} has {got} numbers per item, but must have {' or '.join(map(str, components))} "
            f"({tensor})"
        )
        yield Difference(found, "correct the contract (uncertainty/kind, or the output), or the export")


def _components(tensor: Tensor) -> int | None:
    """Return a tensor's number of elements per batch item, or None if that is not fixed."""
    sizes = (tensor.shape or (None, None))[1:]
    fixed = [size for size in sizes if isinstance(size, int)]
    return prod(fixed) if len(fixed) == len(sizes) else None

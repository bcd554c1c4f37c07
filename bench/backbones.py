"""The convolutional networks of the benchmarks' models, with random weights."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import helper

Constants = dict[str, NDArray[np.generic]]

_RESNET_CHANNELS: Final = (64, 64, 128, 128, 256, 256, 512, 512)
_CONVNEXT_STAGES: Final = ((192, 3), (384, 3), (768, 27), (1536, 3))
"""The channels and blocks of each stage of ConvNeXt-Large (Liu et al., "A ConvNet for the 2020s", 2022)."""
_EXPANSION: Final = 4
_LAYER_SCALE: Final = 0.1
_TO_LAST, _TO_FIRST = [0, 2, 3, 1], [0, 3, 1, 2]
"""The permutations that move the channels to the last axis, and back."""


@dataclass(slots=True)
class _Layers:
    """Collects the nodes and weights of a network. Each method returns the name of its output."""

    constants: Constants
    rng: np.random.Generator
    nodes: list[onnx.NodeProto] = field(default_factory=list)

    def node(self, operator: str, *inputs: str, **attributes: Any) -> str:
        self.nodes.append(helper.make_node(operator, inputs, [f"step{len(self.nodes)}"], **attributes))
        return f"step{len(self.nodes) - 1}"

    def constant(self, values: Any) -> str:
        name = f"constant{len(self.constants)}"
        self.constants[name] = np.asarray(values, np.float32)
        return name

    def weights(self, shape: tuple[int, ...], fan_in: int) -> str:
        return self.constant(self.rng.standard_normal(shape, np.float32) / np.float32(fan_in**0.5))

    def convolved(self, source: str, before: int, after: int, size: int, **attributes: Any) -> str:
        return self.node("Conv", source, self.weights((after, before, size, size), before * size**2), **attributes)

    def dense(self, source: str, before: int, after: int) -> str:
        product = self.node("MatMul", source, self.weights((before, after), before))
        return self.node("Add", product, self.weights((after,), before))

    def normalised(self, source: str, channels: int) -> str:
        """Move the channels to the last axis, and normalise over them."""
        last = self.node("Transpose", source, perm=_TO_LAST)
        return self.node("LayerNormalization", last, self.constant(np.ones(channels)), epsilon=1e-6)

    def gelu(self, source: str) -> str:
        erf = self.node("Erf", self.node("Div", source, self.constant(2**0.5)))
        return self.node("Mul", self.node("Mul", source, self.node("Add", erf, self.constant(1))), self.constant(0.5))


@dataclass(frozen=True, slots=True)
class Backbone:
    """A network that turns spectrograms into feature maps.

    Attributes:
        channels: the number of its maps.
        build: adds its layers for an input with the given number of channels, and returns the name of its maps.
    """

    channels: int
    build: Callable[[_Layers, str, int], str]

    def nodes(self, receivers: int, constants: Constants, rng: np.random.Generator) -> list[onnx.NodeProto]:
        """Return nodes that read the tensor `log_mel`, and produce the tensor `maps`, of shape (B, 1, channels, n)."""
        layers = _Layers(constants, rng)
        maps = self.build(layers, "log_mel", receivers)
        constants["per_channel"] = np.array([0, 1, self.channels, -1], np.int64)
        return [*layers.nodes, helper.make_node("Reshape", [maps, "per_channel"], ["maps"])]


def _resnet(layers: _Layers, source: str, channels: int) -> str:
    """Add a ResNet-18, with its normalisation folded into the weights."""

    def convolved(source: str, before: int, after: int, size: int, stride: int = 1) -> str:
        return layers.convolved(source, before, after, size, strides=[stride] * 2, pads=[size // 2] * 4)

    stem = layers.node("Relu", convolved(source, channels, _RESNET_CHANNELS[0], 7, 2))
    maps = layers.node("MaxPool", stem, kernel_shape=[3, 3], strides=[2, 2], pads=[1] * 4)
    for before, after in pairwise((_RESNET_CHANNELS[0], *_RESNET_CHANNELS)):
        inner = convolved(layers.node("Relu", convolved(maps, before, after, 3, after // before)), after, after, 3)
        shortcut = maps if before == after else convolved(maps, before, after, 1, 2)
        maps = layers.node("Relu", layers.node("Add", inner, shortcut))
    return maps


def _convnext(layers: _Layers, source: str, channels: int) -> str:
    """Add a ConvNeXt-Large, which has 785 MB of weights."""

    def normalised(source: str, channels: int) -> str:
        return layers.node("Transpose", layers.normalised(source, channels), perm=_TO_FIRST)

    before = _CONVNEXT_STAGES[0][0]
    maps = normalised(layers.convolved(source, channels, before, 4, strides=[4, 4]), before)
    for after, blocks in _CONVNEXT_STAGES:
        if after != before:
            maps = layers.convolved(normalised(maps, before), before, after, 2, strides=[2, 2])
        for _ in range(blocks):
            maps = _convnext_block(layers, maps, after)
        before = after
    return normalised(maps, before)


def _convnext_block(layers: _Layers, source: str, channels: int) -> str:
    spatial = layers.convolved(source, 1, channels, 7, pads=[3] * 4, group=channels)
    wide = layers.gelu(layers.dense(layers.normalised(spatial, channels), channels, _EXPANSION * channels))
    mixed = layers.node("Transpose", layers.dense(wide, _EXPANSION * channels, channels), perm=_TO_FIRST)
    return layers.node("Add", source, layers.node("Mul", mixed, layers.constant(_LAYER_SCALE)))


RESNET_18: Final = Backbone(_RESNET_CHANNELS[-1], _resnet)
CONVNEXT_LARGE: Final = Backbone(_CONVNEXT_STAGES[-1][0], _convnext)

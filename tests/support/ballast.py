"""Give the test graphs large weights, which take part in the position."""

import numpy as np
import onnx
from onnx import helper, numpy_helper

BALLAST = 0.25
"""The value of every weight. The position moves north by `DEGREES_PER_UNIT` for each unit that their mean differs."""
DEGREES_PER_UNIT = 1.0


def with_ballast(width, layers=1):
    """Return a change to a graph that adds `layers` matrices of `width` x `width` floats, and keeps its outputs."""

    def change(model):
        graph = model.graph
        next(node for node in graph.node if "position" in node.output).output[0] = "ballast_light"
        constants = {
            "ballast_nothing": np.zeros((2, width)),
            "ballast_share": np.full(width, 1 / width),
            "ballast_usual": np.array(BALLAST),
            "ballast_north": np.stack([np.full(width, DEGREES_PER_UNIT / width), np.zeros(width)], axis=1),
        }
        graph.node.extend(
            [
                helper.make_node("MatMul", ["ballast_light", "ballast_nothing"], ["ballast_zeros"]),
                helper.make_node("Add", ["ballast_zeros", "ballast_share"], ["ballast_row"]),
            ]
        )
        for layer in range(layers):
            constants[f"ballast{layer}"] = np.full((width, width), BALLAST)
            constants[f"ballast{layer}"][layer, 0] += 2**-20  # Equal tensors might be merged.
            graph.node.extend(
                [
                    helper.make_node("MatMul", ["ballast_row", f"ballast{layer}"], [f"mean{layer}"]),
                    helper.make_node("Sub", [f"mean{layer}", "ballast_usual"], [f"excess{layer}"]),
                ]
            )
        graph.node.extend(
            [
                helper.make_node("Sum", [f"excess{layer}" for layer in range(layers)], ["ballast_excess"]),
                helper.make_node("MatMul", ["ballast_excess", "ballast_north"], ["ballast_shift"]),
                helper.make_node("Add", ["ballast_light", "ballast_shift"], ["position"]),
            ]
        )
        graph.initializer.extend(numpy_helper.from_array(v.astype(np.float32), name) for name, v in constants.items())
        return model

    return change


def save_split(model, path, location="weights.bin"):
    """Save a model with its large weights in a file of their own, as exporters do."""
    onnx.save(model, path, save_as_external_data=True, location=location)
    return path

"""Find Fourier transforms whose length is not a power of two.

ONNX Runtime computes them by Bluestein's algorithm. In float32, its largest error is about 1e-6 of the spectrum's root
mean square, times the length.
"""

from typing import Final

import onnx

from heimdall.inference.features.tensors import Tensors
from heimdall_apps.cli.commands.model.check.probe import Probe
from heimdall_apps.cli.commands.model.check.report import Report

LONG: Final = 1000
"""Length from which on a transform deserves a warning even if nothing fails. Its error is then about 0.1 %."""
NOTICEABLE: Final = 100
"""Length from which on the error can exceed a golden vector's default tolerance."""
_AXIS_AS_INPUT: Final = 20
"""The opset in which a DFT's axis became an input, with another default."""


def check_dft(probe: Probe, feed: Tensors, shortest: int, report: Report) -> None:
    """Warn of transforms of at least this length. Shapes may be dynamic, so the graph is run. `probe` is changed."""
    nodes = [node for node in probe.model.graph.node if node.op_type in {"DFT", "STFT"}]
    if not nodes:
        return
    names = [name for node in nodes for name in node.input if name]
    values = dict(zip(names, probe.session_showing(names).run(names, feed), strict=True))
    lengths = {_length(node, values, probe.opset) for node in nodes}
    if odd := sorted(length for length in lengths if length >= shortest and length.bit_count() > 1):
        report.warn(
            "DFT",
            f"the graph has a DFT of {' and '.join(f'{length:,}' for length in odd)} points, which is not a power of "
            "two. ONNX Runtime computes it up to a hundred times slower than scipy, and in float32 it is inexact: by "
            "0.2 % at 2,000 points, and by 5 % at 48,000",
            f"crop or pad to a power of two, such as {1 << odd[-1].bit_length():,}, both in training and in the graph",
            lengths=odd,
        )


def _length(node: onnx.NodeProto, values: Tensors, opset: int) -> int:
    inputs = [*node.input, "", ""]  # Optional inputs are empty, or left off.
    if node.op_type == "STFT":
        window, frame_length = inputs[2:4]
        return len(values[window]) if window else int(values[frame_length].item())
    signal, length, axis = inputs[:3]
    if length:
        return int(values[length].item())
    given = {attribute.name: attribute.i for attribute in node.attribute}
    default_axis = given.get("axis", 1 if opset < _AXIS_AS_INPUT else -2)
    size: int = values[signal].shape[int(values[axis].item()) if axis else default_axis]
    return 2 * (size - 1) if given.get("inverse") and given.get("onesided") else size

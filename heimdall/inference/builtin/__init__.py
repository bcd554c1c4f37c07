"""The built-in model: an ONNX graph that computes a position from times of arrival at receivers anywhere."""

from pathlib import Path
from typing import Final

BUILTIN: Final = Path(__file__).with_name("builtin.onnx")
"""The model file, with its contract and golden vectors. `python -m heimdall.inference.builtin.export` writes it."""

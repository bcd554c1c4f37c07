"""Make the golden vectors of a quantised model.

Another processor or provider computes the features and the float layers with other last bits. That flips the rounding
of a few activations, and each flip causes more in the next layer. The outputs can thus differ by as much as quantising
itself has changed them, so the tolerances follow from that measured change.
"""

import base64
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from heimdall.inference.contract.document import Golden
from heimdall.inference.model.golden import with_features_version
from heimdall.inference.model.model import Model
from heimdall.inputs.files.reading import DEFAULT_BODY_BYTES
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.iq import sample_bytes
from heimdall_apps.cli.commands.model.inputs import Document
from heimdall_apps.cli.commands.model.quantize.comparison import Pair, rounding_errors, tolerance

VECTORS: Final = 2
"""Number of golden vectors. Each adds a recording to the model file."""
_RTOL: Final = 1e-5
_ATOL: Final = 1e-6
"""Tolerances for ordinary rounding, which matter for an output that quantising does not change."""


def golden_vectors(model: Model, captures: Sequence[Capture], pairs: Sequence[Pair]) -> list[Document]:
    """Return a golden vector for each capture, with the quantised model's outputs.

    Args:
        pairs: the answers of both models on the held-out recordings.
    """
    tolerances = {
        name: {"rtol": _RTOL, "atol": _ATOL + tolerance(rounding_errors(pairs, name))}
        for name in model.contract.outputs
    }
    return [_vector(model, capture) | {"tolerances": tolerances} for capture in captures]


def _vector(model: Model, capture: Capture) -> Document:
    fitting = DEFAULT_BODY_BYTES // (sample_bytes(capture.datatype) * capture.num_channels)
    part = capture.part(0, max(fitting, model.contract.samples_at(capture.sample_rate)))
    job: Document = {
        "sigmf": with_features_version(replace(part, description={}).metadata()),
        "body": base64.b64encode(part.body()).decode(),
    }
    every: Document = {name: [] for name in model.contract.outputs}
    outputs, _, _ = model.reproduce(Golden.model_validate(job | {"expected": every}))
    return job | {"expected": {name: values.tolist() for name, values in outputs.items()}}

"""Fuzz target for parsing a model contract, and setting up feature extraction and job validation from it."""

import json
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, Final, cast

from shapely.errors import ShapelyError

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import METADATA_KEY, ModelContract
from heimdall.inference.contract.inputs import LogMelInput
from heimdall.inference.contract.receivers import slot_receivers
from heimdall.inference.features.tensors import FeaturePlan
from heimdall.inference.model.admission import Admission
from heimdall.inference.model.loading import read_contract
from heimdall.inference.model.session import OnnxSession
from tests.fuzz.documents import recording_contract, slots_contract
from tests.fuzz.mutations import valid_or_spoiled
from tests.fuzz.target import REFUSED, TAKEN, Target

_NOWHERE: Final = Path("/nonexistent/model.onnx")
_MAX_FILTERS: Final = 300_000
"""Size of the largest mel filterbank that the fuzzer builds.

Larger filterbanks cannot harm a worker, which first builds them in a validation subprocess with time and memory limits.
"""


@dataclass
class _Graph:
    """A stand-in for an ONNX session that provides only the model's metadata."""

    metadata: dict[str, str]


def run(data: bytes) -> str:
    """Parse the input as a model file's contract, then set up feature extraction and job validation from it."""
    graph = _Graph({METADATA_KEY: data.decode(errors="replace")})
    try:
        contract, _ = read_contract(_NOWHERE, cast("OnnxSession", graph))
    except ModelRejected:
        return REFUSED
    assert contract.capacity >= contract.receivers.min_present
    assert contract.required_samples >= 1
    assert contract.outputs
    assert len(slot_receivers(contract.receivers)) in {0, contract.capacity}
    assert contract.needs_positions in {True, False}
    assert contract.needs_center_frequency in {True, False}
    return _plan(contract)


def _plan(contract: ModelContract) -> str:
    try:
        Admission(contract)
        if _filters(contract) <= _MAX_FILTERS:
            FeaturePlan(contract)
    except ValueError, ShapelyError:  # `load_version` converts these to a rejection.
        return REFUSED
    return TAKEN


def _filters(contract: ModelContract) -> int:
    return sum(bound.n_fft * bound.n_mels for bound in contract.inputs.values() if isinstance(bound, LogMelInput))


def _document(rng: Random) -> dict[str, Any]:
    return rng.choice((recording_contract, slots_contract))(rng)


TARGET: Final = Target(
    "contract",
    lambda rng: json.dumps(_document(rng)).encode(),
    lambda rng: valid_or_spoiled(rng, _document),
    run,
)

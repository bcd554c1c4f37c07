"""Derive a version's contract from another version's. This runs in a child process, because a model may crash or hang.

The *heir* takes the *donor's* contract, unless it has one of its own. Its golden vectors are the donor's inputs with
its own outputs, so the result is an ordinary contract that no longer depends on the donor.

Such vectors cannot show that the contract fits the heir, so the two versions' fixes are compared instead. The tests are
strict, because a wrong refusal costs one command, whereas a wrong contract gives wrong positions without any error.
"""

import math
from collections.abc import Sequence
from pathlib import Path
from statistics import geometric_mean
from typing import Any, Final

import numpy as np
import orjson

from heimdall.errors import ModelRejected
from heimdall.errors.jobs import JobError
from heimdall.inference.contract.document import parse_contract
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME
from heimdall.inference.model.golden import with_features_version
from heimdall.inference.model.graph import Tensor, names
from heimdall.inference.model.loading import contract_from
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from worker.rollout.completion.golden_fixes import differences_of, fixes_beside, own_fixes, stretches_of
from worker.rollout.completion.golden_vectors import outputs_for, tolerances
from worker.rollout.contradiction import CONTRADICTION_SIGMAS, WIDER, Difference, chance_of_offsets
from worker.rollout.onnx_file import read_onnx
from worker.rollout.version_files import contract_path
from worker.runtime.child import Line, Tell

SIGNIFICANCE: Final = 0.05
"""Level of the chi-squared test: the share of sound heirs that it refuses, if their errors are independent."""
_INPUT_FIELDS: Final = ("sigmf", "body", "arrivals", "tensors")

Document = dict[str, Any]


class _Unloadable(ModelRejected):
    """Raised when the heir's graph cannot be loaded, so that no contract would help."""


class _Disagreement(ModelRejected):
    """Raised when the contract could be derived, but the fixes do not show that it fits."""


def work(order: Line, tell: Tell) -> None:
    """Write the derived contract into the heir's folder, or else tell why not, and whether that can be overruled."""
    heir = Path(order["heir"])
    try:
        document = _derive(heir, Path(order["donor"]), is_tested=order["is_tested"])
        (heir / CONTRACT_NAME).write_bytes(orjson.dumps(document))
    except _Unloadable as error:
        tell({"rejected": error.reason, "is_runtime_error": True})
    except ModelRejected as error:
        tell({"not_inherited": error.reason, "is_disagreement": isinstance(error, _Disagreement)})
    except OSError as error:
        tell({"unavailable": str(error)})


def _load(heir_folder: Path) -> OnnxSession:
    try:
        return OnnxSession(heir_folder / MODEL_NAME, SessionOptions())
    except ModelRejected as error:
        raise _Unloadable(error.reason) from error


def _derive(heir_folder: Path, donor_folder: Path, *, is_tested: bool) -> Document:
    donor_fixes, donor_text = own_fixes(donor_folder)
    session = _load(heir_folder)
    donated, own = parse_contract(donor_text), contract_path(heir_folder)
    # The card describes the donor's training, so it is not inherited.
    document: Document = parse_contract(own.read_bytes()) if own else donated | {"golden": [], "card": {}}
    contract = contract_from(document)
    session.check(contract)
    heir = Model.of(contract, session)
    vectors = [
        _renewed(heir, vector, keeps_tolerances=own is None)
        for vector in donated.get("golden", ())
        if own is None or vector.get("tensors") is None  # Tensors fit only the contract that they were made for.
    ]
    if is_tested:
        _compare_graphs(heir_folder / MODEL_NAME, donor_folder / MODEL_NAME)
        pairs = fixes_beside(donor_fixes, heir)
        if objection := disagreement(differences_of(pairs)):
            raise _Disagreement(objection)
        if (stretch := geometric_mean(stretches_of(pairs))) > WIDER:
            raise _Disagreement(f"its ellipses have another shape: they differ {stretch:.2g} times in one direction")
    return document | {"golden": vectors}


def _renewed(heir: Model, vector: Document, *, keeps_tolerances: bool) -> Document:
    """Return a golden vector with the same input, and the heir's outputs."""
    if keeps_tolerances:
        renewed = dict(vector)
    else:
        renewed = {name: vector[name] for name in _INPUT_FIELDS if name in vector} | tolerances(heir.contract, {})
    if renewed.get("sigmf") is not None:
        renewed["sigmf"] = with_features_version(renewed["sigmf"])
    try:
        outputs = outputs_for(heir, renewed)
    except (JobError, RuntimeError, ValueError) as error:
        raise ModelRejected(f"it fails on a golden recording: {error}") from error
    if not all(np.isfinite(values).all() for values in outputs.values()):
        raise ModelRejected("its outputs for a golden recording are not finite")
    return renewed | {"expected": outputs}


def _compare_graphs(heir: Path, donor: Path) -> None:
    ours, theirs = read_onnx(heir), read_onnx(donor)
    for side, new, old in (("inputs", ours.inputs, theirs.inputs), ("outputs", ours.outputs, theirs.outputs)):
        if _signature(new) != _signature(old):
            raise _Disagreement(f"its {side} are {names(new)}, instead of {names(old)}")


def _signature(tensors: Sequence[Tensor]) -> dict[str, tuple[str, list[int | None] | None]]:
    """Return each tensor's type and shape. The names of dynamic axes are left out, since exporters make them up."""
    return {
        tensor.name: (
            tensor.dtype,
            None if tensor.shape is None else [size if isinstance(size, int) else None for size in tensor.shape],
        )
        for tensor in tensors
    }


def disagreement(differences: Sequence[Difference | None]) -> str | None:
    """Say why an heir's fixes do not show that it shares the donor's contract, or return None if they do."""
    compared = [found for found in differences if found is not None]
    if not differences:
        return "there is no golden recording on which to compare their fixes"
    if len(compared) < len(differences):
        return f"it finds no fix for {len(differences) - len(compared)} of {len(differences)} golden recordings"
    sigmas = [found.sigmas for found in compared]
    chance = chance_of_offsets(sigmas)
    # Many recordings that agree must not hide one that is grossly wrong.
    if not chance >= SIGNIFICANCE or max(sigmas) > CONTRADICTION_SIGMAS:
        farthest_m = max(found.distance_m for found in compared)
        return (
            f"their fixes on the golden recordings are up to {farthest_m:,.0f} m and {max(sigmas):.1f} sigmas apart "
            f"(recordings: {len(compared)}; chi-squared test: p = {chance:.2g}, and it must reach {SIGNIFICANCE:g})"
        )
    # Wide ellipses would pass the test above with any position, and narrow ones suggest another unit.
    width = geometric_mean(found.width_ratio for found in compared)
    if abs(math.log(width)) > math.log(WIDER):
        return f"its ellipses are {width:.2g} times as wide, and must be within a factor of {WIDER:g}"
    return None

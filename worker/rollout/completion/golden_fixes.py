"""Compare two models' fixes on golden recordings. A model may crash or hang, so do this in a child process."""

import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from heimdall.errors.jobs import JobError
from heimdall.inference.contract.document import Golden
from heimdall.inference.model.model import Model, golden_recording
from heimdall.inference.model.outputs import Estimate, read_second_position
from heimdall.inference.model.session import Packing, SessionOptions
from worker.rollout.contradiction import Difference, difference
from worker.rollout.load.loading import open_model
from worker.runtime.memory import trim

Pair = tuple[list[Estimate], list[Estimate]]
"""Production's fix and a candidate's for one recording, each with any second position."""


class GoldenFix(NamedTuple):
    """A golden recording, and a model's fix for it with any second position."""

    golden: Golden
    positions: list[Estimate]


def own_fixes(directory: Path) -> tuple[list[GoldenFix], bytes]:
    """Return a version's fixes for those of its golden recordings that it locates, and the text of its contract.

    The model is unloaded afterwards, so that two large ones are never in memory together.

    Raises:
        ModelRejected: it cannot be loaded.
    """
    model, contract = open_model(directory, SessionOptions(packing=Packing.NONE))
    fixes = [GoldenFix(golden, _locate(model, golden)) for golden in model.contract.golden if golden.tensors is None]
    del model
    trim()
    return [fix for fix in fixes if fix.positions], contract


def fixes_beside(production: Sequence[GoldenFix], candidate: Model) -> list[Pair]:
    """Pair each of production's fixes with a candidate's for the same recording."""
    return [(fix.positions, _locate(candidate, fix.golden)) for fix in production]


def differences_of(pairs: Sequence[Pair]) -> list[Difference | None]:
    """Return how the fixes of each pair differ. None stands for a recording that the candidate does not locate."""
    return [difference(ours, theirs) if theirs else None for ours, theirs in pairs]


def stretches_of(pairs: Sequence[Pair]) -> Iterator[float]:
    """Yield the largest factor by which the two ellipses differ in any direction, per recording that both locate."""
    for ours, theirs in pairs:
        if theirs:
            ratios = np.linalg.eigvals(np.linalg.solve(ours[0].covariance_m2, theirs[0].covariance_m2)).real
            yield math.sqrt(max(ratios.max(), 1 / ratios.min()))


def _locate(model: Model, golden: Golden) -> list[Estimate]:
    """Return the fix with its second position, if any, or nothing if the model has no fix for the recording."""
    try:
        recording = golden_recording(golden)
        model.admission.check(recording)
        item = model.item(recording)
        outputs = model.run(model.features(item))
    except JobError:
        return []
    estimates = model.read(outputs, [item.rows.origin])
    if estimates.faults[0]:
        return []
    if not model.contract.details.second_position:
        return [estimates.items[0]]
    second = read_second_position(model.contract, {name: rows[0] for name, rows in outputs.items()}, item.rows.origin)
    return [estimates.items[0], second] if second else [estimates.items[0]]

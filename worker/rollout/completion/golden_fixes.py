"""Compare two models' fixes on golden recordings. A model may crash or hang, so do this in a child process."""

import math
from collections.abc import Iterator

import numpy as np

from heimdall.errors.jobs import JobError
from heimdall.inference.contract.document import Golden
from heimdall.inference.model.model import Model, golden_recording
from heimdall.inference.model.outputs import Estimate, read_second_position
from worker.rollout.contradiction import Difference, difference


def golden_differences(production: Model, candidate: Model) -> Iterator[Difference | None]:
    """Yield how the fixes differ, for each of production's golden recordings that production locates.

    None stands for a recording that the candidate does not locate.
    """
    for ours, theirs in _golden_fixes(production, candidate):
        yield difference(ours, theirs) if theirs else None


def golden_stretches(production: Model, candidate: Model) -> Iterator[float]:
    """Yield the largest factor by which the two ellipses differ in any direction, per recording that both locate."""
    for ours, theirs in _golden_fixes(production, candidate):
        if theirs:
            ratios = np.linalg.eigvals(np.linalg.solve(ours[0].covariance_m2, theirs[0].covariance_m2)).real
            yield math.sqrt(max(ratios.max(), 1 / ratios.min()))


def _golden_fixes(production: Model, candidate: Model) -> Iterator[tuple[list[Estimate], list[Estimate]]]:
    for golden in production.contract.golden:
        if golden.tensors is None and (ours := _locate(production, golden)):
            yield ours, _locate(candidate, golden)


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

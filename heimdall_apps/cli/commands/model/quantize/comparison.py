"""Compare a quantised model with its original on held-out recordings: speed, fixes and accuracy."""

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.client.in_process.extraction import stacked
from heimdall.evaluation.examples import Example
from heimdall.evaluation.labels import Label
from heimdall.evaluation.scoring import Scores
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import Model, Outputs
from heimdall.inference.model.outputs import Estimate
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall_apps.cli.commands.model.quantize.report import Accuracy, Shift

_BATCH_SIZES: Final = (1, 8, 32)
"""A lone job, a light load, and a worker's default maximum."""
_QUANTILE: Final = 0.99
_MARGIN: Final = 2.0
"""Two processors may round in opposite directions, so they differ by up to twice the error of each."""
_ROUNDS: Final = 7
_TRIAL_S: Final = 0.05
"""Shortest CPU time of a trial. Windows counts CPU time in steps of 16 ms."""


class Prediction(NamedTuple):
    """A model's raw outputs for one item, and its fix. The fix is None if it is not valid."""

    outputs: Outputs
    fix: Estimate | None


class Pair(NamedTuple):
    """The answers of both models for one item, and its ground truth if it has one."""

    original: Prediction
    quantised: Prediction
    label: Label | None


def answer(model: Model, example: Example) -> Prediction:
    """Run a model on one example. Raise RuntimeError if the graph fails."""
    outputs = model.session.run(model.contract.outputs, stacked(model.contract, [example.features.inputs]))
    estimates = model.read(outputs, [example.features.origin])
    return Prediction(outputs, None if estimates.faults[0] else estimates.items[0])


def shift_of(pairs: Sequence[Pair]) -> Shift | None:
    """Measure how far quantising moves the fixes. Return None if no item has a fix from both models."""
    fixes = [(pair.original.fix, pair.quantised.fix) for pair in pairs if pair.original.fix and pair.quantised.fix]
    if not fixes:
        return None
    before, after = zip(*fixes, strict=True)
    moved = _scores(before, [fix[:2] for fix in after])
    median, p99 = np.quantile(np.sqrt(moved.squared), [0.5, 0.99]).tolist()
    areas = np.linalg.det([fix.covariance_m2 for fix in after]) / np.linalg.det(moved.covariance_m2)
    sigma_m = np.median(np.linalg.det(moved.covariance_m2)) ** 0.25
    return Shift(
        median_sigmas=median,
        p99_sigmas=p99,
        median_m=float(np.median(moved.error_m)),
        sigma_ratio=float(np.median(areas) ** 0.25),  # A determinant grows with the fourth power of sigma.
        lost_fixes=sum(pair.original.fix is not None and pair.quantised.fix is None for pair in pairs),
        tolerance_sigmas=tolerance(moved.error_m) / sigma_m,
    )


def accuracy_of(fixes: Sequence[tuple[Estimate | None, Label | None]]) -> Accuracy | None:
    """Score one model's fixes as `heimdall evaluate` does. Return None if no fix has a ground truth."""
    scored = [(fix, label) for fix, label in fixes if fix and label]
    if not scored:
        return None
    estimates, labels = zip(*scored, strict=True)
    plain = _scores(estimates, [(label.truth.latitude, label.truth.longitude) for label in labels])
    of_truth = np.multiply.outer([label.sigma_m**2 for label in labels], np.eye(2))
    scores = Scores(plain.offset_m, plain.covariance_m2 + of_truth)
    median_m, p90_m = np.quantile(scores.error_m, [0.5, 0.9]).tolist()
    return Accuracy(n=len(scored), median_m=median_m, p90_m=p90_m, coverage90=float(scores.covered(0.9).mean()))


def _scores(fixes: Sequence[Estimate], positions: Sequence[tuple[float, float]]) -> Scores:
    """Score fixes against other positions, each given as latitude and longitude."""
    east_m, north_m = wgs84_to_enu(*np.transpose([fix[:2] for fix in fixes]), *np.transpose(positions))
    return Scores(np.column_stack([east_m, north_m]), np.array([fix.covariance_m2 for fix in fixes]))


def tolerance(changes: NDArray[np.float64]) -> float:
    """Return by how much two processors may differ on a value that quantising changes by these amounts."""
    return _MARGIN * float(np.quantile(changes, _QUANTILE))


def rounding_errors(pairs: Sequence[Pair], output: str) -> NDArray[np.float64]:
    """Return, for each item, the largest change that quantising makes to one raw output."""
    before = np.array([pair.original.outputs[output] for pair in pairs], np.float64)
    changes = np.array([pair.quantised.outputs[output] for pair in pairs], np.float64) - before
    return np.asarray(np.abs(np.nan_to_num(changes, posinf=0.0, neginf=0.0)).reshape(len(pairs), -1).max(axis=1))


def speed_ups(original: Model, quantised: Model, item: Tensors) -> dict[int, float]:
    """Return the original's CPU time over the quantised model's, by batch size.

    The models take turns, and the median of the rounds counts, so that other programs on the machine matter little.
    """
    contract, found = original.contract, {}
    for size in sorted({contract.limited(size) for size in _BATCH_SIZES}):
        feed = stacked(contract, [item] * size)
        ratios = [_cpu_s_per_run(original, feed) / _cpu_s_per_run(quantised, feed) for _ in range(1 + _ROUNDS)]
        found[size] = float(np.median(ratios[1:]))  # The first round allocates memory.
    return found


def _cpu_s_per_run(model: Model, feed: Tensors) -> float:
    started, runs = time.thread_time(), 0  # A session with one thread computes in the caller's.
    while (elapsed_s := time.thread_time() - started) < _TRIAL_S:
        model.session.run(model.contract.outputs, feed)
        runs += 1
    return elapsed_s / runs

"""Compare a candidate model with a baseline on the same scenes.

Some scenes are hard for every model, so the errors of two models are correlated. Their difference per scene cancels
that, and its interval is far narrower than those of the two models' own figures. A positive difference means that the
candidate is worse.
"""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

import numpy as np

from heimdall.errors import CaptureError
from heimdall.evaluation.intervals import Estimate, Resamples, bootstrapped
from heimdall.evaluation.report import METRICS, Evaluation, as_figures, as_summary
from heimdall.evaluation.scenes import FailedScene, LocatedScene, blocks_of
from heimdall.wire.text import printable

FORMAT: Final = "heimdall comparison"
FORMAT_VERSION: Final = 1
"""Version of the format of `comparison.json`."""
WORST: Final = 10
"""Number of regressions that are listed: as many as somebody will look into."""
_QUANTILES: Final = {"mean_difference": None, "median_difference": 0.5}
"""The averages of the differences. None stands for the mean."""
PAIRED_METRICS: Final = (
    "pairs",
    "lost",
    "gained",
    *(f"{name}{bound}_m" for name in _QUANTILES for bound in ("", "_low", "_high")),
)
"""Names of the metrics that only a comparison has."""
COMPARISON_METRICS: Final = (*METRICS, *PAIRED_METRICS)
"""Names of the metrics that `--fail-if` can test in a comparison. Those in `METRICS` are the candidate's."""

_Key = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Pair:
    """The errors of both models in one scene."""

    name: str
    sample: int
    baseline_m: float
    candidate_m: float

    @property
    def difference_m(self) -> float:
        """How much larger the candidate's error is."""
        return self.candidate_m - self.baseline_m


@dataclass(frozen=True)
class Comparison:
    """Two evaluations on the same scenes.

    Attributes:
        pairs: the scenes that both models have located.
        lost: the candidate's failures in scenes that the baseline has located.
        gained: the baseline's failures in scenes that the candidate has located.
        estimates: `mean_difference_m` and `median_difference_m` of the pairs, with their intervals.
        blocks: the number of independent groups among the pairs.
    """

    baseline: Evaluation
    candidate: Evaluation
    pairs: list[Pair]
    lost: list[FailedScene]
    gained: list[FailedScene]
    estimates: dict[str, Estimate]
    blocks: int

    @property
    def regressions(self) -> list[Pair]:
        """The pairs in which the candidate's error has grown most, worst first."""
        worse = (pair for pair in self.pairs if pair.difference_m > 0)
        return sorted(worse, key=lambda pair: -pair.difference_m)[:WORST]

    @property
    def figures(self) -> dict[str, float]:
        """All metrics, by the names in `COMPARISON_METRICS`."""
        figures = self.candidate.figures | {
            "pairs": len(self.pairs),
            "lost": len(self.lost),
            "gained": len(self.gained),
        }
        for name in _QUANTILES:
            estimate = self.estimates[f"{name}_m"]
            figures |= {f"{name}_m": estimate.value, f"{name}_low_m": estimate.low, f"{name}_high_m": estimate.high}
        return figures

    @property
    def line(self) -> str:
        """The summary line that `heimdall evaluate` prints last."""
        mean = self.estimates["mean_difference_m"]
        return (
            f"compare: pairs={len(self.pairs)} lost={len(self.lost)} gained={len(self.gained)} "
            f"mean_difference_m={mean.value:.1f} mean_difference_low_m={mean.low:.1f} "
            f"mean_difference_high_m={mean.high:.1f}"
        )


def compare(baseline: Evaluation, candidate: Evaluation) -> Comparison:
    """Pair the scenes of two evaluations by their names, and estimate the difference of their errors.

    Raises:
        CaptureError: the two do not have the same scenes with the same ground truths, or a name is used twice.
    """
    if unpaired := _keys(baseline) ^ _keys(candidate):
        raise CaptureError(f"the evaluations are not of the same recordings: only one has {min(unpaired)[0]}")
    before, after = _fixes(baseline), _fixes(candidate)
    both = [key for key in before if key in after]
    if relabelled := [key for key in both if before[key][0].truth != after[key][0].truth]:
        raise CaptureError(f"the evaluations have different ground truths for {relabelled[0][0]}")
    pairs = [Pair(*key, before[key][1], after[key][1]) for key in both]
    blocks = blocks_of([before[key][0] for key in both])
    return Comparison(
        baseline,
        candidate,
        pairs,
        [scene for scene in candidate.failed if _key(scene) in before],
        [scene for scene in baseline.failed if _key(scene) in after],
        _estimates(pairs, blocks),
        len(set(blocks)),
    )


def _key(scene: LocatedScene | FailedScene) -> _Key:
    return scene.name, scene.sample


def _keys(evaluation: Evaluation) -> set[_Key]:
    uses = Counter([*map(_key, evaluation.located), *map(_key, evaluation.failed)])
    if repeated := [name for (name, _), count in uses.items() if count > 1]:
        raise CaptureError(f"several recordings are named {repeated[0]}, so their fixes cannot be paired")
    return set(uses)


def _fixes(evaluation: Evaluation) -> dict[_Key, tuple[LocatedScene, float]]:
    """Return each located scene with its error."""
    errors = zip(evaluation.located, evaluation.scores.error_m.tolist(), strict=True)
    return {_key(scene): (scene, error_m) for scene, error_m in errors}


def _estimates(pairs: Sequence[Pair], blocks: Sequence[str]) -> dict[str, Estimate]:
    if not pairs:
        return {f"{name}_m": Estimate(math.nan) for name in _QUANTILES}
    differences_m = np.array([pair.difference_m for pair in pairs])
    samples = Resamples(blocks)
    return {f"{name}_m": bootstrapped(differences_m, samples, quantile) for name, quantile in _QUANTILES.items()}


def comparison_document(comparison: Comparison, models: Sequence[str], datasets: Sequence[str]) -> dict[str, Any]:
    """Return the comparison as a dictionary for writing as JSON. `models` names the baseline and the candidate."""
    baseline, candidate = map(printable, models)
    return {
        "format": FORMAT,
        "format_version": FORMAT_VERSION,
        "datasets": list(map(printable, datasets)),
        "baseline": {"model": baseline, **as_summary(comparison.baseline)},
        "candidate": {"model": candidate, **as_summary(comparison.candidate)},
        "figures": as_figures(comparison.estimates),
        "regressions": list(map(_pair_document, comparison.regressions)),
        "lost": [scene.model_dump() for scene in comparison.lost],
        "gained": [scene.model_dump() for scene in comparison.gained],
        "pairs": list(map(_pair_document, comparison.pairs)),
    }


def _pair_document(pair: Pair) -> dict[str, Any]:
    return asdict(pair) | {"difference_m": pair.difference_m}

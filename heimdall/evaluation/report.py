"""The evaluation report, which holds accuracy metrics with confidence intervals.

It also stores every test case (scene), so that the metrics can be recomputed later.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
import orjson
from numpy.typing import NDArray
from pydantic import BaseModel, ConfigDict, ValidationError

from heimdall.errors import CaptureError
from heimdall.evaluation.intervals import Estimate, Resamples, bootstrap, bootstrapped, wilson
from heimdall.evaluation.scenes import FailedScene, LocatedScene, Scene, blocks_of, scores_of
from heimdall.evaluation.scoring import CONFIDENCES, Scores, pit_distance
from heimdall.infra.whole_files import write_whole
from heimdall.numerics.geo.ellipse import chi_square_scale
from heimdall.wire.text import printable
from heimdall.wire.validation import explain

FORMAT_VERSION: Final = 1
"""Version of the report's file format. A report without a `format_version` field has version 1."""
COVERAGES: Final = {f"coverage{round(100 * level)}": level for level in CONFIDENCES}
METRICS: Final = ("n", "failed", "median_m", "mean_m", "p90_m", *COVERAGES, "nll", "pit_ks", "constant_sigma_m")
"""Names of the metrics, as used in the report, the summary line and `--fail-if`."""
_CALIBRATED_AT: Final = 0.95
"""Confidence of the ellipse that `constant_sigma_m` calibrates. Beacons judge a version by this ellipse.

A sigma from the errors' root mean square would calibrate it only if they were Gaussian.
"""


@dataclass(frozen=True)
class Evaluation:
    """The results of an evaluation: its test cases (scenes), their scores and the overall metrics.

    Attributes:
        located: scenes with a fix.
        failed: scenes without a fix.
        scores: scores of `located`, in order.
        estimates: metrics with intervals, by the names in `METRICS`; NaN if nothing was located.
        intervals: description of the method for the intervals.
    """

    located: list[LocatedScene]
    failed: list[FailedScene]
    scores: Scores
    estimates: dict[str, Estimate]
    intervals: str

    @property
    def figures(self) -> dict[str, float]:
        """All metrics by name."""
        values = {name: estimate.value for name, estimate in self.estimates.items()}
        return {"n": float(len(self.located)), "failed": float(len(self.failed)), **values}

    @property
    def line(self) -> str:
        """The summary line that `heimdall evaluate` prints last."""
        figures = self.figures
        return (
            f"evaluate: n={len(self.located)} median_m={figures['median_m']:.1f} p90_m={figures['p90_m']:.1f} "
            f"coverage50={figures['coverage50']:.3f} coverage90={figures['coverage90']:.3f} nll={figures['nll']:.3f}"
        )


def evaluate(scenes: Sequence[Scene]) -> Evaluation:
    """Compute position accuracy and error-ellipse calibration over all test cases."""
    fixes = [scene for scene in scenes if isinstance(scene, LocatedScene)]
    missing = [scene for scene in scenes if isinstance(scene, FailedScene)]
    scores = scores_of(fixes)
    estimates, intervals = _estimates(scores, fixes)
    return Evaluation(fixes, missing, scores, estimates, intervals)


def _estimates(scores: Scores, fixes: Sequence[LocatedScene]) -> tuple[dict[str, Estimate], str]:
    if not fixes:
        return dict.fromkeys(METRICS[2:], Estimate(math.nan)), "nothing was located"
    blocks, named = blocks_of(fixes), any(scene.block is not None for scene in fixes)
    count = len(set(blocks))
    samples = Resamples(blocks)
    estimates = {
        name: bootstrapped(values, samples, quantile)
        for name, values, quantile in (
            ("median_m", scores.error_m, 0.5),
            ("mean_m", scores.error_m, None),
            ("p90_m", scores.error_m, 0.9),
            ("nll", scores.nll, None),
        )
    }
    estimates["constant_sigma_m"] = bootstrapped(_covering_sigmas_m(scores, fixes), samples, _CALIBRATED_AT)
    estimates |= {name: _coverage(scores.covered(level), samples, count) for name, level in COVERAGES.items()}
    estimates["pit_ks"] = Estimate(pit_distance(scores.pit))  # A bootstrap sample is always farther from uniform.
    return {name: estimates[name] for name in METRICS[2:]}, _method(count, named=named)


def _covering_sigmas_m(scores: Scores, fixes: Sequence[LocatedScene]) -> NDArray[np.float64]:
    """Return, for each fix, the smallest sigma whose circle at `_CALIBRATED_AT` would contain the ground truth."""
    variances_m2 = np.square(scores.error_m / chi_square_scale(_CALIBRATED_AT))
    of_truth_m2 = np.square([scene.truth_sigma_m for scene in fixes])  # Scoring adds it again.
    return np.asarray(np.sqrt(np.maximum(variances_m2 - of_truth_m2, 0.0)))


def _method(blocks: int, *, named: bool) -> str:
    if blocks == 1:
        return f"none: intervals need two {'blocks' if named else 'scenes'} or more"
    return f"95 %, {f'bootstrap over {blocks} blocks' if named else 'coverage by Wilson, others by bootstrap'}"


def _coverage(inside: NDArray[np.bool_], samples: Resamples, blocks: int) -> Estimate:
    """Return the fraction of true positions inside their error ellipses, with a confidence interval.

    A bootstrap interval has zero width if every position is inside. It is therefore widened to at least the Wilson
    interval, in which each group of related test cases counts as one trial.
    """
    if not samples:
        return Estimate(float(inside.mean()))
    covered = int(inside.sum()) * blocks
    low, high = wilson(covered // inside.size, blocks)[0], wilson(-(-covered // inside.size), blocks)[1]
    if blocks < inside.size:
        resampled = bootstrap(lambda rows: float(inside[rows].mean()), samples)
        low, high = min(low, resampled[0]), max(high, resampled[1])
    return Estimate(float(inside.mean()), low, high)


def as_summary(evaluation: Evaluation) -> dict[str, Any]:
    """Return the report's counts, figures and models, for writing as JSON."""
    models = Counter(scene.model.model_dump_json() for scene in evaluation.located)
    return {
        "n": len(evaluation.located),
        "failed": len(evaluation.failed),
        "intervals": evaluation.intervals,
        "figures": as_figures(evaluation.estimates),
        "models": [orjson.loads(model) | {"scenes": count} for model, count in models.items()],
    }


def as_figures(estimates: Mapping[str, Estimate]) -> dict[str, dict[str, float | None]]:
    """Return estimates for writing as JSON, with None in place of NaN."""
    return {name: _finite(estimate) for name, estimate in estimates.items()}


def as_document(evaluation: Evaluation, datasets: Sequence[str]) -> dict[str, Any]:
    """Return the report as a dictionary for writing as JSON."""
    scores = evaluation.scores
    rows = zip(evaluation.located, scores.error_m, scores.squared, scores.nll, scores.pit, strict=True)
    return {
        "format_version": FORMAT_VERSION,
        "datasets": list(map(printable, datasets)),
        **as_summary(evaluation),
        "scenes": [
            scene.model_dump() | {"error_m": error_m, "d2": squared, "nll": nll, "pit": pit}
            for scene, error_m, squared, nll, pit in rows
        ],
        "failures": [scene.model_dump() for scene in evaluation.failed],
    }


def write_report(evaluation: Evaluation, datasets: Sequence[str], path: Path) -> None:
    """Write the report.

    Raises:
        CaptureError: the file cannot be written.
    """
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_whole(path, orjson.dumps(as_document(evaluation, datasets), option=orjson.OPT_SERIALIZE_NUMPY))
    except OSError as error:
        raise CaptureError(f"--out {path.parent}: {error.strerror}") from None


class _Versioned(BaseModel):
    format_version: int = 1


class _Report(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)

    scenes: list[LocatedScene]
    failures: list[FailedScene]


def read_report(path: Path) -> list[Scene]:
    """Read the test cases (scenes) from a saved evaluation report.

    Raises:
        CaptureError: the file cannot be read, or is not a report.
    """
    try:
        text = path.read_bytes()
        if (version := _Versioned.model_validate_json(text).format_version) > FORMAT_VERSION:
            raise CaptureError(
                f"{path}: a report of format version {version}; this release reads only up to version "
                f"{FORMAT_VERSION}: upgrade Heimdall"
            )
        report = _Report.model_validate_json(text)
    except OSError as error:
        raise CaptureError(f"{path}: {error.strerror}") from None
    except ValidationError as error:
        raise CaptureError(f"{path}: not a report of heimdall evaluate: {explain(error)}") from None
    return [*report.scenes, *report.failures]


def _finite(estimate: Estimate) -> dict[str, float | None]:
    values = {"value": estimate.value, "low": estimate.low, "high": estimate.high}
    return {name: None if np.isnan(value) else value for name, value in values.items()}

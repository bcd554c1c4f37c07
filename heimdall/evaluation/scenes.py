"""The test cases of an evaluation, called scenes. Each is a labelled transmission with its fix or error."""

from collections.abc import Sequence

import numpy as np
from pydantic import BaseModel, ConfigDict

from heimdall.errors import HeimdallError, LocalizationError
from heimdall.errors.message import for_command
from heimdall.evaluation.labels import Label
from heimdall.evaluation.scoring import Scores
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.wire.geo import Point
from heimdall.wire.problems import Problem
from heimdall.wire.result import Coordinates, Fix, ModelReference
from heimdall.wire.text import printable


class _Kept(BaseModel):
    # Later versions must be able to read a report.
    model_config = ConfigDict(extra="ignore", frozen=True)


class LocatedScene(_Kept):
    """A test case that produced a fix, as stored in an evaluation report for later scoring.

    Attributes:
        sample: index in a batch recording; 0 otherwise.
        block: see `Label`.
        truth: true position of the transmitter.
        covariance_m2: covariance of the fix, [[ee, en], [en, nn]].
        model: the model that computed the fix.
        truth_sigma_m: the standard deviation of the true position, which widens the ellipse for scoring.
    """

    name: str
    sample: int
    block: str | None
    truth: Point
    position: Coordinates
    covariance_m2: tuple[tuple[float, float], tuple[float, float]]
    model: ModelReference
    truth_sigma_m: float = 0.0


class FailedScene(_Kept):
    """A test case that produced no fix, with the reason for the failure."""

    name: str
    sample: int
    code: str
    detail: str


Scene = LocatedScene | FailedScene


def located(name: str, sample: int, label: Label, fix: Fix, model: ModelReference) -> LocatedScene:
    """Build the record of a test case that produced a fix."""
    return LocatedScene(
        name=name,
        sample=sample,
        block=label.block,
        truth=label.truth,
        position=fix.position,
        covariance_m2=fix.covariance_m2,
        model=model,
        truth_sigma_m=label.sigma_m,
    )


def failed(name: str, sample: int, why: HeimdallError | Problem) -> FailedScene:
    """Build the record of a test case that ended in an error."""
    if isinstance(why, LocalizationError):
        why = why.problem
    if isinstance(why, Problem):
        return FailedScene(name=name, sample=sample, code=str(why.code), detail=why.detail)
    return FailedScene(name=name, sample=sample, code=type(why).__name__, detail=printable(for_command(why)))


def scores_of(scenes: Sequence[LocatedScene]) -> Scores:
    """Score each test case's fix against its true position, keeping the order."""
    fixes = np.array([(scene.position.latitude, scene.position.longitude) for scene in scenes]).reshape(-1, 2)
    truths = np.array([(scene.truth.latitude, scene.truth.longitude) for scene in scenes]).reshape(-1, 2)
    east_m, north_m = wgs84_to_enu(fixes[:, 0], fixes[:, 1], truths[:, 0], truths[:, 1])
    covariances = np.array([scene.covariance_m2 for scene in scenes], np.float64).reshape(-1, 2, 2)
    covariances += np.multiply.outer([scene.truth_sigma_m**2 for scene in scenes], np.eye(2))
    return Scores(np.column_stack([east_m, north_m]), covariances)


def blocks_of(scenes: Sequence[LocatedScene]) -> list[str]:
    """Return a group name for each test case, so that the bootstrap can resample related cases together.

    An independent test case gets a group of its own.
    """
    return [f"scene {index}" if scene.block is None else f"block {scene.block}" for index, scene in enumerate(scenes)]

"""Turn two versions' results for the same items into observations for their trial. The calls block."""

import math
from collections.abc import Iterator
from itertools import zip_longest
from typing import Final

import numpy as np

from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.fixes import LocatedItem, Results
from heimdall.inference.model.outputs import Estimate
from heimdall.numerics.geo.ellipse import sigma_area_m2
from heimdall.numerics.geo.paths import earth_centred_m
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.wire.geo import Point
from heimdall.wire.labels import Annotation
from worker.batch.fallback.canary import counts_as_failure
from worker.feedback.trial.comparison import Pair, Score
from worker.feedback.trial.record import FixOrError, Observation
from worker.feedback.truths import Truths
from worker.rollout.contradiction import difference
from worker.rollout.versions import ModelVersion

_DOUBTS: Final = frozenset({"unfamiliar", "inconsistent"})
"""Flags by which production disowns a fix. Such a fix is no reference, so its distance is not judged."""


def observe(production: ModelVersion, theirs: Results, ours: Results, truths: Truths) -> Iterator[Observation]:
    """Yield an observation for each item of one job, given production's results and the candidate's.

    A canary's timeout is no failure here. It is either excused, or has rolled the canary back.
    """
    for reference, answer, annotation in zip_longest(theirs, ours, truths):
        seen = Observation(_outcome(reference), _outcome(answer), truth=_truth(annotation) if annotation else None)
        if isinstance(reference, JobError):
            yield seen
        elif isinstance(answer, JobError):
            is_timeout = isinstance(answer, InferenceFailed) and answer.is_canary_timeout
            yield seen._replace(is_failure=not is_timeout and counts_as_failure(answer, production, reference))
        else:
            is_doubted = not _DOUBTS.isdisjoint(reference.flags)
            yield seen._replace(
                difference=None if is_doubted else difference(positions_of(reference), positions_of(answer)),
                scores=scored_pair(reference.estimate, answer.estimate, annotation) if annotation else None,
            )


def positions_of(fix: LocatedItem) -> list[Estimate]:
    """Return a fix's position, and its second position if it is ambiguous, each with its own covariance."""
    own, second = fix.assessment.estimate, fix.assessment.second
    return [own] if second is None else [own, second]


def score(fix: Estimate, annotation: Annotation) -> Score:
    """Measure the accuracy of a fix against the ground-truth position.

    The ground truth has its own uncertainty, which is independent of the fix's, so the two covariances are added.
    """
    assert annotation.truth is not None
    offset = np.array(_offset_m(fix, annotation.truth))
    covariance_m2 = np.array(fix.covariance_m2) + annotation.truth_sigma_m**2 * np.eye(2)
    squared = float(offset @ np.linalg.solve(covariance_m2, offset))
    return Score(math.hypot(*offset), squared, math.sqrt(sigma_area_m2(covariance_m2.tolist()) / math.pi))


def scored_pair(production: Estimate, candidate: Estimate, annotation: Annotation) -> Pair:
    """Measure the accuracy of both versions' fixes."""
    assert annotation.truth is not None
    return Pair(
        place_m=tuple(earth_centred_m(annotation.truth.latitude, annotation.truth.longitude).round(2).tolist()),
        production=score(production, annotation),
        canary=score(candidate, annotation),
        crossed=score(candidate._replace(covariance_m2=production.covariance_m2), annotation).squared,
        offset_m=_offset_m(production, annotation.truth),
        truth_sigma_m=annotation.truth_sigma_m,
    )


def _truth(annotation: Annotation) -> tuple[float, ...]:
    assert annotation.truth is not None
    return annotation.truth.latitude, annotation.truth.longitude, annotation.truth_sigma_m


def _offset_m(fix: Estimate, truth: Point) -> tuple[float, ...]:
    return tuple(map(float, wgs84_to_enu(fix.latitude_deg, fix.longitude_deg, truth.latitude, truth.longitude)))


def _outcome(result: LocatedItem | JobError) -> FixOrError:
    if isinstance(result, JobError):
        return str(result.reason or result.code)
    latitude_deg, longitude_deg, ((east, cross), (_, north)), _ = result.estimate
    covariance_m2 = [float(f"{value:.4g}") for value in (east, cross, north)]
    return round(float(latitude_deg), 7), round(float(longitude_deg), 7), *covariance_m2

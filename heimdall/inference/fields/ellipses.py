"""The fields of a fix that follow from its position and covariance."""

import math
from collections.abc import Sequence
from typing import NamedTuple

import orjson

from heimdall.inference.fields.confidence import default_confidence
from heimdall.inference.fields.json_fields import FixMembers, Json, encode_members, mark_geojson
from heimdall.inference.model.outputs import Estimate
from heimdall.numerics.geo.ellipse import (
    Covariance,
    ErrorEllipse,
    PrincipalAxes,
    ellipse_members,
    error_ellipses,
    principal_axes,
)
from heimdall.numerics.geo.geojson import FixIdentity, feature_collections, with_candidates


def uncertainty_members(covariance_m2: Covariance, axes: PrincipalAxes, ellipses: Sequence[ErrorEllipse]) -> FixMembers:
    """Return the fields that state a covariance, given its axes and ellipses."""
    written = list(map(ellipse_members, ellipses))
    return {
        "covariance_m2": covariance_m2,
        "uncertainty": {
            "sigma_x": math.sqrt(covariance_m2[0][0]),
            "sigma_y": math.sqrt(covariance_m2[1][1]),
            "theta": axes.theta_deg,
            "confidence_interval": ellipses[0].confidence,
        },
        "ellipse": written[0],
        "ellipses": written,
    }


def second_members(second: Estimate, confidences: Sequence[float]) -> Json:
    """Return the field `second_position`."""
    ellipses = error_ellipses(principal_axes(second.covariance_m2), confidences)
    return _placed(second) | {"ellipses": list(map(ellipse_members, ellipses))}


def candidate_members(candidate: Estimate, confidence: float) -> Json:
    """Return one entry of the field `candidates`."""
    (ellipse,) = error_ellipses(principal_axes(candidate.covariance_m2), [confidence])
    return _placed(candidate) | {"ellipse": ellipse_members(ellipse)}


def scaled_members(other: Json, factor: float) -> Json:
    """Return a candidate or a second position with its covariance multiplied."""
    (ee, en), (_, nn) = other["covariance_m2"]
    covariance_m2 = (factor * ee, factor * en), (factor * en, factor * nn)
    estimate = Estimate(other["position"]["latitude"], other["position"]["longitude"], covariance_m2, None)
    if "ellipse" in other:
        return other | candidate_members(estimate, other["ellipse"]["confidence"])
    return other | second_members(estimate, [ellipse["confidence"] for ellipse in other["ellipses"]])


class Restatement(NamedTuple):
    """Another covariance for a finished fix.

    Attributes:
        drawn_as: the identity of its GeoJSON features, or None for a compact fix, which has none.
    """

    fix: FixMembers
    covariance_m2: Covariance
    drawn_as: FixIdentity | None


def restate(restatements: Sequence[Restatement]) -> None:
    """Rewrite all that follows from the fixes' covariances or positions. Drawing them together is much faster."""
    drawn = []
    for fix, covariance_m2, drawn_as in restatements:
        axes = principal_axes(covariance_m2)
        ellipses = error_ellipses(axes, [ellipse["confidence"] for ellipse in fix["ellipses"]])
        fix.update(uncertainty_members(covariance_m2, axes, ellipses))
        fix["confidence"] = default_confidence(axes.sigma_major_m, axes.sigma_minor_m)
        if drawn_as is not None:
            drawn.append((fix, drawn_as, fix["position"]["latitude"], fix["position"]["longitude"], ellipses))
    if not drawn:
        return
    fixes, *about = zip(*drawn, strict=True)
    collections = feature_collections(*about)
    with_candidates(collections, [fix.get("candidates", ()) for fix in fixes])
    for fix, collection in zip(fixes, collections, strict=True):
        fix["geojson"] = orjson.loads(encode_members(collection))
        mark_geojson(fix)


def _placed(estimate: Estimate) -> Json:
    position = {"latitude": estimate.latitude_deg, "longitude": estimate.longitude_deg}
    return {"position": position, "covariance_m2": estimate.covariance_m2}

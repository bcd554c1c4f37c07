"""The prediction of a located sample: position, ellipses, GeoJSON, flags and quality."""

import math
from collections.abc import Container, Sequence
from functools import lru_cache
from itertools import compress
from typing import Any, Final, NamedTuple

import numpy as np
import orjson

from heimdall.geo.ellipse import ErrorEllipse, PrincipalAxes, error_ellipses, principal_axes
from heimdall.geo.geojson import FixIdentity, feature_collections
from heimdall.model.outputs import Estimate
from heimdall.wire.geo import Receiver
from worker.batch.job import Job, Sample
from worker.batch.results.quality import Assessment, judge
from worker.rollout.versions import ModelVersion

Members = dict[str, Any]
"""Members of a JSON object. They may contain arrays."""

_WHOLE_RINGS: Final = 200
"""Rings of one job that are drawn in full. Above this, every second point is drawn; above twice this, every fourth."""
_NO_FEATURES: Final = {"type": "FeatureCollection", "features": []}


class _Located(NamedTuple):
    """A sample with its fix, and the ellipses that its job asks for."""

    job: Job
    sample: Sample
    fix: Estimate
    axes: PrincipalAxes
    ellipses: list[ErrorEllipse]


def predict(version: ModelVersion, samples: Sequence[Sample], stale: Container[Job]) -> dict[Sample, Members]:
    """The prediction of each sample, all of which have a fix by this version. Sets their flags."""
    located = list(map(_located, samples))
    latitude, longitude = np.array([one.fix[:2] for one in located]).T
    outside = version.model.admission.outside_area(latitude, longitude).tolist()
    collections = _collections(version, [one for one in located if one.job.headers.answer == "full"])
    predictions = {}
    for one, is_outside in zip(located, outside, strict=True):
        quality = judge(version.model, one.sample, one.axes)
        one.sample.flags = _flags(one.sample, quality, outside=is_outside, stale=one.job in stale)
        predictions[one.sample] = _prediction(one, collections.get(one.sample, _NO_FEATURES), quality)
    return predictions


def _located(sample: Sample) -> _Located:
    job, fix = sample.job, sample.fix
    assert fix is not None
    axes = principal_axes(fix.covariance_m2)
    return _Located(job, sample, fix, axes, error_ellipses(axes, job.headers.confidences))


def _collections(version: ModelVersion, drawn: Sequence[_Located]) -> dict[Sample, Members]:
    """GeoJSON of each fix."""
    if not drawn:
        return {}
    jobs, samples, fixes, _, ellipses = zip(*drawn, strict=True)
    label = version.label
    identities = [
        FixIdentity(job.job_id or "", sample.index, job.session_id, job.capture_time, label)
        for job, sample in zip(jobs, samples, strict=True)
    ]
    latitudes, longitudes, _, _ = zip(*fixes, strict=True)
    found = feature_collections(identities, latitudes, longitudes, ellipses, list(map(_every, jobs, ellipses)))
    return dict(zip(samples, found, strict=True))


def _every(job: Job, ellipses: Sequence[ErrorEllipse]) -> int:
    """Step between the points of a ring that are drawn. Above 1 only for jobs with hundreds of rings."""
    rings = len(job.samples) * len(ellipses)
    return 1 if rings <= _WHOLE_RINGS else 2 if rings <= 2 * _WHOLE_RINGS else 4


def _prediction(located: _Located, collection: Members, quality: Assessment) -> Members:
    job, sample, (latitude, longitude, covariance, confidence), axes, ellipses = located
    recording, seats = job.recording, sample.seats
    assert recording is not None
    assert seats is not None
    written = list(map(_ellipse, ellipses))
    return {
        "position": {"latitude": latitude, "longitude": longitude},
        "covariance_m2": covariance,
        "uncertainty": {
            "sigma_x": math.sqrt(covariance[0][0]),
            "sigma_y": math.sqrt(covariance[1][1]),
            "theta": axes.theta_deg,
            "confidence_interval": ellipses[0].confidence,
        },
        "ellipse": written[0],
        "ellipses": written,
        "confidence": confidence,
        "geojson": collection,
        "receivers_used": _receivers(recording.receivers, seats.hearing),
        "receivers_ignored": [{"id": receiver_id, "reason": reason} for receiver_id, reason in seats.ignored],
        "flags": sample.flags,
        "quality": quality.figures,
        "cache_hit": sample.cache_hit,
    }


def _ellipse(ellipse: ErrorEllipse) -> Members:
    return {
        "semi_major_m": ellipse.semi_major_m,
        "semi_minor_m": ellipse.semi_minor_m,
        "azimuth_deg": ellipse.azimuth_deg,
        "confidence": ellipse.confidence,
        "area_m2": ellipse.area_m2,
    }


@lru_cache(maxsize=256)
def _receivers(named: tuple[Receiver, ...], channels: tuple[int, ...]) -> orjson.Fragment:
    """The receivers that were used. Cached, because most jobs of a network have the same ones."""
    used = [
        {
            "id": named[channel].id,
            "geolocation": {"type": "Point", "coordinates": named[channel].geolocation.coordinates},
        }
        if named
        else {"id": f"channel {channel}", "geolocation": None}
        for channel in channels
    ]
    return orjson.Fragment(orjson.dumps(used))


def _flags(sample: Sample, quality: Assessment, *, outside: bool, stale: bool) -> tuple[str, ...]:
    few = sample.seats is not None and sample.seats.few
    before = compress(("few_receivers", "outside_area", "clipped"), (few, outside, sample.clipped))
    return (*before, *quality.flags, "stale") if stale else (*before, *quality.flags)

"""The prediction of a located sample as JSON members: position, ellipses, GeoJSON, flags and quality."""

import math
from collections.abc import Container, Sequence
from functools import lru_cache
from typing import Final

import numpy as np
import orjson

from schemas.geo import Receiver
from worker.batch.job import Job, Sample
from worker.batch.quality import Quality, judge
from worker.geo.ellipse import ErrorEllipse, error_ellipses, principal_axes
from worker.geo.geojson import FixIdentity, feature_collections
from worker.geo.serialised import HOLE, LIST, elements, members
from worker.model.outputs import Fix
from worker.rollout.versions import ModelVersion

_WHOLE_RINGS: Final = 200
"""Rings of one job that are drawn in full. Above this, every second point is drawn; above twice this, every fourth."""
_ELLIPSE: Final = orjson.dumps(
    {"semi_major_m": HOLE, "semi_minor_m": HOLE, "azimuth_deg": HOLE, "confidence": HOLE, "area_m2": HOLE}
)
_FIX: Final = members(
    {
        "position": {"latitude": HOLE, "longitude": HOLE},
        "covariance_m2": [[HOLE, HOLE], [HOLE, HOLE]],
        "uncertainty": {"sigma_x": HOLE, "sigma_y": HOLE, "theta": HOLE, "confidence_interval": HOLE},
        "ellipse": HOLE,
        "ellipses": LIST,
        "confidence": HOLE,
        "geojson": HOLE,
    }
)
_NO_FEATURES: Final = orjson.dumps({"type": "FeatureCollection", "features": []})


def write_predictions(version: ModelVersion, samples: Sequence[Sample], stale: Container[Job]) -> list[bytes]:
    """The JSON members of each sample's prediction."""
    jobs = [sample.job for sample in samples]
    fixes = [sample.fix for sample in samples if sample.fix is not None]
    latitude = np.array([fix.latitude_deg for fix in fixes])
    longitude = np.array([fix.longitude_deg for fix in fixes])
    axes = principal_axes([fix.covariance_m2 for fix in fixes])
    ellipses = error_ellipses(axes, [job.headers.confidences for job in jobs])
    located = map(_fix, fixes, axes.theta_deg.tolist(), ellipses, _collections(version, samples, fixes, ellipses))
    outside = version.model.admission.outside_area(latitude, longitude).tolist()
    qualities = judge(version.model, samples, axes)
    for job, sample, is_outside, quality in zip(jobs, samples, outside, qualities, strict=True):
        sample.flags = _flags(sample, quality, outside=is_outside, stale=job in stale)
    return [b"%b,%b" % pair for pair in zip(located, map(_circumstances, jobs, samples, qualities), strict=True)]


def _collections(
    version: ModelVersion, samples: Sequence[Sample], fixes: Sequence[Fix], ellipses: Sequence[Sequence[ErrorEllipse]]
) -> list[bytes]:
    """GeoJSON of each fix; without features if the job requested a compact answer."""
    collections = [_NO_FEATURES] * len(samples)
    drawn = {row: job for row, sample in enumerate(samples) if (job := sample.job).headers.answer == "full"}
    identities = [
        FixIdentity(job.job_id or "", samples[row].index, job.session_id, job.capture_time, version.record.version)
        for row, job in drawn.items()
    ]
    found = feature_collections(
        identities,
        [fixes[row].latitude_deg for row in drawn],
        [fixes[row].longitude_deg for row in drawn],
        [ellipses[row] for row in drawn],
        [_every(job) for job in drawn.values()],
    )
    for row, collection in zip(drawn, found, strict=True):
        collections[row] = collection
    return collections


def _every(job: Job) -> int:
    """Step between the points of a ring that are drawn. Above 1 only for jobs with hundreds of rings."""
    rings = len(job.samples) * len(job.headers.confidences)
    return 1 if rings <= _WHOLE_RINGS else 2 if rings <= 2 * _WHOLE_RINGS else 4


def _fix(fix: Fix, theta_deg: float, ellipses: Sequence[ErrorEllipse], collection: bytes) -> bytes:
    """Members of a prediction that describe the position and its uncertainty."""
    (ee, en), (ne, nn) = fix.covariance_m2.tolist()
    uncertainty = (math.sqrt(ee), math.sqrt(nn), theta_deg, ellipses[0].confidence)
    figures = (fix.latitude_deg, fix.longitude_deg, ee, en, ne, nn, *uncertainty, fix.confidence)
    *texts, confidence = elements(figures).split(b",")
    written = [_ELLIPSE % tuple(elements((*ellipse, ellipse.area_m2)).split(b",")) for ellipse in ellipses]
    return _FIX % (*texts, written[0], b",".join(written), confidence, collection)


def _circumstances(job: Job, sample: Sample, quality: Quality) -> bytes:
    """Members of a prediction that describe how it was made: receivers, flags, quality."""
    recording, seats = job.recording, sample.seats
    assert recording is not None
    assert seats is not None
    return members(
        {
            "receivers_used": _receivers(recording.receivers, seats.hearing),
            "receivers_ignored": [{"id": receiver_id, "reason": reason} for receiver_id, reason in seats.ignored],
            "flags": sample.flags,
            "quality": quality.figures,
            "cache_hit": sample.cache_hit,
        }
    )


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


def _flags(sample: Sample, quality: Quality, *, outside: bool, stale: bool) -> tuple[str, ...]:
    few = sample.seats is not None and sample.seats.few
    before = [("few_receivers", few), ("outside_area", outside), ("clipped", sample.clipped)]
    flags = [flag for flag, stands in before if stands]
    return (*flags, *quality.flags, "stale") if stale else (*flags, *quality.flags)

"""Build the JSON results, with positions, ellipses and GeoJSON, for a batch of located jobs."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, cast

from heimdall.errors.jobs import JobError
from heimdall.inference.fields.confidence import default_confidences
from heimdall.inference.fields.ellipses import uncertainty_members
from heimdall.inference.fields.json_fields import (
    FixMembers,
    Json,
    Members,
    attach_warnings,
    encode_members,
    mark_geojson,
)
from heimdall.inference.fields.local_positions import add_local_positions
from heimdall.inference.fields.receivers import receiver_json
from heimdall.inference.fixes import JobIdentity, JobSpec, LocatedItem, Results
from heimdall.numerics.geo.ellipse import ErrorEllipse, PrincipalAxes, error_ellipses, principal_axes
from heimdall.numerics.geo.geojson import FixIdentity, feature_collections, with_candidates
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.geo import Receiver, receiver_id
from heimdall.wire.job import JobHeaders
from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from heimdall.wire.warnings import WarningCode

STEPS: Final = ("queue", "decode", "features", "inference", "geometry")
"""The processing steps whose durations are reported in a result."""
STALE_AFTER_S: Final = 10.0
"""Default age of a capture above which its fix is flagged `stale`."""
_TIMINGS: Final = (*STEPS, "total")
_NS_PER_MS: Final = 1_000_000
_WHOLE_RINGS: Final = 200
"""Maximum number of error ellipses in a job for which the GeoJSON outlines keep all their vertices.

Above this number, each outline keeps only every second vertex. Above twice this number, it keeps every fourth.
"""
_NO_FEATURES: Final = {"type": "FeatureCollection", "features": []}


_Drawing = tuple[Members, FixIdentity, float, float, list[ErrorEllipse], int]
"""A fix that still needs its GeoJSON, followed by the arguments that `feature_collections` needs for it."""


@dataclass(slots=True)
class _Deferred:
    """Collects result fields to compute for a whole batch in one vectorised call, which is much cheaper."""

    drawings: list[_Drawing] = field(default_factory=list)
    unrated: list[tuple[Members, tuple[float, float]]] = field(default_factory=list)

    def write(self) -> None:
        """Compute the deferred GeoJSON and default confidences, and store them in their fixes."""
        if self.drawings:
            fixes, *arguments = zip(*self.drawings, strict=True)
            collections = feature_collections(*arguments)
            with_candidates(collections, [fix.get("candidates", ()) for fix in fixes])
            for fix, collection in zip(fixes, collections, strict=True):
                fix["geojson"] = collection
                mark_geojson(fix)
        if self.unrated:
            fixes, sigmas_m = zip(*self.unrated, strict=True)
            for fix, confidence in zip(fixes, default_confidences(sigmas_m).tolist(), strict=True):
                fix["confidence"] = confidence


def fatal_error(items: Results, headers: JobHeaders) -> JobError | None:
    """Return the error that fails the whole job, or None.

    A job fails if all its items failed, or if any failed and `continue_on_error` is off.
    """
    errors = [item for item in items if isinstance(item, JobError)]
    if errors and (len(errors) == len(items) or not headers.continue_on_error):
        return errors[0]
    return None


def result_members(jobs: Sequence[tuple[JobSpec, Mapping[str, str], Results]], stale_after_s: float) -> list[Members]:
    """Build each job's result as a dict, without timings.

    Args:
        jobs: each job with the identity of its model, and its results, which must have no `fatal_error`.
    """
    now_ns = time.time_ns()
    timestamp = format_datetime_ns(now_ns)
    deferred, documents = _Deferred(), []
    for spec, model, items in jobs:
        age_ms = (now_ns - parse_datetime_ns(spec.capture_time)) / _NS_PER_MS if spec.capture_time else None
        result = _about(spec, model, timestamp, age_ms)
        _write_items(spec, items, result, deferred, stale=age_ms is not None and age_ms > stale_after_s * 1000)
        documents.append(result)
    deferred.write()
    return documents


def encode_result(members: Members, step_s: Sequence[float], total_s: float, fetch_s: float = 0.0) -> bytes:
    """Add the step durations and the total duration to a result, and serialise it as JSON."""
    add_timings(members, step_s, total_s, fetch_s)
    return encode_members(members)


def add_timings(members: Members, step_s: Sequence[float], total_s: float, fetch_s: float = 0.0) -> None:
    """Add the timing fields to a result dict. `step_s` holds the duration of each of `STEPS`, in seconds."""
    timings = {step: round(1e7 * seconds) / 1e4 for step, seconds in zip(_TIMINGS, (*step_s, total_s), strict=True)}
    if fetch_s:
        timings = {"fetch": round(1000 * fetch_s, 4), **timings}
    if "predictions" in members:
        members["total_time_ms"] = timings["total"]
        members["samples_per_second"] = len(members["predictions"]) / max(timings["total"] / 1000, 1e-9)
        for prediction in members["predictions"]:  # Clients of the Heimdall system read each item like a single result.
            prediction["model_version"], prediction["timestamp"] = members["model_version"], members["timestamp"]
            prediction["inference_time_ms"] = timings["inference"]
    members["inference_time_ms"] = timings["inference"]
    members["timings_ms"] = timings


def item_at_fault(job: JobSpec, items: Results, error: JobError) -> int | None:
    """Return the index of the batch item that caused `error`, or None if the job is not a batch."""
    return next((i for i, item in enumerate(items) if item is error), None) if job.recording.batch else None


def problem_members(error: JobError, job: JobIdentity, item: int | None = None) -> Json:
    """Build the problem details document for a job that failed as a whole."""
    problem = error.problem(job.job_id)
    problem |= {"session_id": job.session_id, "publisher": job.publisher, "input_digest": job.input_digest}
    if job.context is not None:
        problem["context"] = job.context
    return problem if item is None else problem | {"sample": item}


def _about(spec: JobSpec, model: Mapping[str, str], timestamp: str, age_ms: float | None) -> Members:
    arrivals = spec.recording.arrivals
    about: Members = {
        "job_id": spec.job_id,
        "session_id": spec.session_id,
        # Timestamps may count in another time scale than UTC. That suits a track, but gives no reliable age.
        "capture_time": spec.capture_time or (arrivals.date if arrivals else None),
        "timestamp": timestamp,
        "age_ms": age_ms,
        "model": model,
        "model_version": model["version"],
        "center_frequency_hz": spec.recording.center_frequency_hz,
        "input_digest": spec.input_digest,
        "publisher": spec.publisher,
    }
    if spec.headers.context is not None:
        about["context"] = spec.headers.context
    return about


def _write_items(spec: JobSpec, items: Results, result: Members, deferred: _Deferred, *, stale: bool) -> None:
    """Write a job's only fix into its result. A batch job gets each item's fix or error in `predictions` instead."""
    answers, confidences = [result], spec.confidences
    if spec.recording.batch:
        answers = result["predictions"] = [Members() for _ in items]
    rings = len(items) * len(confidences)
    every = 1 if rings <= _WHOLE_RINGS else 2 if rings <= 2 * _WHOLE_RINGS else 4
    for index, (item, answer) in enumerate(zip(items, answers, strict=True)):
        if isinstance(item, JobError):
            answer.update(cast("Members", item.problem(spec.job_id)))  # A failed item is a `Problem`.
        else:
            latitude, longitude, covariance, _ = item.estimate
            axes = principal_axes(covariance)
            ellipses = error_ellipses(axes, confidences)
            answer.update(cast("Members", _fix(spec, item, axes, ellipses, stale=stale)))
            if answer["confidence"] is None:
                deferred.unrated.append((answer, axes[:2]))
            if spec.headers.answer == "full":
                identity = FixIdentity(spec.job_id, index, spec.session_id, spec.capture_time, result["model_version"])
                deferred.drawings.append((answer, identity, latitude, longitude, ellipses, every))
        if spec.recording.batch:
            answer["sample"] = index


def _fix(
    job: JobSpec, item: LocatedItem, axes: PrincipalAxes, ellipses: Sequence[ErrorEllipse], *, stale: bool
) -> FixMembers:
    output, flags, assessment = item.output, item.flags, item.assessment
    latitude, longitude, covariance, confidence = item.estimate
    members: FixMembers = {
        "position": {"latitude": latitude, "longitude": longitude},
        **uncertainty_members(covariance, axes, ellipses),
        "confidence": confidence,
        "geojson": _NO_FEATURES,
        "receivers_used": _receivers(job.recording.receivers, output.rows.used),
        "receivers_ignored": [{"id": receiver_id, "reason": reason} for receiver_id, reason in output.rows.ignored],
        "flags": (*flags, "stale") if stale else flags,
        "quality": None,
        "cache_hit": output.cache_hit,
    }
    members.update(assessment.members)
    if job.recording.absent:
        absent = [{"id": receiver_id, "reason": reason} for receiver_id, reason in job.recording.absent]
        members["receivers_ignored"] = [*members["receivers_ignored"], *absent]
    attach_warnings(members, assessment.warnings, with_flags=False)
    if job.recording.cut:
        attach_warnings(members, {WarningCode.FILES_CUT: job.recording.cut})
    if job.headers.warnings:
        attach_warnings(members, {WarningCode.HEADER_IGNORED: "; ".join(job.headers.warnings)})
    if job.headers.frame is not None:
        add_local_positions(members, LocalFrame(*job.headers.frame))
    return members


def _receivers(named: tuple[Receiver, ...], channels: tuple[int, ...]) -> list[Json]:
    """Return the `receivers_used` entries for the given channels. Unnamed receivers get their channel number."""
    if named:
        return [receiver_json(named[channel]) for channel in channels]
    return [{"id": receiver_id(named, channel), "geolocation": None} for channel in channels]

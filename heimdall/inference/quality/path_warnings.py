"""Warnings about the assumed propagation path, and about transmitter properties that the model ignores."""

from collections.abc import Iterator
from typing import Final

from heimdall.inference.features.propagation import PathPrior, has_altitude, is_short_wave, stated_propagation
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.quality.altitudes import (
    Place,
    ground_altitudes,
    height_below_receivers,
    missing_altitudes,
    seems_above_ground,
    zero_altitudes,
)
from heimdall.inference.quality.evidence import Evidence
from heimdall.inference.quality.hops import hop_counts
from heimdall.numerics.geo.paths import clock_sigma_m
from heimdall.numerics.geo.receiver_geometry import range_sigma_m, unit_vectors
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.warnings import WarningCode

_BEYOND_HORIZON_M: Final = 500e3
"""Distance between receivers beyond which both are unlikely to detect the same ground-based transmitter.

The limit does not apply at HF and lower frequencies, which propagate beyond the horizon.
"""


def path_warnings(evidence: Evidence, fix: Estimate) -> Iterator[tuple[WarningCode, str]]:
    """Yield the warnings about the propagation assumed for a fix. This runs for every fix."""
    prior, used, recording = evidence.prior, evidence.in_use, evidence.job
    frequency_hz, uses_path = recording.center_frequency_hz, evidence.model.plan.uses_path
    if prior.stated and prior.propagation != "sky":
        return
    apart = f"receivers up to {prior.baseline_m / 1e3:,.0f} km apart"
    tuned = f"{(frequency_hz or 0.0) / 1e6:g} MHz"
    if uses_path and prior.propagation == "sky":
        why = "as stated" if prior.stated else f"because the frequency is {tuned}, with {apart}"
        yield (
            WarningCode.SKY_WAVE,
            (
                f"assumed a one-hop sky wave to every receiver ({why}), reflected at a height of "
                f"{prior.height_m / 1e3:.0f} ± {prior.height_sigma_m / 1e3:.0f} km. If that is wrong, state the "
                "reflection height, or set the propagation to `ground`"
            ),
        )
        if far := [receiver.id for receiver, hops in zip(used, hop_counts(fix, prior, used), strict=True) if hops > 1]:
            yield (
                WarningCode.SEVERAL_HOPS,
                (
                    f"the path to {', '.join(far)} is long enough for more than one hop; the ellipse is widened for "
                    "that, and nearer receivers would give a better fix"
                ),
            )
    elif not prior.stated and is_short_wave(frequency_hz):
        remedy = "set the propagation to `sky`" if uses_path else "use the built-in model"
        yield (
            WarningCode.GROUND_WAVE_ASSUMED,
            (
                f"assumed a ground wave at {tuned}, with {apart}. If it is one, set the propagation to `ground`. If "
                f"the signal came by sky wave, {remedy}"
            ),
        )
    elif uses_path and not prior.stated and _may_be_short_wave(recording, prior):
        yield (
            WarningCode.GROUND_WAVE_ASSUMED,
            (
                f"assumed a ground wave, with {apart}. A shortwave signal would come by sky wave instead: state the "
                "centre frequency or the propagation"
            ),
        )


def altitude_warnings(evidence: Evidence, fix: Estimate, *, is_inconsistent: bool) -> Iterator[tuple[WarningCode, str]]:
    """Yield a warning if what was assumed about the altitudes or the height can spoil the fix."""
    if not evidence.model.plan.uses_path:
        return
    prior, used = evidence.prior, evidence.heard_by  # A receiver may have been left out because of its altitude.
    known, is_straight = sum(map(has_altitude, used)), prior.propagation == "line_of_sight"
    is_unconfirmed = is_inconsistent or len(used) <= FEWEST_RECEIVERS
    if known == len(used) and is_straight and seems_above_ground(used, prior.height_m):
        code, check = WarningCode.HEIGHT_BELOW_RECEIVERS, height_below_receivers
    elif is_straight and is_unconfirmed and not known and all(receiver.geolocation.is_3d for receiver in used):
        code, check = WarningCode.ALTITUDES_ASSUMED, zero_altitudes
    elif known < len(used) and (prior.height_m or known) and prior.propagation != "sky":
        code, check = WarningCode.ALTITUDES_ASSUMED, missing_altitudes if is_straight else ground_altitudes
    else:
        return
    places = [receiver.geolocation.coordinates[1::-1] for receiver in used]
    sigma_m = range_sigma_m(unit_vectors(fix.latitude_deg, fix.longitude_deg, places), fix.covariance_m2)
    if is_inconsistent:  # The ellipse may have grown by the very error in question.
        sigma_m = min(sigma_m, clock_sigma_m(used) or sigma_m)
    if warning := check(used, Place(fix.latitude_deg, fix.longitude_deg, prior.height_m), sigma_m):
        yield code, warning


def _may_be_short_wave(recording: JobDataset, prior: PathPrior) -> bool:
    unknown = not recording.center_frequency_hz and recording.arrivals is None
    return unknown and prior.baseline_m > _BEYOND_HORIZON_M


def ignored_height(model: Model, recording: JobDataset) -> Iterator[tuple[WarningCode, str]]:
    """Yield a warning if the job states a line of sight or a height, and the model cannot use that."""
    if stated_propagation(recording.transmitter) == "line_of_sight" and not model.plan.uses_path:
        yield (
            WarningCode.TRANSMITTER_IGNORED,
            (
                "the job states the propagation line_of_sight, but this model ignores propagation and height; the "
                "built-in model uses them"
            ),
        )

"""Warnings about the assumed propagation path, and about transmitter properties that the model ignores."""

from collections.abc import Iterator, Sequence
from typing import Final

from heimdall.geo.receiver_geometry import range_sigma_m, unit_vectors
from heimdall.geo.sites import UNAMBIGUOUS_RECEIVERS
from heimdall.jobs.recording import JobDataset
from heimdall.model.altitudes import (
    Place,
    ground_altitudes,
    height_below_receivers,
    missing_altitudes,
    seems_above_ground,
    zero_altitudes,
)
from heimdall.model.hops import hop_counts
from heimdall.model.model import Model
from heimdall.model.outputs import Estimate
from heimdall.model.propagation import PathPrior, has_altitude, is_short_wave, stated_propagation
from heimdall.receivers.assumptions import clock_sigma_m
from heimdall.wire.geo import Receiver

PATH_WARNING_FLAGS: Final = {
    "sky_wave": "poor_geometry",
    "several_hops": "poor_geometry",
    "altitudes_assumed": None,
    "height_below_receivers": None,
    "ground_wave_assumed": "unfamiliar",
    "transmitter_ignored": "unfamiliar",
}
"""Maps each warning code to the flag that is set with it.

A warning that correct input can cause sets no flag.
"""
_BEYOND_HORIZON_M: Final = 500e3
"""Distance between receivers beyond which both are unlikely to detect the same ground-based transmitter.

The limit does not apply at HF and lower frequencies, which propagate beyond the horizon.
"""


def path_warnings(
    model: Model,
    recording: JobDataset,
    prior: PathPrior,
    fix: Estimate,
    used: Sequence[Receiver],
) -> Iterator[tuple[str, str]]:
    """Yield (code, message) warnings about the propagation assumed for a fix. This runs for every fix."""
    frequency_hz = recording.center_frequency_hz
    uses_path = model.plan.uses_path
    if prior.stated and prior.propagation != "sky":
        return
    apart = f"receivers up to {prior.baseline_m / 1e3:,.0f} km apart"
    tuned = f"{(frequency_hz or 0.0) / 1e6:g} MHz"
    if uses_path and prior.propagation == "sky":
        why = "as stated" if prior.stated else f"because the frequency is {tuned}, with {apart}"
        yield (
            "sky_wave",
            (
                f"assumed a one-hop sky wave to every receiver ({why}), reflected at a height of "
                f"{prior.height_m / 1e3:.0f} ± {prior.height_sigma_m / 1e3:.0f} km. If that is wrong, state the "
                "reflection height, or set the propagation to `ground`"
            ),
        )
        if far := [receiver.id for receiver, hops in zip(used, hop_counts(fix, prior, used), strict=True) if hops > 1]:
            yield (
                "several_hops",
                (
                    f"the path to {', '.join(far)} is long enough for more than one hop; the ellipse is widened for "
                    "that, and nearer receivers would give a better fix"
                ),
            )
    elif not prior.stated and is_short_wave(frequency_hz):
        remedy = "set the propagation to `sky`" if uses_path else "use the built-in model"
        yield (
            "ground_wave_assumed",
            (
                f"assumed a ground wave at {tuned}, with {apart}. If the signal came by sky wave, the transmitter is "
                f"far outside the ellipse: in that case, {remedy}"
            ),
        )
    elif uses_path and not prior.stated and _may_be_short_wave(recording, prior):
        yield (
            "ground_wave_assumed",
            (
                f"assumed a ground wave, with {apart}. A shortwave signal would come by sky wave instead: state the "
                "centre frequency or the propagation"
            ),
        )


def altitude_warnings(
    prior: PathPrior, fix: Estimate, used: Sequence[Receiver], *, is_inconsistent: bool
) -> Iterator[tuple[str, str]]:
    """Yield a warning if what was assumed about the altitudes or the height can spoil the fix."""
    known, is_straight = sum(map(has_altitude, used)), prior.propagation == "line_of_sight"
    is_unconfirmed = is_inconsistent or len(used) <= UNAMBIGUOUS_RECEIVERS
    if known == len(used) and is_straight and seems_above_ground(used, prior.height_m):
        code, check = "height_below_receivers", height_below_receivers
    elif is_straight and is_unconfirmed and not known and all(receiver.geolocation.is_3d for receiver in used):
        code, check = "altitudes_assumed", zero_altitudes
    elif known < len(used) and (prior.height_m or known) and prior.propagation != "sky":
        code, check = "altitudes_assumed", missing_altitudes if is_straight else ground_altitudes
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


def ignored_statement(model: Model, recording: JobDataset) -> Iterator[tuple[str, str]]:
    """Yield a (code, message) warning for each transmitter property in the job that the model cannot use."""
    stated = stated_propagation(recording.transmitter)
    if stated not in {None, "ground"} and not model.plan.uses_path:
        yield (
            "transmitter_ignored",
            (
                f"the job states the propagation {stated}, but this model ignores propagation and height; the "
                "built-in model uses them"
            ),
        )
    band = recording.transmitter.band_hz if recording.transmitter else None
    timing = model.contract.timing
    if band and timing and timing.bands != "auto":
        low, high = timing.bands[0][0], timing.bands[-1][1]
        if band[1] <= low or high <= band[0]:
            yield (
                "transmitter_ignored",
                (
                    f"the job states the band {band[0]:g} to {band[1]:g} Hz, but this model measures only {low:g} to "
                    f"{high:g} Hz; the built-in model accepts any band"
                ),
            )

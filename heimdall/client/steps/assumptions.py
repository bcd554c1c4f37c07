"""Decide for each fix which of the assumptions behind its input can have moved it, and by how much.

See "Assumptions" in docs/methods.md.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

import numpy as np
import orjson

from heimdall.client.steps.widen import own_covariance_m2
from heimdall.inference.fields.json_fields import FixMembers, Json, encode_members
from heimdall.inputs.receivers.assumptions import Assumptions
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS, Floats, directions, range_sigma_m
from heimdall.numerics.geo.rounding import Rounded
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.warnings import WarningCode, Warnings

_CONTRADICTING_SIGMAS: Final = 4.0
"""Residual, in sigmas, that the consistency check would hardly miss. It fires at about 2.6."""
_ROAD_SPEED_M_S: Final = 50.0
"""Speed up to which frequency offsets may well be the Doppler shift of a vehicle, and not the errors of crystals."""


class Findings(NamedTuple):
    """The warnings about a fix's assumptions, and the factor by which its own covariance must grow to cover them."""

    warnings: Warnings
    variance_factor: float


class _RangeError(NamedTuple):
    code: WarningCode
    text: str
    sigma_m: float


def weigh_assumptions(given: FixMembers, assumed: Assumptions, start_s: float, frequency_hz: float | None) -> Findings:
    """Return what the assumptions mean for a fix.

    Args:
        start_s: seconds of the recording before the job's first sample.
        frequency_hz: the job's centre frequency.
    """
    fix = orjson.loads(encode_members({**given, "geojson": None}))  # Positions may be encoded already.
    used = {receiver["id"]: receiver["geolocation"] for receiver in fix["receivers_used"] if receiver["geolocation"]}
    sigma_m = range_sigma_m(_directions(fix, list(used.values())), own_covariance_m2(given))
    took_part = used.keys() | {arrival["id"] for arrival in fix.get("arrivals", ()) if arrival["heard"]}
    moved_m = {name: apart_m for name, apart_m in assumed.overridden_m.items() if name in took_part}
    warnings = dict(replace(assumed, overridden_m=moved_m).about_positions(sigma_m))
    errors = list(_rounding(fix, assumed.rounded_starts, sigma_m)) if assumed.rounded_starts else []
    if assumed.free_running_s and frequency_hz:
        # Each emission of a search was a job of its own.
        start_s += max((emission["start_s"] for emission in fix.get("emissions", ())), default=0.0)
        elapsed_s = {name: lead_s + start_s for name, lead_s in assumed.free_running_s.items()}
        errors += _clock_drift(fix, elapsed_s, frequency_hz, sigma_m)
    warnings |= {error.code: f"{error.text}. The ellipse is widened for that" for error in errors}
    if "inconsistent" in fix["flags"]:
        warnings |= assumed.suspects
    # An inconsistent fix's own sigma has grown by these very errors, so the larger counts, and not the sum.
    added = sum((error.sigma_m / sigma_m) ** 2 for error in errors) if sigma_m else 0.0
    return Findings(warnings, added if "inconsistent" in fix["flags"] else 1 + added)


def _rounding(fix: Json, rounded: Rounded, sigma_m: float) -> Iterator[_RangeError]:
    heard = [arrival["id"] for arrival in fix.get("arrivals") or () if arrival["heard"]]
    left_out = {receiver["id"] for receiver in fix["receivers_ignored"]}
    if warning := rounded.warning(heard, left_out, sigma_m, is_inconsistent="inconsistent" in fix["flags"]):
        yield _RangeError(rounded.code, warning, max(rounded.sigmas_m.get(name, 0.0) for name in heard))


def _directions(fix: Json, places: list[Any]) -> Floats:
    position = fix["position"]
    return directions(position["latitude"], position["longitude"], [place["coordinates"][1::-1] for place in places])


def _clock_drift(
    fix: Json, elapsed_s: Mapping[str, float], frequency_hz: float, sigma_m: float
) -> Iterator[_RangeError]:
    """Yield a warning if the sample clocks can have drifted apart since their timestamps.

    A crystal that detunes a receiver by Δ at the frequency f also makes its sample clock drift by Δ/f.
    """
    heard = [arrival for arrival in fix.get("arrivals", ()) if arrival.get("offset_hz") is not None]
    if len(heard) < FEWEST_RECEIVERS:
        return
    times_s = np.array([elapsed_s.get(arrival["id"], 0.0) for arrival in heard])
    rates_m_s = np.array([arrival["offset_hz"] for arrival in heard]) / frequency_hz * SPEED_IN_AIR_M_S
    errors_m = rates_m_s * times_s - np.mean(rates_m_s * times_s)
    # The offsets do not show an error that all crystals share. It matters only if the receivers started apart.
    staggered_m = float(rates_m_s.std() * np.linalg.norm(times_s - times_s.mean()))
    if max(float(np.linalg.norm(errors_m)), staggered_m) <= HARMFUL_SIGMAS * sigma_m:
        return
    if "inconsistent" not in fix["flags"]:
        # The offsets may also come from the tuners alone, or from motion. Neither delays the samples.
        slopes = np.column_stack([_directions(fix, [arrival["geolocation"] for arrival in heard]), np.ones(len(heard))])
        residuals_m = errors_m - slopes @ np.linalg.lstsq(slopes, errors_m)[0]
        if np.linalg.norm(residuals_m) > _CONTRADICTING_SIGMAS * sigma_m:
            return
        may_be_motion = len(heard) > FEWEST_RECEIVERS or np.abs(rates_m_s).max() < _ROAD_SPEED_M_S
        if may_be_motion and staggered_m <= HARMFUL_SIGMAS * sigma_m:
            return
    apart_ppm = 1e6 * np.ptp(rates_m_s) / SPEED_IN_AIR_M_S
    text = (
        f"clock drift may have caused range errors of about {max(np.ptp(errors_m), staggered_m):,.0f} m. The "
        f"receivers' oscillators differ by {apart_ppm:.2g} ppm, and the signal arrives up to {times_s.max():.3g} s "
        "after their last timestamp. Use the first samples of recordings that start together, or measure the drift "
        "with `heimdall calibrate`"
    )
    yield _RangeError(WarningCode.CLOCK_DRIFT, text, max(float(errors_m.std(ddof=1)), staggered_m))

"""Decide for each fix which of the assumptions behind its input can have moved it beyond its ellipse.

See "Assumptions" in docs/methods.md.
"""

import math
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

import numpy as np
import orjson

from heimdall.geo.paths import SPEED_IN_AIR_M_S
from heimdall.geo.receiver_geometry import HARMFUL_SIGMAS, Floats, directions, range_sigma_m
from heimdall.geo.sites import UNAMBIGUOUS_RECEIVERS
from heimdall.locating.members import encode_members
from heimdall.model.altitudes import Place, missing_altitudes
from heimdall.receivers.assumptions import Assumptions
from heimdall.wire.geo import Point, Receiver

Fix = Mapping[str, Any]
"""The JSON fields of a fix."""

ASSUMPTION_CODES: Final = frozenset(
    {
        "altitudes_assumed",
        "position_overridden",
        "clock_drift",
        "outside_annotation",
        "start_rounded",
        "position_rounded",
        "height_below_receivers",
        "order_assumed",
    }
)
"""The codes of the warnings that name an assumption about the input.

They raise no flag, because correct input causes them too, and programs drop flagged fixes.
"""

_CHOOSE_PART: Final = (
    "locate only the marked part. In Python, use a Window; on the command line, give --start {start} --duration "
    "{duration}"
)
_CONTRADICTING_SIGMAS: Final = 4.0
"""Residual, in sigmas, that the consistency check would hardly miss. It fires at about 2.6."""
_ROAD_SPEED_M_S: Final = 50.0
"""Speed up to which frequency offsets may well be the Doppler shift of a vehicle, and not the errors of crystals."""


def assumption_warnings(fix: Fix, assumed: Assumptions, start_s: float, frequency_hz: float | None) -> dict[str, str]:
    """Return the warnings, as {code: message}, for the assumptions that matter to a fix.

    Args:
        start_s: seconds of the recording before the job's first sample.
        frequency_hz: the job's centre frequency.
    """
    warnings = dict(_roundings(fix, assumed))
    if not assumed.needs_geometry:
        return warnings
    fix = orjson.loads(encode_members({**fix, "geojson": None}))  # Positions may be encoded already.
    used = {receiver["id"]: receiver["geolocation"] for receiver in fix["receivers_used"] if receiver["geolocation"]}
    sigma_m = range_sigma_m(_directions(fix, list(used.values())), fix["covariance_m2"])
    is_inconsistent = "inconsistent" in fix["flags"]
    took_part = used.keys() | {arrival["id"] for arrival in fix.get("arrivals", ()) if arrival["heard"]}
    moved_m = {name: apart_m for name, apart_m in assumed.overridden_m.items() if name in took_part}
    warnings.update(replace(assumed, overridden_m=moved_m).about_positions(sigma_m))
    if assumed.without_altitude and all(given["code"] != "altitudes_assumed" for given in fix.get("warnings", ())):
        warnings.update(_placeholder_altitudes(fix, used, assumed.without_altitude, sigma_m))
    if signal := fix.get("signal"):
        first_s = start_s + signal["start_s"]
        warnings.update(assumed.about_span((first_s, first_s + signal["duration_s"]), _CHOOSE_PART))
    if assumed.free_running_s and frequency_hz:
        # Each emission of a search was a job of its own.
        start_s += max((emission["start_s"] for emission in fix.get("emissions", ())), default=0.0)
        elapsed_s = {name: lead_s + start_s for name, lead_s in assumed.free_running_s.items()}
        warnings.update(_clock_drift(fix, elapsed_s, frequency_hz, sigma_m))
    if is_inconsistent:
        warnings.update(assumed.suspects)
    return warnings


def _roundings(fix: Fix, assumed: Assumptions) -> Iterator[tuple[str, str]]:
    """Yield the warnings about rounding. This runs for every fix of a table, so it takes the sigma from the DOP."""
    if not (assumed.rounded and (dop := (fix.get("quality") or {}).get("dop"))):
        return
    (east_m2, _), (_, north_m2) = fix["covariance_m2"]
    sigma_m, is_inconsistent = math.sqrt(east_m2 + north_m2) / dop, "inconsistent" in fix["flags"]
    heard = [arrival["id"] for arrival in fix.get("arrivals") or () if arrival["heard"]]
    left_out = {receiver["id"] for receiver in fix["receivers_ignored"]}.intersection(heard)
    for rounded in assumed.rounded:
        # If other receivers are to blame for the inconsistency, the rest still test the rounding.
        is_explained = bool(left_out) and left_out.isdisjoint(rounded.sigmas_m)
        used = [name for name in heard if not (is_explained and name in left_out)]
        if warning := rounded.warning(used, sigma_m, is_inconsistent=is_inconsistent and not is_explained):
            yield rounded.code, warning


def _directions(fix: Fix, places: list[Any]) -> Floats:
    position = fix["position"]
    return directions(position["latitude"], position["longitude"], [place["coordinates"][1::-1] for place in places])


def _placeholder_altitudes(
    fix: Fix, used: Mapping[str, Any], without_altitude: Collection[str], sigma_m: float
) -> Iterator[tuple[str, str]]:
    """Yield the warning that the model would give, if it knew that these receivers' altitudes were not given."""
    path = fix.get("path") or {}
    if path.get("propagation") != "line_of_sight" or path["height_m"] is None:
        return
    receivers = []
    for name, place in used.items():
        coordinates = place["coordinates"][:2] if name in without_altitude else place["coordinates"]
        receivers.append(Receiver(id=name, geolocation=Point(coordinates=tuple(coordinates))))
    transmitter = Place(fix["position"]["latitude"], fix["position"]["longitude"], path["height_m"])
    if warning := missing_altitudes(receivers, transmitter, sigma_m):
        yield "altitudes_assumed", warning


def _clock_drift(
    fix: Fix, elapsed_s: Mapping[str, float], frequency_hz: float, sigma_m: float
) -> Iterator[tuple[str, str]]:
    """Yield a warning if the sample clocks can have drifted apart since their timestamps.

    A crystal that detunes a receiver by Δ at the frequency f also makes its sample clock drift by Δ/f.
    """
    heard = [arrival for arrival in fix.get("arrivals", ()) if arrival.get("offset_hz") is not None]
    if len(heard) < UNAMBIGUOUS_RECEIVERS:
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
        may_be_motion = len(heard) > UNAMBIGUOUS_RECEIVERS or np.abs(rates_m_s).max() < _ROAD_SPEED_M_S
        if may_be_motion and staggered_m <= HARMFUL_SIGMAS * sigma_m:
            return
    apart_ppm = 1e6 * np.ptp(rates_m_s) / SPEED_IN_AIR_M_S
    yield (
        "clock_drift",
        (
            f"clock drift may have caused range errors of about {max(np.ptp(errors_m), staggered_m):,.0f} m, which "
            f"the ellipse does not include. The receivers' oscillators differ by {apart_ppm:.2g} ppm, and the signal "
            f"arrives as much as {times_s.max():.3g} s after their last timestamp. Use the first samples of "
            "recordings that start together, or measure the drift with `heimdall calibrate`"
        ),
    )

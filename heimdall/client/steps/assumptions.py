"""Decide for each fix which of the assumptions behind its input deserve a warning. None of them widens its ellipse.

See "Assumptions" in docs/methods.md.
"""

from dataclasses import replace

import orjson

from heimdall.client.steps.widen import own_covariance_m2
from heimdall.inference.fields.json_fields import FixMembers, encode_members
from heimdall.inputs.receivers.assumptions import Assumptions
from heimdall.numerics.geo.receiver_geometry import directions, range_sigma_m
from heimdall.wire.warnings import Warnings


def weigh_assumptions(given: FixMembers, assumed: Assumptions) -> Warnings:
    """Return the warnings about the assumptions that can have moved a fix, unless it has them already."""
    fix = orjson.loads(encode_members({**given, "geojson": None}))  # Positions may be encoded already.
    used = {receiver["id"]: receiver["geolocation"] for receiver in fix["receivers_used"] if receiver["geolocation"]}
    position, places = fix["position"], [place["coordinates"][1::-1] for place in used.values()]
    sigma_m = range_sigma_m(directions(position["latitude"], position["longitude"], places), own_covariance_m2(given))
    took_part = used.keys() | {arrival["id"] for arrival in fix.get("arrivals", ()) if arrival["heard"]}
    moved_m = {name: apart_m for name, apart_m in assumed.overridden_m.items() if name in took_part}
    warnings = dict(replace(assumed, overridden_m=moved_m).about_positions(sigma_m))
    if "inconsistent" in fix["flags"]:
        known = {warning["code"] for warning in fix.get("warnings", ())}
        warnings |= {code: text for code, text in assumed.suspects.items() if code not in known}
    return warnings

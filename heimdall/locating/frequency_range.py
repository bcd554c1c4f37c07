"""Warn of a job whose centre frequency is outside the range that the model's contract states."""

from typing import Final

from heimdall.locating.quality import Assessment

_CODE: Final = "unfamiliar"
"""Both the code of the out-of-distribution warning, and its flag."""
_HZ_PER_MHZ: Final = 1e6


def with_frequency_checked(
    assessment: Assessment, range_hz: tuple[float, float], frequency_hz: float | None
) -> Assessment:
    """Add the out-of-distribution warning if the frequency is outside the range. Recorders write 0 for "unknown"."""
    if not frequency_hz or range_hz[0] <= frequency_hz <= range_hz[1]:
        return assessment
    centre, low, high = (f"{hz / _HZ_PER_MHZ:.9g}" for hz in (frequency_hz, *range_hz))
    reason = (
        f"unlike the training data: the centre frequency is {centre} MHz, but the model is made for {low} to {high} "
        "MHz; check the job's routing key"
    )
    details = {warning["code"]: warning["detail"] for warning in assessment.warnings}
    details[_CODE] = f"{reason}; {details[_CODE]}" if _CODE in details else reason
    members = dict(assessment.members)
    if "quality" in members:
        members["quality"] = members["quality"] | {"notes": [reason, *members["quality"]["notes"]]}
    return assessment._replace(
        flags=list(dict.fromkeys([*assessment.flags, _CODE])),
        warnings=[{"code": code, "detail": detail} for code, detail in details.items()],
        members=members,
    )

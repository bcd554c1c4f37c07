"""Run the checks of a model's contract on a fix."""

import math
from collections.abc import Mapping, Sequence
from typing import Final

from heimdall.inference.contract.checks import Check
from heimdall.inference.features.measurements import Unfamiliarity
from heimdall.inference.features.receiver_rows import ReceiverRows
from heimdall.inference.fields.json_fields import Json
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.evidence import Evidence
from heimdall.numerics.geo.ellipse import principal_axes
from heimdall.numerics.geo.receiver_geometry import azimuthal_gap_deg, dilution, unit_vectors
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, count_sites, describe_sites
from heimdall.wire.geo import Receiver, receiver_id
from heimdall.wire.warnings import WarningCode, Warnings

NOTHING_TO_CHECK: Final = "detected by three receivers or fewer, which is too few to check the fix for consistency"
_REASONS: Final = {
    "inconsistent": "the receivers disagree",
    "poor_geometry": "poor geometry of the receivers",
    "unfamiliar": "unlike the training data",
}
_QUANTITIES: Final = {
    "dop": "dilution of precision",
    "gap_deg": "azimuthal gap in degrees",
    "axis_ratio": "ellipse's axis ratio",
}
"""The names that messages use for the quantities that a check's `value` field can name."""
_HZ_PER_MHZ: Final = 1e6


def run_checks(evidence: Evidence, fix: Estimate) -> tuple[Warnings, Json]:
    """Return the warnings of the checks that fail, and the result's `quality` field."""
    dop = gap_deg = None
    if evidence.receivers:
        units = unit_vectors(fix.latitude_deg, fix.longitude_deg, evidence.places)
        dop, gap_deg = dilution(units), azimuthal_gap_deg(units)
    # Receivers that do not determine the position dilute it infinitely.
    geometry = {"dop": math.inf if dop is None and evidence.receivers else dop, "gap_deg": gap_deg}
    values: dict[str, float | None] = {}
    failed: Warnings = {}
    for check in evidence.model.contract.checks:
        value = values[check.flag] = _value(check, evidence, fix, geometry)
        if check.raised(value):
            found = evidence.measured.unfamiliarity if check.statistics else None
            failed[WarningCode(check.flag)] = (
                about_unfamiliar(check, found, evidence.job.receivers, evidence.rows)
                if found
                else _reason(check, value)
            )
    heard = sum(evidence.measured.heard)
    notes = [describe_sites(evidence.in_use, evidence.shared_sites)] if evidence.shared_sites else []
    is_untested = "inconsistent" in values and WarningCode.INCONSISTENT not in failed
    if is_untested and count_sites(heard, evidence.shared_sites) <= FEWEST_RECEIVERS:
        notes.append(NOTHING_TO_CHECK)
    return failed, {
        "dop": dop,
        "gap_deg": gap_deg,
        "consistency": values.get("inconsistent"),
        "unfamiliarity": values.get("unfamiliar"),
        "receivers_heard": heard,
        "notes": notes,
    }


def wrong_frequency(range_hz: tuple[float, float], frequency_hz: float | None) -> str | None:
    """Return a warning if the frequency is outside the contract's range. Recorders write 0 for "unknown"."""
    if not frequency_hz or range_hz[0] <= frequency_hz <= range_hz[1]:
        return None
    centre, low, high = (f"{hz / _HZ_PER_MHZ:.9g}" for hz in (frequency_hz, *range_hz))
    return (
        f"unlike the training data: the centre frequency is {centre} MHz, but the model is made for {low} to {high} "
        "MHz; check the job's routing key"
    )


def about_unfamiliar(check: Check, found: Unfamiliarity, receivers: Sequence[Receiver], rows: ReceiverRows) -> str:
    """Word the result of the out-of-distribution check, with the one of a job's receivers that stands out, if any."""
    reason = _reason(check, found.score)
    if found.outlier is None:
        return reason
    channel = rows.occupied[1][found.outlier]
    name = receiver_id(receivers, channel)
    return f"{reason}; {name} stands out (without this receiver, the score is {found.without_outlier:.3g})"


def _reason(check: Check, value: float | None) -> str:
    return f"{_REASONS[check.flag]}: the {_quantity(check)} is {value:.3g}, which is {check.limit}"


def _quantity(check: Check) -> str:
    if check.value is not None:
        return _QUANTITIES[check.value]
    if check.output == "consistency":  # The output of the built-in solver.
        return "consistency test's p-value"
    return f"model's output `{check.output}`" if check.output else "out-of-distribution score"


def _value(check: Check, evidence: Evidence, fix: Estimate, geometry: Mapping[str, float | None]) -> float | None:
    if check.value == "axis_ratio":
        axes = principal_axes(fix.covariance_m2)
        return axes.sigma_major_m / axes.sigma_minor_m if axes.sigma_minor_m else math.inf
    if check.value is not None:
        return geometry[check.value]
    if check.output is None:
        return evidence.measured.unfamiliarity.score if evidence.measured.unfamiliarity else None
    value = float(evidence.row[check.output].item(0))
    return value if math.isfinite(value) and value >= 0 else None

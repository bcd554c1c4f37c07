"""Quality figures of a fix beyond its ellipse, and the flags raised by the checks of the model's contract."""

import math
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.geo.ellipse import principal_axes
from heimdall.geo.receiver_geometry import azimuthal_gap_deg, dilution, directions, second_position
from heimdall.jobs.recording import Recording
from heimdall.model.contract.checks import Check
from heimdall.model.measures import HEARD, UNFAMILIARITY
from heimdall.model.model import Model
from heimdall.model.outputs import Estimate
from heimdall.model.seating import ReceiverRows

Row = Mapping[str, NDArray[np.generic]]

_UNKNOWNS: Final = 3
NOTHING_TO_CHECK: Final = "heard by three receivers or fewer: too few to check the fix"
_REASONS: Final = {
    "inconsistent": "the receivers disagree",
    "poor_geometry": "poor geometry of the receivers",
    "unfamiliar": "unlike the training data",
}


class Assessment(NamedTuple):
    """What the checks found out about one fix.

    Attributes:
        flags: released flags to raise.
        warnings: each with `code` and `detail`.
        members: further members of the fix's JSON. They replace those of the same name, such as `quality` or
            `receivers_used`. Leave out what is empty.
        estimate: replaces the model's estimate; None keeps it.
    """

    flags: Sequence[str] = ()
    warnings: Sequence[Mapping[str, str]] = ()
    members: Mapping[str, Any] = MappingProxyType({})
    estimate: Estimate | None = None


UNCHECKED: Final = Assessment()


def assess(  # noqa: PLR0913, PLR0917
    model: Model,
    recording: Recording,
    rows: ReceiverRows,
    row: Row,
    fix: Estimate,
    confidences: Sequence[float],  # noqa: ARG001
) -> Assessment:
    """Judge a fix. Pure: `row` may come from the cache, so the IQ is not read.

    Args:
        model: located the sample.
        recording: the job's metadata.
        rows: the receivers' rows in the model's tensors.
        row: the sample's raw outputs and measures.
        fix: position and covariance read from `row`.
        confidences: levels of the ellipses that the job asks for.

    Raises:
        JobError: the sample has no position after all.
    """
    if not model.contract.checks:
        return UNCHECKED
    axes = principal_axes(fix.covariance_m2)
    axis_ratio = axes.sigma_major_m / axes.sigma_minor_m if axes.sigma_minor_m else math.inf
    checks, heard = model.contract.checks, row[HEARD].astype(bool)
    places = _hearing_places(recording, rows, heard)
    figures = _geometry(fix, places)
    values = {**figures, "axis_ratio": axis_ratio}
    second = None if places is None else _second_position(model, fix, places)
    if places is not None and (figures["dop"] is None or second):  # They do not determine the position.
        values["dop"] = math.inf
    found = {check.flag: _value(check, row, values) for check in checks}
    raised = [check for check in checks if check.raised(found[check.flag])]
    testable = any(check.flag == "inconsistent" for check in checks)
    notes = [f"{_REASONS[check.flag]}: {found[check.flag]:.3g}, {check.limit}" for check in raised]
    if second:
        notes.append("the times of arrival also fit {:.4f}, {:.4f}".format(*second))
    if testable and heard.sum() <= _UNKNOWNS:
        notes.append(NOTHING_TO_CHECK)
    figures |= {
        "consistency": found.get("inconsistent"),
        "unfamiliarity": found.get("unfamiliar"),
        "receivers_heard": int(heard.sum()),
        "notes": notes,
    }
    return Assessment([check.flag for check in raised], members={"quality": figures})


def _hearing_places(recording: Recording, seated: ReceiverRows, heard: NDArray[np.bool_]) -> NDArray[np.float64] | None:
    """Latitude and longitude of the receivers that hear it (n, 2); None if their positions are unknown."""
    receivers = recording.receivers
    if not receivers:
        return None
    rows, channels = seated.occupied
    hearing = channels[heard[rows]].tolist()
    return np.array([receivers[channel].geolocation.coordinates[1::-1] for channel in hearing]).reshape(-1, 2)


def _geometry(fix: Estimate, places: NDArray[np.float64] | None) -> dict[str, Any]:
    """Dilution of precision and azimuthal gap of receivers."""
    if places is None:
        return {"dop": None, "gap_deg": None}
    units = directions(fix.latitude_deg, fix.longitude_deg, places)
    return {"dop": dilution(units), "gap_deg": azimuthal_gap_deg(units)}


def _second_position(model: Model, fix: Estimate, places: NDArray[np.float64]) -> tuple[float, float] | None:
    """Another position in the model's area that fits the same times of arrival; None if it does not use any."""
    if not model.contract.needs_arrivals:
        return None
    second = second_position(fix.latitude_deg, fix.longitude_deg, fix.covariance_m2, places)
    return None if second is None or model.admission.outside_area(*np.array(second)[:, np.newaxis])[0] else second


def _value(check: Check, row: Row, values: Mapping[str, float | None]) -> float | None:
    if check.value is not None:
        return values[check.value]
    if check.statistics is not None:
        return float(row[UNFAMILIARITY].reshape(-1)[0])
    value = float(np.asarray(row[check.output or ""], np.float64).reshape(-1)[0])
    return value if np.isfinite(value) and value >= 0 else None

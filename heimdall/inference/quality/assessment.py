"""Assess a fix: refuse it if its position would mean nothing, and otherwise collect its warnings and measurements."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from heimdall.errors.jobs import ReceiverMismatch
from heimdall.inference.features.measurements import Measurements, levels_in
from heimdall.inference.features.receiver_rows import ReceiverRows
from heimdall.inference.fields.ellipses import second_members
from heimdall.inference.fields.json_fields import FixMembers
from heimdall.inference.fields.levels import level_members
from heimdall.inference.fields.local_positions import SECOND_POSITION
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.quality.clock_doubts import clock_doubts
from heimdall.inference.quality.clock_warnings import impossible_delays
from heimdall.inference.quality.contract_limits import run_checks, wrong_frequency
from heimdall.inference.quality.evidence import Evidence, Row
from heimdall.inference.quality.flight import flight_warnings
from heimdall.inference.quality.hypotheses import Doubt, doubt_about
from heimdall.inference.quality.path_warnings import altitude_warnings, ignored_height, path_warnings
from heimdall.inference.quality.reach import is_out_of_reach
from heimdall.inference.quality.receiver_report import measured_members, why_left_out
from heimdall.inference.quality.refusals import require_meaningful_arrivals, require_usable_statement
from heimdall.inference.quality.rounded_sites import rounding_warnings
from heimdall.inference.quality.signal_warnings import signal_warnings
from heimdall.inference.quality.within import UNUSED, Circle
from heimdall.wire.warnings import WarningCode, Warnings


@dataclass(slots=True)
class Assessment:
    """The result of the quality checks on one fix.

    Attributes:
        estimate: the position with its own covariance, before any doubt widens that.
        members: JSON fields to add to the fix or to override, such as `quality` or `receivers_used`.
        second: another position that fits the arrivals.
        doubt: what else may explain the arrivals, if a warning suggests anything.
    """

    estimate: Estimate
    warnings: Warnings
    members: FixMembers = field(default_factory=FixMembers)
    second: Estimate | None = None
    doubt: Doubt | None = None


def assess(  # noqa: PLR0913, PLR0917
    model: Model,
    job: JobDataset,
    index: int,
    rows: ReceiverRows,
    row: Row,
    fix: Estimate,
    confidences: Sequence[float],
) -> Assessment:
    """Assess the quality of a fix. The IQ is not read, because the model output may come from the cache.

    Args:
        index: the item's index in its job.
        rows: the receivers' rows in the model's tensors.
        fix: position and covariance read from `row`.
        confidences: levels of the ellipses that the job asks for.

    Raises:
        JobError: the position would mean nothing.
    """
    start, length = job.ranges[index]
    found = Assessment(fix, dict(model.plan.length_warnings(length)))
    if job.transmitter:
        require_usable_statement(model, job)
        found.warnings.update(ignored_height(model, job))
    if rows.faulty:
        found.warnings[WarningCode.RECEIVER_LEFT_OUT] = "; ".join(f"left out {id_}: {why}" for id_, why in rows.faulty)
    circle = Circle.of(job, rows) if model.plan.uses_within else None
    if circle:
        found.members["within"] = circle.member()
    elif job.within:
        found.warnings[WarningCode.WITHIN_IGNORED] = UNUSED
    if levels := levels_in(row):
        found.members["receiver_levels"] = level_members(levels, job.receivers, model.contract.level)
    if measured := Measurements.unpack(row, rows.occupied[0]):
        evidence = Evidence(model, job, rows, row, measured)
        if model.plan.uses_arrivals:
            _assess_arrivals(found, evidence, start, circle, confidences)
        else:
            found.warnings = _failed_checks(found, evidence) | found.warnings
    if (range_hz := model.contract.frequency_range_hz) and (text := wrong_frequency(range_hz, job.center_frequency_hz)):
        _add(found.warnings, WarningCode.UNFAMILIAR, text)
    return found


def _assess_arrivals(
    found: Assessment, evidence: Evidence, start: int, circle: Circle | None, confidences: Sequence[float]
) -> None:
    require_meaningful_arrivals(evidence)
    found.estimate, second = fix, _ = evidence.positions(found.estimate)
    found.members.update(measured_members(evidence, fix))
    failed, warnings = _failed_checks(found, evidence), found.warnings
    is_inconsistent = WarningCode.INCONSISTENT in failed
    if is_inconsistent and (cause := impossible_delays(evidence)):
        if evidence.used == evidence.measured.heard:
            raise ReceiverMismatch(f"no position allows these times of arrival: {cause}")
        failed[WarningCode.CLOCK_OFFSET] = cause
    if clocks := clock_doubts(evidence, fix, start, is_inconsistent=is_inconsistent):
        found.estimate, second = fix, _ = clocks.covered(fix), second and clocks.covered(second)
    if circle:
        warnings.update(circle.warnings(fix))
    is_outside_circle = second and circle and circle.beyond_m(fix) <= 0 < circle.beyond_m(second)
    if second and not is_outside_circle and not is_out_of_reach(second, evidence, fix):
        found.second, found.members["second_position"] = second, second_members(second, confidences)
        warnings[WarningCode.SECOND_POSITION] = SECOND_POSITION.format("{:.4f}, {:.4f}".format(*second))
    if not all(evidence.used) and (left_out := "; ".join(why_left_out(evidence))):
        _add(warnings, WarningCode.RECEIVER_LEFT_OUT, left_out)
    warnings.update(signal_warnings(evidence))
    warnings.update(altitude_warnings(evidence, fix, is_inconsistent=is_inconsistent))
    warnings.update(flight_warnings(evidence, fix, is_inconsistent=is_inconsistent))
    warnings.update(path_warnings(evidence, fix))
    warnings.update(rounding_warnings(evidence, is_inconsistent=is_inconsistent))
    found.warnings = failed | (clocks.warnings if clocks else {}) | warnings
    found.doubt = doubt_about(evidence, fix, found.second, circle, found.warnings, clocks.sigma_m if clocks else 0.0)


def _failed_checks(found: Assessment, evidence: Evidence) -> Warnings:
    if not evidence.model.contract.checks:
        return {}
    failed, found.members["quality"] = run_checks(evidence, found.estimate)
    return failed


def _add(warnings: Warnings, code: WarningCode, text: str) -> None:
    """Add a warning. If the code has another cause already, name both."""
    warnings[code] = f"{text}; {warnings[code]}" if code in warnings else text

"""Add client-side information to results: excluded receivers, local position, date, source and warnings."""

from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from typing import Any, Final, NamedTuple, cast

from pydantic import BaseModel

from heimdall.client.steps.assumptions import weigh_assumptions
from heimdall.client.steps.widen import Scaling, scale_variances
from heimdall.errors import HeimdallError, LocalizationError
from heimdall.inference.fields.json_fields import Members, attach_warnings, encode_members, parse_members
from heimdall.inference.fields.local_positions import add_local_positions
from heimdall.inference.parsing.dates import date_of
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission, frame_of_job
from heimdall.wire.events import SampleResult
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import JobResult, LocalizationResult
from heimdall.wire.warnings import WARNING_TABLE, WarningCode, Warnings

Result = JobResult | SampleResult
RawOutcome = Result | HeimdallError | Members

_IF_STATED: Final = ("source", "within", "pooled")
_ABOUT_THE_INPUT: Final = frozenset(
    {
        WarningCode.ALTITUDES_ASSUMED,
        WarningCode.HEIGHT_BELOW_RECEIVERS,
        WarningCode.POSITION_ROUNDED,
        WarningCode.START_ROUNDED,
        WarningCode.CLOCK_DRIFT,
        *(code for code, row in WARNING_TABLE.items() if row.by_client and not row.flag),
    }
)
"""The warnings that concern a whole input and set no flag, so that its report repeats them."""
_MOVED: Final = (
    "{} has moved: its times of arrival no longer fit the earlier ones, so pooling has restarted. Its last one or "
    "two fixes may still show the old position"
)
_OMITTED: Final = {
    name: field.default for name, field in LocalizationResult.model_fields.items() if name not in _IF_STATED
}
"""The default of every result field, in order. Workers omit empty fields, but `--json` output includes them."""


class CompletedTransmission:
    """A transmission with its result or error.

    Args:
        transmission: the input that was located.
        answer: an error, a result object, or the result as a dict of JSON fields. A dict is parsed only on demand,
            because parsing takes about as long as locating times of arrival.
    """

    __slots__ = ("_answer", "error", "transmission")

    def __init__(self, transmission: Transmission, answer: RawOutcome) -> None:
        self.transmission, self._answer = transmission, answer
        self.error = answer if isinstance(answer, HeimdallError) else None

    @property
    def result(self) -> Result:
        """The parsed result. Accessing it raises the error if the job failed."""
        if isinstance(self._answer, HeimdallError):
            raise copy(self._answer)
        if isinstance(self._answer, dict):
            self._answer = parse_members(self._answer)
        return self._answer

    @property
    def result_without_geojson(self) -> Result:
        """Like `result`, but a single fix's `geojson` may be empty. Its rings take most of the time to parse."""
        if isinstance(self._answer, dict) and "position" in self._answer:
            return parse_members(self._answer | {"geojson": {}})
        return self.result

    @property
    def members(self) -> Members:
        """The result as a dict of JSON fields, which avoids parsing it. GeoJSON values may be pre-encoded."""
        return self._answer if isinstance(self._answer, dict) else cast(Members, self.result.model_dump(mode="json"))

    @property
    def flags(self) -> Sequence[str]:
        """The flags of a single fix. Anything else has none."""
        flags: Sequence[str] = (
            self._answer.get("flags", ()) if isinstance(self._answer, dict) else getattr(self._answer, "flags", ())
        )
        return flags

    def rejected(self) -> list[tuple[str, str]]:
        """Return (receiver id, reason) for each receiver that the model excluded from the fix.

        Receivers that the client excluded before sending the job are not listed.
        """
        answer = self._answer
        if isinstance(answer, dict):
            fixes = answer.get("predictions", [answer])
            ignored = [(entry["id"], entry["reason"]) for fix in fixes for entry in fix.get("receivers_ignored", ())]
        else:
            fixes = getattr(answer, "predictions", [answer])
            ignored = [(entry.id, entry.reason) for fix in fixes for entry in getattr(fix, "receivers_ignored", ())]
        by_client = {(entry.id, entry.reason) for entry in self.transmission.ignored}
        return [entry for entry in ignored if entry not in by_client]

    def warnings(self) -> dict[str, str]:
        """Return the warnings of the fix, or of all fixes of a batch, as {code: message}."""
        answer = self._answer
        if isinstance(answer, dict):
            fixes = answer.get("predictions", [answer])
            return {entry["code"]: entry["detail"] for fix in fixes for entry in fix.get("warnings", ())}
        fixes = getattr(answer, "predictions", [answer])
        return {entry.code: entry.detail for fix in fixes for entry in getattr(fix, "warnings", ())}

    def json(self, more: Mapping[str, Any]) -> bytes:
        """Serialise the result as JSON, with the extra fields in `more`."""
        members = self.members
        # A parsed sample of a batch has a position too, but lacks keys that have no default.
        is_fix = "position" in members if members is self._answer else isinstance(self._answer, LocalizationResult)
        return encode_members({**(_OMITTED if is_fix else {}), **members, **more})

    def complete(self) -> CompletedTransmission:
        """Add the transmission's date, source, excluded receivers, local position and warnings to the result.

        Call this only once. It returns the outcome itself.
        """
        transmission, job = self.transmission, self.transmission.job
        frame = transmission.frame or frame_of_job(job)
        date = date_of(job) if isinstance(job, Arrivals) else None
        context = transmission.ignored or transmission.source or transmission.doubts or transmission.assumed
        if self.error or not (frame or date or context or transmission.pooled):
            return self
        members = self.members
        members["capture_time"] = members["capture_time"] or date
        if transmission.source is not None:
            members["source"] = transmission.source
        if transmission.pooled:
            members["pooled"] = transmission.pooled
        if transmission.has_moved:
            name = transmission.source or members["session_id"] or "the transmitter"
            attach_warnings(members, {WarningCode.SOURCE_MOVED: _MOVED.format(name)})
        for fix in members.get("predictions", [members]):
            if "position" in fix and transmission.ignored:
                ignored = [receiver.model_dump() for receiver in transmission.ignored]
                fix["receivers_ignored"] = [*fix["receivers_ignored"], *ignored]
            if "position" in fix and frame:
                add_local_positions(fix, frame)
            if "position" in fix and transmission.assumed:
                attach_warnings(fix, weigh_assumptions(fix, transmission.assumed))
        self.keep(members)
        if doubts := transmission.doubts:
            warn([Objection(self, doubts)])
        return self

    def keep(self, members: Members) -> None:
        """Replace the result's JSON fields. If the result is a parsed object, rebuild it with the same class."""
        if isinstance(self._answer, BaseModel):
            self._answer = self._answer.model_validate_json(encode_members(members))


class Objection(NamedTuple):
    """Warnings about a single fix, with the factor on its own covariance that they make necessary."""

    outcome: CompletedTransmission
    warnings: Warnings
    with_flags: bool = True
    variance_factor: float = 1.0


def warn(objections: Sequence[Objection]) -> None:
    """Add the warnings to their fixes, and widen those."""
    objected = [(objection, objection.outcome.members) for objection in objections]
    for objection, fix in objected:
        attach_warnings(fix, objection.warnings, with_flags=objection.with_flags)
    scale_variances(Scaling(fix, fix, objection.variance_factor) for objection, fix in objected)
    for objection, fix in objected:
        objection.outcome.keep(fix)


def report_warnings(report: InputReport, outcomes: Iterable[CompletedTransmission]) -> None:
    """Add the warnings that concern the input of these fixes to a report."""
    for outcome in outcomes:
        for doubt, message in (outcome.transmission.doubts or {}).items():
            report.warn(doubt, message)
        for code, message in outcome.warnings().items():
            if code in _ABOUT_THE_INPUT:
                report.warn(code, message)


def report_outcomes(report: InputReport, outcomes: Sequence[CompletedTransmission]) -> None:
    """Add the receptions that these fixes did not use, and the warnings about their input, to a report."""
    report_warnings(report, outcomes)
    for outcome in outcomes:
        transmission = outcome.transmission
        if transmission.ignored and isinstance(transmission.job, Arrivals):
            first = transmission.ignored[0]
            report.add("receptions", f"{first.id} in {transmission.name} ({first.reason})", len(transmission.ignored))
        for receiver, reason in outcome.rejected():
            report.add("rejected receptions", f"{receiver} in {transmission.name} ({reason})")


def answered(name: str, answer: Result | Problem) -> CompletedTransmission:
    """Wrap the reply to a job that another program published as a `CompletedTransmission`.

    The job's `session_id` is used as the transmitter's name.
    """
    unknown = Transmission(name, HeimdallError("only the answer is known"), source=answer.session_id)
    return CompletedTransmission(unknown, LocalizationError(answer) if isinstance(answer, Problem) else answer)

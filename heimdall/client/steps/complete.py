"""Add client-side information to results: excluded receivers, local position, date, source and warnings."""

from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from typing import Any, Final, NamedTuple, cast

from heimdall.client.steps.assumptions import weigh_assumptions
from heimdall.client.steps.widen import Scaling, scale_variances
from heimdall.errors import HeimdallError, LocalizationError
from heimdall.inference.fields.json_fields import Members, attach_warnings, encode_members
from heimdall.inference.fields.local_positions import add_local_positions
from heimdall.inference.parsing.dates import date_of
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission, frame_of_job
from heimdall.wire.events import SampleResult
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, JobResult, LocalizationResult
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

    Every step works on a result's JSON fields, however it has arrived. The result object is a view of them. Either is
    made from the other only on demand, because that takes about as long as locating times of arrival.

    Args:
        transmission: the input that was located.
        answer: an error, a result object, or the result as a dict of JSON fields.
    """

    __slots__ = ("_kind", "_members", "_parsed", "error", "transmission")

    def __init__(self, transmission: Transmission, answer: RawOutcome) -> None:
        self.transmission = transmission
        self.error: HeimdallError | None = None
        self._members: Members = {}
        self._kind: type[Result] = LocalizationResult
        self._parsed: Result | None = None
        if isinstance(answer, HeimdallError):
            self.error = answer
        elif isinstance(answer, dict):
            self._members, self._kind = answer, BatchResult if "predictions" in answer else LocalizationResult
        else:
            self._parsed, self._kind = answer, type(answer)

    @property
    def members(self) -> Members:
        """The result's JSON fields, to be read only. GeoJSON values may be pre-encoded. Raises the job's error."""
        if self.error:
            raise copy(self.error)
        if self._parsed is not None and not self._members:
            self._members = cast(Members, self._parsed.model_dump(mode="json"))
        return self._members

    def members_to_change(self) -> Members:
        """Return `members` for changing them in place. The result is parsed again when it is next needed."""
        members, self._parsed = self.members, None
        return members

    @property
    def result(self) -> Result:
        """The result object, of the class that it came in. Accessing it raises the error if the job failed."""
        if self._parsed is None:
            self._parsed = self._kind.model_validate_json(encode_members(self.members))
        return self._parsed

    @property
    def result_without_geojson(self) -> Result:
        """Like `result`, but a single fix's `geojson` may be empty. Its rings take most of the time to parse."""
        if self._parsed is None and "position" in self._members:
            return self._kind.model_validate_json(encode_members(self._members | {"geojson": {}}))
        return self.result

    @property
    def flags(self) -> Sequence[str]:
        """The flags of a single fix. Anything else has none."""
        return () if self.error else self.members.get("flags", ())

    def rejected(self) -> list[tuple[str, str]]:
        """Return (receiver id, reason) for each receiver that the model excluded from the fix.

        Receivers that the client excluded before sending the job are not listed.
        """
        ignored = [
            (entry["id"], entry["reason"]) for fix in self._fixes() for entry in fix.get("receivers_ignored", ())
        ]
        by_client = {(entry.id, entry.reason) for entry in self.transmission.ignored}
        return [entry for entry in ignored if entry not in by_client]

    def warnings(self) -> dict[str, str]:
        """Return the warnings of the fix, or of all fixes of a batch, as {code: message}."""
        return {entry["code"]: entry["detail"] for fix in self._fixes() for entry in fix.get("warnings", ())}

    def json(self, more: Mapping[str, Any]) -> bytes:
        """Serialise the result as JSON, with the extra fields in `more`."""
        omitted = _OMITTED if issubclass(self._kind, LocalizationResult) else {}
        return encode_members({**omitted, **self.members, **more})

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
        members = self.members_to_change()
        members["capture_time"] = members["capture_time"] or date
        if transmission.source is not None:
            members["source"] = transmission.source
        if transmission.pooled:
            members["pooled"] = transmission.pooled
        if transmission.has_moved:
            name = transmission.source or members["session_id"] or "the transmitter"
            attach_warnings(members, {WarningCode.SOURCE_MOVED: _MOVED.format(name)})
        for fix in self._fixes():
            if transmission.ignored:
                ignored = [receiver.model_dump() for receiver in transmission.ignored]
                fix["receivers_ignored"] = [*fix["receivers_ignored"], *ignored]
            if frame:
                add_local_positions(fix, frame)
            if transmission.assumed:
                attach_warnings(fix, weigh_assumptions(fix, transmission.assumed))
        if doubts := transmission.doubts:
            warn([Objection(self, doubts)])
        return self

    def _fixes(self) -> list[Members]:
        """Return the single fix, or those of a batch without its errors. A failed job has none."""
        fixes = [] if self.error else self.members.get("predictions", [self.members])
        return [fix for fix in fixes if "position" in fix]


class Objection(NamedTuple):
    """Warnings about a single fix, with the factor on its own covariance that they make necessary."""

    outcome: CompletedTransmission
    warnings: Warnings
    with_flags: bool = True
    variance_factor: float = 1.0


def warn(objections: Sequence[Objection]) -> None:
    """Add the warnings to their fixes, and widen those."""
    objected = [(objection, objection.outcome.members_to_change()) for objection in objections]
    for objection, fix in objected:
        attach_warnings(fix, objection.warnings, with_flags=objection.with_flags)
    scale_variances(Scaling(fix, fix, objection.variance_factor) for objection, fix in objected)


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

"""Add to an answer what only the client knows: the receivers that it left out, frame, date, source and doubts."""

import logging
from collections.abc import Iterable, Mapping
from copy import copy
from typing import Any, Final

from heimdall.errors import HeimdallError, LocalizationError
from heimdall.locating.members import Members, encode_members, parse_members
from heimdall.omissions import Omission, count_omission
from heimdall.stamps.dates import date_of
from heimdall.transmission import Transmission, frame_of_job
from heimdall.wire.events import SampleResult
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import JobResult, LocalizationResult

logger = logging.getLogger(__name__)

Result = JobResult | SampleResult
Answer = Result | HeimdallError | Members

_IF_STATED: Final = ("source", "within")
_OMITTED: Final = {name: one.default for name, one in LocalizationResult.model_fields.items() if name not in _IF_STATED}
"""Every key of a result, in its order. Workers omit empty members, but `--json` has always had them."""


class Outcome:
    """A transmission with its result or error.

    Args:
        transmission: what was located.
        answer: the error, the result, or the members of its JSON. These become a result only if it is asked for,
            because that takes about as long as to locate time stamps.
    """

    __slots__ = ("_answer", "error", "transmission")

    def __init__(self, transmission: Transmission, answer: Answer) -> None:
        self.transmission, self._answer = transmission, answer
        self.error = answer if isinstance(answer, HeimdallError) else None

    @property
    def result(self) -> Result:
        """The result. Raises the error instead, if there is one."""
        if isinstance(self._answer, HeimdallError):
            raise copy(self._answer)
        if isinstance(self._answer, dict):
            self._answer = parse_members(self._answer)
        return self._answer

    @property
    def members(self) -> Members:
        """The members of a result's JSON; quicker than `result`. `geojson` and geolocations may be encoded already."""
        return self._answer if isinstance(self._answer, dict) else self.result.model_dump(mode="json")

    def rejected(self) -> list[tuple[str, str]]:
        """Each receiver that the model, and not the client, has left out of a fix, with the reason."""
        answer = self._answer
        if isinstance(answer, dict):
            fixes = answer.get("predictions", [answer])
            ignored = [(entry["id"], entry["reason"]) for fix in fixes for entry in fix.get("receivers_ignored", ())]
        else:
            fixes = getattr(answer, "predictions", [answer])
            ignored = [(entry.id, entry.reason) for fix in fixes for entry in getattr(fix, "receivers_ignored", ())]
        by_client = {(entry.id, entry.reason) for entry in self.transmission.ignored}
        return [entry for entry in ignored if entry not in by_client]

    def json(self, more: Mapping[str, Any]) -> bytes:
        """The JSON of a result, with `more` members."""
        members = self.members
        # A parsed sample of a batch has a position too, but lacks keys that have no default.
        is_fix = "position" in members if members is self._answer else isinstance(self._answer, LocalizationResult)
        return encode_members({**(_OMITTED if is_fix else {}), **members, **more})

    def doubt(self, doubts: Mapping[str, str]) -> None:
        """Add warnings, by their codes, to a single fix."""
        fix = self.members
        fix["flags"] = list(dict.fromkeys([*fix["flags"], "inconsistent"]))
        fix["warnings"] = [*fix.get("warnings", ()), *({"code": one, "detail": doubts[one]} for one in doubts)]
        self._keep(fix)

    def complete(self) -> "Outcome":
        """Add what the transmission knows. Call it once."""
        one, job = self.transmission, self.transmission.job
        frame, date = one.frame or frame_of_job(job), date_of(job) if isinstance(job, Arrivals) else None
        if self.error or not (frame or date or one.ignored or one.source or one.doubts):
            return self
        members = self.members
        members["capture_time"] = members["capture_time"] or date
        if one.source is not None:
            members["source"] = one.source
        for fix in members.get("predictions", [members]):
            if "position" in fix and one.ignored:
                fix["receivers_ignored"] = [*fix["receivers_ignored"], *(each.model_dump() for each in one.ignored)]
            if "position" in fix and frame:
                fix["local_position"] = frame.position_of(fix)
        self._keep(members)
        if one.doubts:
            self.doubt(one.doubts)
        return self

    def _keep(self, members: Members) -> None:
        """A result stays of its class, such as a transmitter of `--all`."""
        if not isinstance(self._answer, dict | HeimdallError):
            self._answer = self._answer.model_validate_json(encode_members(members))


def count_rejected(outcomes: Iterable[Outcome]) -> None:
    """Add the receivers that the model has left out of these fixes to a command's last lines."""
    rejected = [(outcome.transmission.name, *entry) for outcome in outcomes for entry in outcome.rejected()]
    if rejected:
        name, receiver, reason = rejected[0]
        count_omission(logger, Omission("rejected receptions", f"{receiver} in {name} ({reason})", len(rejected)))


def answered(name: str, answer: Result | Problem) -> Outcome:
    """The outcome of a job that another program has published. Its session is its source."""
    unknown = Transmission(name, HeimdallError("only the answer is known"), source=answer.session_id)
    return Outcome(unknown, LocalizationError(answer) if isinstance(answer, Problem) else answer)

"""Answer in local metres where the receivers were given in them."""

from heimdall.commands.locate.jobs import Outcome
from heimdall.geo.local_frame import LocalFrame
from heimdall.wire.result import LocalizationResult


def in_frame(outcomes: list[Outcome], frame: LocalFrame | None) -> list[Outcome]:
    """The outcomes, with `local_position` in each single fix if there is a frame."""
    if frame is None:
        return outcomes
    return [one if one.error or "position" not in one.members else _placed(one, frame) for one in outcomes]


def _placed(outcome: Outcome, frame: LocalFrame) -> Outcome:
    members = frame.added_to(outcome.members)
    if "emissions" in members and isinstance(outcome.result, LocalizationResult):  # A transmitter of --all stays one.
        return Outcome(outcome.job, outcome.result.model_validate(members))
    return Outcome(outcome.job, members)

"""Answer in local metres where the receivers were given in them."""

from heimdall.commands.locate.jobs import Outcome
from heimdall.geo.local_frame import LocalFrame


def in_frame(outcomes: list[Outcome], frame: LocalFrame | None) -> list[Outcome]:
    """The outcomes, with `local_position` in each single fix if there is a frame."""
    if frame is None:
        return outcomes
    return [
        one if one.error or "position" not in one.members else Outcome(one.job, frame.added_to(one.members))
        for one in outcomes
    ]

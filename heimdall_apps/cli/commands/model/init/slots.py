"""Draft a contract's receiver slots from a recording, if the network can tell receivers apart only by their rows.

Without slots, a job's channels fill the rows in the job's order. A job that lacks a receiver, or lists the receivers in
another order, then gets a wrong position without any error.
"""

from collections.abc import Sequence
from typing import Final

from heimdall.wire.geo import Receiver
from heimdall_apps.cli.commands.model.init.guesses import Document, Questions

_POSITION_COLUMNS: Final = ("lat", "lon", "north_m", "east_m", "delta_lat", "delta_lon")
_COORDINATES: Final = 2
_MAY_BE_NEEDLESS: Final = (
    "the slots were drafted from the recording, assuming that each row stands for a fixed receiver. If the model's "
    "inputs include the receivers' positions or ids, replace `slots` with `set`"
)


def draft_slots(document: Document, questions: Questions, receivers: Sequence[Receiver]) -> None:
    """Give each of a recording's receivers a slot in the draft if the network needs that, or else ask for slots."""
    if "set" not in document["receivers"] or "slots" in document["receivers"]:
        return
    verdicts = [_identifies_receivers(bound) for bound in document["inputs"].values()]
    if any(verdicts):
        questions.pop("receivers/set", None)
        return
    rows = document["receivers"]["set"]["max"] or len(receivers)
    if not receivers or len(receivers) != rows:
        questions["receivers/set"] = (
            f"the recording's metadata names {len(receivers)} receivers, which does not match the model's rows, so no "
            "slots were drafted. If each row stood for a fixed receiver in training, give a recording with all of "
            "them in that order, or replace `set` with `slots` yourself. Otherwise a missing receiver would shift the "
            "rows, and give wrong positions"
        )
        return
    slots = [receiver.model_dump(mode="json", include={"id", "geolocation"}) for receiver in receivers]
    document["receivers"]["slots"] = slots
    if None in verdicts:
        questions["receivers/slots"] = _MAY_BE_NEEDLESS


def _identifies_receivers(bound: Document) -> bool | None:
    """Return whether an input tells the network which receiver is in each row, or None if that is still unknown."""
    match bound.get("feature"):
        case "log_mel" | "iq" | "receiver_mask":
            return False
        case "receiver_positions":
            return True
        case "receiver_ids" if bound.get("table") is not None:
            return bool(bound["table"] != "row")
        case "receiver_features" if isinstance(bound.get("columns"), list):
            names = [column.get("name") if isinstance(column, dict) else None for column in bound["columns"]]
            if any(name in _POSITION_COLUMNS for name in names):
                return True
            return None if names.count(None) >= _COORDINATES else False
        case _:
            return None

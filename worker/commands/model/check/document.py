"""Find and validate a contract document; report every error with its place."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import orjson
from pydantic import ValidationError

from heimdall.model.contract.document import METADATA_KEY, ModelContract, parse_contract
from worker.commands.model.check.report import Report

CHECK: Final = "contract"
OPEN_QUESTIONS: Final = "open_questions"
"""Key of the card that holds a draft's open questions: place → question."""

_PAGE: Final = "docs/model-contract.md"
_MISSING: Final = "Field required"
# For a field with alternatives, pydantic reports the errors of each. Only those of plausible alternatives are shown:
# part of the alternative's name → whether a value could be intended as it.
_ALTERNATIVES: Final[dict[str, Callable[[Any, str], bool]]] = {
    "Slots": lambda value, _: isinstance(value, dict) and "slots" in value,
    "ReceiverSet": lambda value, _: not isinstance(value, dict) or "slots" not in value,
    "tuple[": lambda value, name: isinstance(value, list) and len(value) == name.count(",") + 1,
    "dict[": lambda value, _: isinstance(value, dict),
    "Origin": lambda value, _: isinstance(value, dict),
    "literal[": lambda value, _: not isinstance(value, dict),
}


def read_document(inside: dict[str, str], beside: Path | None, report: Report) -> tuple[ModelContract, bytes] | None:
    """Read the contract and its text. If there is no valid one, report why and return None.

    Args:
        inside: metadata of the model file.
        beside: the contract's own file, which takes precedence.
    """
    where = f"{METADATA_KEY} in the model" if beside is None else beside.name
    text = inside.get(METADATA_KEY, "").encode() if beside is None else beside.read_bytes()
    if not text.strip():
        report.fail(
            CHECK,
            "there is no contract, neither in the model nor beside it" if beside is None else f"{where} is empty",
            "draft one with `heimdall model init`, and pass it with --contract",
        )
        return None
    document = _parse(text, where, report)
    contract = None if document is None else _validate(document, where, report)
    return None if contract is None else (contract, text)


def _parse(text: bytes, where: str, report: Report) -> dict[str, Any] | None:
    try:
        document = parse_contract(text)
    except orjson.JSONDecodeError as error:
        report.fail(
            CHECK,
            f"{where} is not valid JSON: line {error.lineno}, column {error.colno}: {error.msg}",
            "correct it there",
        )
        return None
    if not isinstance(document, dict):
        report.fail(CHECK, f"{where} is not a JSON object", f"its fields are described in {_PAGE}")
        return None
    return document


def _validate(document: dict[str, Any], where: str, report: Report) -> ModelContract | None:
    try:
        contract = ModelContract.model_validate(document)
    except ValidationError as error:
        _report(document, error, report)
        return None
    report.ok(CHECK, f"{where} is valid")
    questions = _questions(contract.card)
    if questions:
        report.warn(
            CHECK,
            f"its card still has open questions of the draft, on {', '.join(questions)}",
            f"check each value, then remove card/{OPEN_QUESTIONS}",
        )
    return contract


def _report(document: dict[str, Any], error: ValidationError, report: Report) -> None:
    """Report one finding per open question, even if it concerns several places, and one per other error."""
    questions = _questions(document.get("card"))
    open_: dict[str, list[str]] = {}
    for place, (wrong, value) in _errors(document, error).items():
        if value is None and wrong != _MISSING:
            open_.setdefault(_question(questions, place), []).append(place)
        else:
            report.fail(CHECK, f"{place}: {wrong}", f"see {_PAGE}", place=place)
    for asked, places in open_.items():
        where = places[0] if len(places) == 1 else f"{asked} ({len(places)} places)"
        report.fail(CHECK, f"{where} is not filled in", questions.get(asked, f"see {_PAGE}"), place=asked)


def _questions(card: Any) -> dict[str, str]:
    questions = card.get(OPEN_QUESTIONS) if isinstance(card, dict) else None
    return {str(k): str(v) for k, v in questions.items()} if isinstance(questions, dict) else {}


def _question(questions: dict[str, str], place: str) -> str:
    """The place whose question covers this one: itself or a parent; itself if there is no question."""
    holder = place
    while holder and holder not in questions:
        holder = holder.rpartition("/")[0]
    return holder or place


def _errors(document: dict[str, Any], error: ValidationError) -> dict[str, tuple[str, Any]]:
    """Place → its error and its value."""
    found: dict[str, tuple[str, Any]] = {}
    implausible: dict[str, tuple[str, Any]] = {}
    for one in error.errors(include_url=False):
        parts, plausible = _place(document, one["loc"])
        place = "/".join(map(str, parts)) or "the whole"
        (found if plausible else implausible).setdefault(
            place, (one["msg"].removeprefix("Value error, "), one["input"])
        )
    # A value that matches no alternative at all must still be reported.
    return found | {place: wrong for place, wrong in implausible.items() if not any(f.startswith(place) for f in found)}


def _place(document: dict[str, Any], parts: Sequence[int | str]) -> tuple[list[int | str], bool]:
    """Translate pydantic's location into the document's keys, and tell whether the alternative in it is plausible.

    For an implausible alternative, the place is that of the value itself.
    """
    place: list[int | str] = []
    node: Any = document
    for part in parts:
        inside = part in node if isinstance(node, dict) else isinstance(node, list) and part in range(len(node))
        alternative = None if inside else _alternative(part)
        if alternative is not None:
            if not alternative(node, str(part)):
                return place, False
        elif inside:
            node = node[part]
            place.append(part)
        elif isinstance(part, int) or (isinstance(node, dict) and part == parts[-1]):
            place.append(part)
    return place, True


def _alternative(part: int | str) -> Callable[[Any, str], bool] | None:
    return next((matches for name, matches in _ALTERNATIVES.items() if name in str(part)), None)

"""Find and validate a model's contract, and report every error with its JSON path."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import orjson
from pydantic import ValidationError

from heimdall.inference.contract.document import METADATA_KEY, ModelContract, parse_contract
from heimdall_apps.cli.commands.model.check.report import Report

CHECK: Final = "contract"
OPEN_QUESTIONS: Final = "open_questions"
"""The model card field in which a draft contract lists the questions that the user must still answer."""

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
    """Return the parsed contract and its raw text. If it is missing or invalid, report why and return None.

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
            "correct the JSON at that position",
        )
        return None
    if not isinstance(document, dict):
        report.fail(CHECK, f"{where} is not a JSON object", f"a contract's fields are described in {_PAGE}")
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
            f"the contract still lists open questions from `heimdall model init`, about {', '.join(questions)}",
            f"check each value, then remove card/{OPEN_QUESTIONS}",
        )
    return contract


def _report(document: dict[str, Any], error: ValidationError, report: Report) -> None:
    """Add a model contract's validation errors to the report.

    A draft contract lists questions for the user, and one question may cover several empty fields. The errors for those
    fields are merged into one finding.
    """
    questions = _questions(document.get("card"))
    open_: dict[str, list[str]] = {}
    for place, (wrong, value) in _errors(document, error).items():
        if value is None and wrong != _MISSING:
            open_.setdefault(_question(questions, place), []).append(place)
        else:
            report.fail(CHECK, f"{place}: {wrong}", f"see {_PAGE}", place=place)
    for asked, places in open_.items():
        where = places[0] if len(places) == 1 else f"{asked} ({len(places)} fields)"
        report.fail(CHECK, f"{where} is not filled in", questions.get(asked, f"see {_PAGE}"), place=asked)


def _questions(card: Any) -> dict[str, str]:
    questions = card.get(OPEN_QUESTIONS) if isinstance(card, dict) else None
    return {str(k): str(v) for k, v in questions.items()} if isinstance(questions, dict) else {}


def _question(questions: dict[str, str], place: str) -> str:
    """Find the question in a draft contract that asks the user for the field at the JSON path `place`.

    Return the question's JSON path, which is `place` or its nearest ancestor with a question. If no question covers the
    field, return `place` unchanged.
    """
    holder = place
    while holder and holder not in questions:
        holder = holder.rpartition("/")[0]
    return holder or place


def _errors(document: dict[str, Any], error: ValidationError) -> dict[str, tuple[str, Any]]:
    """Return the error message and the offending value for each invalid JSON path."""
    errors: dict[str, tuple[str, Any]] = {}
    implausible: dict[str, tuple[str, Any]] = {}
    for details in error.errors(include_url=False):
        parts, plausible = _place(document, details["loc"])
        place = "/".join(map(str, parts)) or "the whole"
        target = errors if plausible else implausible
        target.setdefault(place, (details["msg"].removeprefix("Value error, "), details["input"]))
    # A value that matches no alternative at all must still be reported.
    return errors | {
        place: wrong for place, wrong in implausible.items() if not any(f.startswith(place) for f in errors)
    }


def _place(document: dict[str, Any], parts: Sequence[int | str]) -> tuple[list[int | str], bool]:
    """Convert a pydantic error location to a JSON path, and return the path and whether the error is relevant.

    For a union field, pydantic reports an error for every alternative type. An error is irrelevant if the input was
    clearly not meant to be that type. The path then ends at the union field.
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

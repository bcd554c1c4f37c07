"""Draft a contract from the graph: known values are filled in, the others are null and have a question.

The questions are kept in the draft's card, by place. `heimdall model check` shows them for missing values, and repeats
the others until they are removed.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import orjson
from rich.console import Console
from rich.text import Text

from heimdall.model.contract.document import METADATA_KEY, parse_contract
from heimdall.model.graph import Size
from worker.commands.model.check.document import OPEN_QUESTIONS
from worker.commands.model.init.guesses import (
    Document,
    Guess,
    Questions,
    guess_confidence,
    guess_input,
    guess_position,
    guess_uncertainty,
    receiver_rows,
    rows_elsewhere,
)
from worker.commands.model.init.known_values import apply_known_values, is_draft, value_at
from worker.commands.model.inputs import NoSuchModel, check_readable
from worker.commands.model.onnx_file import CURE, OnnxFile, external_data, read_onnx


@dataclass(frozen=True, slots=True)
class Draft:
    """A drafted contract.

    Attributes:
        missing: place → question, for values that are null.
        unsure: place → question, for values that were guessed.
    """

    document: Document
    missing: Questions
    unsure: Questions


def draft(file: OnnxFile, known: Mapping[str, Any] | None = None) -> Draft:
    """Draft the contract of a graph.

    Args:
        file: structure of the ONNX file.
        known: a draft for models of this kind, whose values are used.
    """
    elsewhere = rows_elsewhere(file.inputs)
    inputs = {tensor.name: guess_input(tensor, elsewhere) for tensor in file.inputs}
    rows = [receiver_rows(tensor, inputs[tensor.name]) for tensor in file.inputs]
    parts = {f"inputs/{name}": guess for name, guess in inputs.items()} | {
        "receivers": _receivers(rows),
        "position": guess_position(file.outputs),
        "uncertainty": guess_uncertainty(file.outputs),
    }
    document: Document = {
        "version": "1",
        "sample_rate": None,
        "min_samples": 512,
        "area": None,
        "level": None,
        **{part: parts[part].document for part in ("receivers", "position", "uncertainty")},
        "inputs": {name: guess.document for name, guess in inputs.items()},
        "confidence": guess_confidence(file.outputs),
        "golden": [],
    }
    questions = {f"{place}/{inner}": text for place, guess in parts.items() for inner, text in guess.questions.items()}
    questions |= _GENERAL
    if document["confidence"]:
        questions["confidence"] = "is it between 0 and 1? if not, use null"
    if known is not None:
        apply_known_values(document, questions, known, [tensor.name for tensor in file.outputs])
    return _sorted(document, questions)


_MAY_BE_NULL: Final = {"sample_rate", "area", "golden"}
_GENERAL: Final = {
    "sample_rate": "in hertz, if the model accepts one rate only; null = any",
    "min_samples": "minimum number of samples per receiver",
    "area": "where the model is valid: [west, south, east, north] or a GeoJSON Polygon",
    "level": "`dbfs`, or `dbm` if training used the power at the antenna; each receiver must then state full_scale_dbm",
    "golden": "at least one recording with the outputs of the training code",
}


def _receivers(rows: list[Size]) -> Guess:
    fixed = [size for size in rows if isinstance(size, int)]
    limit = max(fixed, default=None)
    if len(fixed) < len(rows) and limit == 1:
        limit = None  # This only means that inputs have no receiver axis.
    questions = {"set": "does the model know a fixed network, with a row per receiver? then replace set by slots"}
    if limit is None:
        questions["set/max"] = "maximum number of receivers, at most 64"
    questions["min_present"] = "minimum number of receivers in training"
    return Guess({"set": {"max": limit, "keep": "strongest"}, "min_present": None}, questions)


def _sorted(document: Document, questions: Questions) -> Draft:
    """Separate questions on missing values from those on guessed ones."""
    missing = {
        place: text for place, text in questions.items() if place not in _MAY_BE_NULL and _is_missing(document, place)
    }
    unsure = {place: text for place, text in questions.items() if place not in missing and _asks(document, place)}
    document["card"] = {OPEN_QUESTIONS: missing | unsure}
    return Draft(document, missing, unsure)


def _asks(document: Document, place: str) -> bool:
    """Whether a question is still open; not if the graph fixes the size."""
    return not (place.endswith("/length") and isinstance(value_at(document, place), int))


def _is_missing(document: Document, place: str) -> bool:
    value = value_at(document, place)
    return value is None or (isinstance(value, list) and any(_is_null(item) for item in value))


def _is_null(item: Any) -> bool:
    return item is None or (isinstance(item, dict) and None in item.values())


def draft_contract(model: Path, like: Path | None) -> tuple[OnnxFile, Draft]:
    """Read a model's graph, and draft its contract.

    Args:
        model: the ONNX file.
        like: a draft for models of this kind, whose values are used.

    Raises:
        NoSuchModel: the model or the draft cannot be read.
    """
    check_readable(model)
    try:
        file = read_onnx(model)
    except ValueError as error:
        raise NoSuchModel(f"{model}: not an ONNX model: {error}") from error
    return file, draft(file, None if like is None else _known(like))


def _known(like: Path) -> dict[str, Any]:
    check_readable(like)
    try:
        known = parse_contract(like.read_bytes())
    except orjson.JSONDecodeError as error:
        raise NoSuchModel(f"{like}: not valid JSON: {error}") from None
    if not is_draft(known):
        raise NoSuchModel(f"{like}: not a contract")
    return dict(known)


def show_questions(model: Path, output: Path | None, file: OnnxFile, drafted: Draft, console: Console) -> None:
    """Print a draft's open questions, and the command to run next."""
    if METADATA_KEY in file.metadata:
        console.print("The model already contains a contract; this draft uses only its graph.")
    for tensor in file.inputs:
        if tensor.shape and isinstance(tensor.shape[0], int):
            console.print(
                f"The batch axis of {tensor} is fixed. Export it with a dynamic one, or write max_batch: 1 if it is 1."
            )
    if file.external:
        console.print(f"{external_data(file)}: {CURE}.", soft_wrap=True)
    _list("Fill in (null in the draft):", drafted.missing, console)
    _list("Check (guessed values):", drafted.unsure, console)
    place = output or "contract.json"
    console.print(f"\nThen: heimdall model check {model} --contract {place}", soft_wrap=True)


def _list(title: str, questions: dict[str, str], console: Console) -> None:
    if not questions:
        return
    console.print(f"\n{title}")
    for place, question in questions.items():
        console.print(Text.assemble("  ", (place, "bold"), ": ", question))

"""Draft a model contract from an ONNX graph.

Values that the graph does not reveal are null or guessed, and each has a question for the user. The questions are
stored in the draft's model card, keyed by JSON path. `heimdall model check` reports them until they are removed.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import orjson
from rich.console import Console
from rich.text import Text

from heimdall.inference.contract.document import METADATA_KEY, parse_contract
from heimdall.inference.model.graph import Size
from heimdall_apps.cli.commands.model.check.document import OPEN_QUESTIONS
from heimdall_apps.cli.commands.model.init.guesses import (
    OWN_PREPROCESSING,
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
from heimdall_apps.cli.commands.model.init.known_values import apply_known_values, is_draft, value_at
from heimdall_apps.cli.commands.model.init.stated import Stated, apply_stated
from heimdall_apps.cli.commands.model.inputs import Candidate, NoSuchModel, check_readable, structure, validated
from worker.rollout.onnx_file import OnnxFile


@dataclass(frozen=True, slots=True)
class Draft:
    """A draft contract and its open questions.

    Attributes:
        missing: questions about values that are null, keyed by JSON path.
        unsure: questions about values that were guessed, keyed by JSON path.
    """

    document: Document
    missing: Questions
    unsure: Questions


def draft(file: OnnxFile, known: Mapping[str, Any] | None = None, stated: Stated | None = None) -> Draft:
    """Draft the contract for an ONNX graph.

    Args:
        file: structure of the ONNX file.
        known: an existing draft for models of this kind, used as a template.
        stated: values from the command line, which override the graph and the template.

    Raises:
        NoSuchModel: a preset or value from the command line matches no field of the draft.
    """
    position = guess_position(file.outputs)
    elsewhere = rows_elsewhere(file.inputs)
    inputs = {tensor.name: guess_input(tensor, elsewhere) for tensor in file.inputs}
    rows = [receiver_rows(tensor, inputs[tensor.name]) for tensor in file.inputs]
    parts = {f"inputs/{name}": guess for name, guess in inputs.items()} | {
        "receivers": _receivers(rows),
        "position": position,
        "uncertainty": guess_uncertainty(file.outputs, position.document["output"]),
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
        questions["confidence"] = "is this output a confidence between 0 and 1? If not, use null"
    if known is not None:
        apply_known_values(document, questions, known, [tensor.name for tensor in file.outputs])
    if any(tensor.shape and tensor.shape[0] == 1 for tensor in file.inputs):
        document["max_batch"] = 1
    apply_stated(document, questions, stated or Stated())
    return _sorted(document, questions)


_MAY_BE_NULL: Final = re.compile(r"sample_rate|area|uncertainty/(unit|axes)|inputs/.+/fmax")
_WHICH_LIBRARY: Final = (
    "which library computed the spectrogram? Use --preset librosa or --preset torchaudio; for other code, answer the "
    f"questions in card/{OPEN_QUESTIONS}. {OWN_PREPROCESSING}"
)
_GENERAL: Final = {
    "sample_rate": "the sample rate that the model needs, in hertz, or null if it accepts any",
    "min_samples": "minimum number of samples per receiver; it should fill the inputs, which are padded otherwise",
    "area": "where the model is valid: [west, south, east, north] or a GeoJSON Polygon",
    "level": (
        "the unit of power in training: `dbfs` (relative to full scale) or `dbm` (at the antenna). With `dbm`, each "
        "receiver must state full_scale_dbm"
    ),
}


def _receivers(rows: list[Size]) -> Guess:
    fixed = [size for size in rows if isinstance(size, int)]
    limit = max(fixed, default=None)
    if len(fixed) < len(rows) and limit == 1:
        limit = None  # This only means that inputs have no receiver axis.
    questions = {
        "set": (
            "was the model trained on a fixed network, with one row per receiver? If so, replace `set` with `slots`, "
            "or give --recording to have the slots drafted"
        )
    }
    if limit is None:
        questions["set/max"] = "maximum number of receivers, at most 64"
    questions["min_present"] = "minimum number of receivers in training"
    return Guess({"set": {"max": limit, "keep": "strongest"}, "min_present": None}, questions)


def _sorted(document: Document, questions: Questions) -> Draft:
    """Build the `Draft`, splitting its questions into missing values and guessed values."""
    missing = {
        place: text
        for place, text in questions.items()
        if not _MAY_BE_NULL.fullmatch(place) and _is_missing(document, place)
    }
    unsure = {place: text for place, text in questions.items() if place not in missing and _asks(document, place)}
    document["card"] = {OPEN_QUESTIONS: missing | unsure}
    return Draft(document, missing, unsure)


def _asks(document: Document, place: str) -> bool:
    """Return whether the draft contract needs a question for the user about the field at a JSON path.

    The result is False only for the length of a model input, if that length is already known.
    """
    return not (place.endswith("/length") and isinstance(value_at(document, place), int))


def _is_missing(document: Document, place: str) -> bool:
    value = value_at(document, place)
    return value is None or (isinstance(value, list) and any(_is_null(item) for item in value))


def _is_null(item: Any) -> bool:
    return item is None or (isinstance(item, dict) and None in item.values())


def draft_contract(found: Candidate, like: Path | None, stated: Stated) -> tuple[OnnxFile, Draft]:
    """Read a model's graph and draft its contract, using the draft file `like` as a template if given.

    Raises:
        NoSuchModel: the model or the draft cannot be read, or stated values make a contract that is not valid.
    """
    if stated.preset is not None and stated.preset.template is not None:
        if like is not None:
            raise NoSuchModel(f"--preset {stated.preset} and --like each give a whole draft: choose one")
        like, stated = stated.preset.template, replace(stated, preset=None, network=stated.preset)
    file = structure(found)
    drafted = draft(file, None if like is None else _known(like), stated)
    if stated.values and not drafted.missing:
        validated(drafted.document)
    return file, drafted


def _known(like: Path) -> dict[str, Any]:
    check_readable(like)
    try:
        known = parse_contract(like.read_bytes())
    except orjson.JSONDecodeError as error:
        raise NoSuchModel(f"{like}: not valid JSON: {error}") from None
    if not is_draft(known):
        raise NoSuchModel(f"{like}: not a contract")
    return dict(known)


def show_questions(model: str, output: Path | None, file: OnnxFile, drafted: Draft, console: Console) -> None:
    """Print a draft's open questions, and the command to run next."""
    if METADATA_KEY in file.metadata:
        console.print("The model already contains a contract; this draft uses only its graph.")
    for tensor in file.inputs:
        if tensor.shape and isinstance(tensor.shape[0], int):
            result = (
                "jobs will run one by one (max_batch)" if tensor.shape[0] == 1 else "workers cannot serve the model"
            )
            console.print(
                f"The batch axis of {tensor} is fixed, so {result}. Export the model with a dynamic batch axis."
            )
    missing, unsure = drafted.missing, drafted.unsure
    for mel in [place.removesuffix("mel_scale") for place in missing if place.endswith("/mel_scale")]:
        missing = {mel.removesuffix("/"): _WHICH_LIBRARY} | _outside(mel, missing)
        unsure = _outside(mel, unsure)
    _list("Fill in these fields, by editing the draft or with --set PATH=VALUE:", missing, console)
    _list("Check:", unsure, console)
    command = f"check {model}" if drafted.missing else f"golden {model} RECORDING -o golden.json"
    console.print(f"\nThen: heimdall model {command} --contract {output or 'contract.json'}", soft_wrap=True)


def _outside(part: str, questions: Questions) -> Questions:
    return {place: question for place, question in questions.items() if not place.startswith(part)}


def _list(title: str, questions: dict[str, str], console: Console) -> None:
    if not questions:
        return
    console.print(f"\n{title}")
    for place, question in questions.items():
        console.print(Text.assemble("  ", (place, "bold"), ": ", question))

"""`heimdall model init`: draft a contract from a graph, with questions on what the graph does not show."""

from pathlib import Path
from typing import Any

import orjson
from rich.console import Console
from rich.text import Text

from heimdall.model.contract.document import METADATA_KEY, parse_contract
from worker.commands.model.check.candidate import NoSuchModel, check_readable
from worker.commands.model.init.draft import Draft, draft
from worker.commands.model.init.known_values import is_draft
from worker.commands.model.onnx_file import CURE, OnnxFile, external_data, read_onnx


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

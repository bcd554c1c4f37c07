"""Fill in a new draft contract from an existing draft that serves as a template (`--like`).

Inputs and outputs are matched by name or, if an exporter renamed them, by feature. Types and sizes from the graph take
precedence.
"""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any, Final

from heimdall_apps.cli.commands.model.check.document import OPEN_QUESTIONS
from heimdall_apps.cli.commands.model.init.guesses import Document, Questions

_READ: Final = ("position", "uncertainty")
_FIXED: Final = ("dtype", "n_mels", "length")
"""Contract fields of a model input for which a value in the ONNX graph overrides the `--like` template."""
_ABSENT: Final = object()


def apply_known_values(document: Document, questions: Questions, known: Mapping[str, Any], outputs: list[str]) -> None:
    """Copy the values and open questions of the `--like` template into a draft model contract, in place.

    Args:
        document: the draft made from the graph.
        questions: the draft's open questions, keyed by JSON path.
        known: the template. Values that depend on the training run are null, with questions in its model card.
        outputs: names of the graph's outputs.
    """
    names = _matched(document["inputs"], known.get("inputs", {}))
    for name, other in names.items():
        document["inputs"][name] = _input(document["inputs"][name], known["inputs"][other])
    for part in _READ:
        document[part] = _output(document[part], known.get(part, {}), outputs)
    document["receivers"] = _receivers(document["receivers"], known.get("receivers"))
    others = {key: value for key, value in known.items() if key not in {*_READ, "inputs", "receivers", "card"}}
    document |= deepcopy(others)
    open_questions = known.get("card", {}).get(OPEN_QUESTIONS, {})
    _drop_answered(document, questions, known)
    renamed = {f"inputs/{other}/": f"inputs/{name}/" for name, other in names.items()}
    for place, question in open_questions.items():
        prefix = next((old for old in renamed if place.startswith(old)), "")
        questions[renamed.get(prefix, "") + place.removeprefix(prefix)] = question
    for place in [place for place in questions if value_at(document, place, _ABSENT) is _ABSENT]:
        del questions[place]  # It concerns an input that this graph does not have.


def _matched(drafted: Document, known: Document) -> dict[str, str]:
    """Map each input name in the graph to the matching input name in the template."""
    names = {name: name for name in drafted if name in known}
    for name in drafted:
        feature = drafted[name].get("feature")
        same = [other for other in known if other not in names.values() and known[other].get("feature") == feature]
        if name not in names and len(same) == 1:
            names[name] = same[0]
    return names


def _input(drafted: Document, known: Document) -> Document:
    if known.get("feature") not in {None, drafted.get("feature")}:
        return {"dtype": drafted["dtype"]} | deepcopy(known)  # The feature guessed from the graph was wrong.
    fixed = {key: drafted[key] for key in _FIXED if drafted.get(key) is not None}
    merged = drafted | deepcopy(known) | fixed
    if isinstance(merged.get("frames"), dict) and drafted.get("frames"):
        merged["frames"]["count"] = drafted["frames"]["count"]
    return merged


def _output(drafted: Document, known: Document, outputs: list[str]) -> Document:
    merged = drafted | deepcopy(known)
    if known.get("kind") == "constant":  # Another model's constant must not hide this graph's own uncertainty.
        return merged if drafted.get("output") is None else drafted
    if merged.get("output") in outputs:
        return merged
    return merged | {"output": drafted["output"]} if "output" in drafted else drafted


def _receivers(drafted: Document, known: Document | None) -> Document:
    if known is None:
        return drafted
    merged = deepcopy(known)
    if isinstance(merged.get("set"), dict) and drafted["set"]["max"] is not None:
        merged["set"]["max"] = drafted["set"]["max"]
    return merged


def is_draft(known: Any) -> bool:
    """Return whether a JSON value has the basic structure of a contract."""
    if not isinstance(known, dict):
        return False
    parts = ("inputs", "position", "uncertainty", "receivers", "card")
    if not all(isinstance(known.get(part, {}), dict) for part in parts):
        return False
    open_questions = known.get("card", {}).get(OPEN_QUESTIONS, {})
    if not isinstance(open_questions, dict) or not all(isinstance(text, str) for text in open_questions.values()):
        return False
    return all(isinstance(bound, dict) for bound in known.get("inputs", {}).values())


def value_at(document: Document, place: str, default: Any = None) -> Any:
    """Return the value at a JSON path such as `receivers/slots/0/id`, or `default` if the path does not exist.

    Names of inputs may contain slashes, such as `serving/iq:0`.
    """
    node: Any = document
    while place:
        members = _members(node)
        name = max((name for name in members if f"{place}/".startswith(f"{name}/")), key=len, default=None)
        if name is None:
            return default
        node, place = members[name], place[len(name) + 1 :]
    return node


def _members(node: Any) -> Mapping[str, Any]:
    if isinstance(node, list):
        return {str(index): item for index, item in enumerate(node)}
    return node if isinstance(node, dict) else {}


def _drop_answered(document: Document, questions: Questions, known: Mapping[str, Any]) -> None:
    """Remove a draft contract's questions about fields for which the `--like` template supplies a value."""
    for place in [place for place in questions if place.split("/")[0] in known]:
        if not _holds_null(value_at(document, place)):
            del questions[place]


def _holds_null(node: Any) -> bool:
    if isinstance(node, dict | list):
        return any(map(_holds_null, node.values() if isinstance(node, dict) else node))
    return node is None

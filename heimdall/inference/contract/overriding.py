"""Describe how a `contract.json` differs from the embedded contract that it would override."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import orjson
from pydantic import ValidationError

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import ModelContract, parse_contract
from heimdall.wire.text import printable

_NAMED: Final = 5
"""Number of differences that are named, so that the error stays a few lines long."""
_MAX_VALUE: Final = 40
"""Longest value that is shown, in characters."""


def refuse_override(beside: Path, embedded: bytes) -> None:
    """Raise ModelRejected if a contract's file that nobody has named says anything else than the embedded contract."""
    if found := describe_override(beside, embedded):
        raise ModelRejected(
            f"{printable(str(beside))} differs from the model's embedded contract: {found}. If the file is out of "
            "date, remove it. To use it, name it, as in `heimdall model register --contract FILE` or "
            "Locator(model, contract=FILE)"
        )


def describe_override(beside: Path, embedded: bytes) -> str | None:
    """Say how a contract's file differs from the embedded contract, if it does.

    Layout, defaults that are spelt out, and golden vectors make no difference, because they change no fix. Nor does a
    file that is not JSON, which is refused later.
    """
    if not embedded:
        return None
    try:
        used = _normalised(beside.read_bytes())
    except orjson.JSONDecodeError:
        return None
    try:
        differences = list(_differences(used, _normalised(embedded), ()))
    except orjson.JSONDecodeError:
        differences = ["the embedded one is not valid JSON"]
    more = f", and {len(differences) - _NAMED} more" if len(differences) > _NAMED else ""
    return printable("; ".join(differences[:_NAMED]) + more) or None


def _normalised(text: bytes) -> Any:
    """Parse a contract, and fill in its defaults if it is valid."""
    document = parse_contract(text)
    try:
        return ModelContract.model_validate(document).model_dump(mode="json", exclude={"golden"})
    except ValidationError:
        return document


def _differences(used: Any, embedded: Any, path: tuple[str, ...]) -> Iterator[str]:
    if isinstance(used, dict) and isinstance(embedded, dict):
        for key in used | embedded:
            yield from _differences(used.get(key), embedded.get(key), (*path, key))
    elif used != embedded:
        where, values = "/".join(path) or "the document", [orjson.dumps(value).decode() for value in (used, embedded)]
        is_short = max(map(len, values)) <= _MAX_VALUE
        yield f"{where} is {values[0]} instead of {values[1]}" if is_short else f"{where} differs"

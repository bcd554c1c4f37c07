"""The files of a model to check."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heimdall.errors import ModelRejected
from worker.rollout.files import CONTRACT_NAME, MODEL_NAME
from worker.rollout.plan import VersionRecord

SCHEME: Final = "models:"
_REFERENCE: Final = re.compile(r"models:/+(?P<name>[A-Za-z0-9_.-]{1,64})(?:@(?P<alias>[\w.-]+)|/(?P<version>[0-9]+))")


@dataclass(frozen=True, slots=True)
class Candidate:
    """A model and its contract.

    Attributes:
        name: as the user named it.
        contract: file beside the model; None if it can only be inside.
        version: its registry entry; None for a local file.
    """

    name: str
    model: Path
    contract: Path | None
    version: VersionRecord | None = None


class NoSuchModel(Exception):
    """An argument names no usable model or file."""


@contextmanager
def candidate(source: str, contract: Path | None, tracking_uri: str, *, weights: bool = False) -> Iterator[Candidate]:
    """Provide the files of a model; a registered version is downloaded to a temporary directory.

    Args:
        source: a path, `models:/NAME@ALIAS` or `models:/NAME/VERSION`.
        contract: to use instead of the model's own.
        tracking_uri: of the registry.
        weights: also download the files beside a registered model, which may contain its weights.

    Raises:
        NoSuchModel: the argument names no model, or a file cannot be read.
        ModelRejected: the version does not have exactly one ONNX file.
        Unavailable: the registry does not answer.
    """
    if contract is not None:
        check_readable(contract)
    if not source.startswith(SCHEME):
        check_readable(Path(source))
        yield Candidate(source, Path(source), contract)
        return
    with _downloaded(source, contract, tracking_uri, weights=weights) as found:
        yield found


def check_readable(path: Path) -> None:
    """Raise `NoSuchModel` unless the path is a file that can be read."""
    if not path.exists():
        raise NoSuchModel(f"{path}: no such file")
    if not path.is_file():
        raise NoSuchModel(f"{path}: not a file")
    if not os.access(path, os.R_OK):
        raise NoSuchModel(f"{path}: cannot be read")


@contextmanager
def _downloaded(source: str, contract: Path | None, tracking_uri: str, *, weights: bool) -> Iterator[Candidate]:
    from worker.rollout.registry.client import Registry  # noqa: PLC0415 - MLflow takes a second to import

    named = _REFERENCE.fullmatch(source)
    if named is None:
        raise NoSuchModel(f"{source}: must be models:/NAME@ALIAS or models:/NAME/VERSION")
    registry = Registry(tracking_uri, named["name"])
    try:
        record = registry.find(alias=named["alias"], version=named["version"])
    except ModelRejected as error:
        raise NoSuchModel(f"{source}: {error}") from error
    with registry.download(record, weights=weights) as directory:
        beside = directory / CONTRACT_NAME
        yield Candidate(source, directory / MODEL_NAME, contract or (beside if beside.exists() else None), record)

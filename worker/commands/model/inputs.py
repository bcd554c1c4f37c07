"""Files that the user passes with a model: its contract, and SigMF recordings."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import orjson
from pydantic import ValidationError

from heimdall.files.sigmf.suffixes import DATA_SUFFIX, META_SUFFIX
from heimdall.job_errors import JobError
from heimdall.jobs.reading import read_sigmf
from heimdall.jobs.recording import Recording
from heimdall.model.contract.document import METADATA_KEY, ModelContract, parse_contract
from heimdall.wire.validation import explain
from worker.commands.model.check.candidate import NoSuchModel, check_readable
from worker.commands.model.onnx_file import read_onnx

Document = dict[str, Any]


def contract_document(model: Path, contract: Path | None) -> Document:
    """Read the contract from its file, or from the model.

    Raises:
        NoSuchModel: there is no contract.
    """
    check_readable(model)
    try:
        text = contract.read_bytes() if contract else read_onnx(model).metadata.get(METADATA_KEY, "").encode()
        document = parse_contract(text)
    except (orjson.JSONDecodeError, ValueError) as error:
        raise NoSuchModel(f"{contract or model}: cannot read a contract: {error}") from None
    if not isinstance(document, dict):
        raise NoSuchModel(f"{contract or model}: the contract is not a JSON object")
    return document


def validated(document: Document) -> ModelContract:
    """Read a contract from its document.

    Raises:
        NoSuchModel: it is not valid.
    """
    try:
        return ModelContract.model_validate(document)
    except ValidationError as error:
        raise NoSuchModel(f"the contract is not valid: {explain(error)}") from None


def recording_files(paths: Sequence[Path]) -> Iterator[Path]:
    """The metadata file of every recording, given by its path or by its folder.

    Raises:
        NoSuchModel: a folder has no recordings.
    """
    for path in paths:
        found = sorted(path.glob(f"*{META_SUFFIX}")) if path.is_dir() else [path.with_suffix(META_SUFFIX)]
        if not found:
            raise NoSuchModel(f"{path}: contains no {META_SUFFIX} file")
        yield from found


def read_recording(meta: Path) -> tuple[bytes, bytes, Recording]:
    """Return metadata, dataset, and the recording read from both, as in a job.

    Raises:
        NoSuchModel: it cannot be read, or is not valid.
    """
    data = meta.with_suffix(DATA_SUFFIX)
    check_readable(meta)
    check_readable(data)
    header, body = meta.read_bytes(), data.read_bytes()
    try:
        return header, body, read_sigmf(header, body)
    except JobError as error:
        raise NoSuchModel(f"{meta}: {error}") from None

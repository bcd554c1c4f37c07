"""Load an ONNX file with its contract, and check that it reproduces the contract's golden vectors."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import numpy as np
import orjson
from numpy.typing import NDArray
from pydantic import ValidationError

from heimdall.errors import GoldenMismatch, ModelRejected
from heimdall.errors.jobs import JobError
from heimdall.inference.contract.document import METADATA_KEY, Golden, ModelContract, Tolerance, parse_contract
from heimdall.inference.contract.overriding import refuse_override
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.files import CONTRACT_NAME, contract_beside, is_json_file
from heimdall.inference.model.golden import fix_deviation
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.wire.validation import explain

_MAX_REPORTED: Final = 3


def load_model(path: Path, options: SessionOptions, contract_file: Path | None = None) -> tuple[Model, bytes]:
    """Load a graph, and check it against its contract. Returns the model with the contract's bytes.

    Args:
        contract_file: a contract to use instead of the model's own.

    Raises:
        ModelRejected: the message says what is wrong.
        OSError: the contract's file cannot be read.
    """
    session = OnnxSession(path, options)
    contract, text = read_contract(path, session, contract_file)
    session.check(contract)
    return Model.of(contract, session), text


def read_contract(path: Path, session: OnnxSession, file: Path | None = None) -> tuple[ModelContract, bytes]:
    """Return a model file's contract, both parsed and as raw bytes.

    It is read from `file` if that is given, or else from where `contract_beside` says.

    Raises:
        ModelRejected: there is no contract, it is not valid, or a file that was not named contradicts the embedded one.
    """
    embedded = session.metadata.get(METADATA_KEY, "").encode()
    if file is None:
        file = contract_beside(path, has_embedded=bool(embedded))
        if file is not None:
            refuse_override(file, embedded)
    text = embedded if file is None else file.read_bytes()
    if not text:
        raise ModelRejected(
            f"the model has no contract: put {CONTRACT_NAME} beside it, or embed the contract in its metadata as "
            f"{METADATA_KEY}. `heimdall model init` drafts one"
        )
    return contract_from(text), text


def contract_from(document: bytes | Mapping[str, Any]) -> ModelContract:
    """Validate a contract, given as JSON text or already parsed. Raise ModelRejected if it is not valid."""
    try:
        return ModelContract.model_validate(parse_contract(document) if isinstance(document, bytes) else document)
    except orjson.JSONDecodeError as error:
        raise ModelRejected(f"the contract is not valid JSON: {error}") from error
    except ValidationError as error:
        raise ModelRejected(f"the contract is not valid: {explain(error, _MAX_REPORTED)}") from error


def contract_in(path: Path) -> ModelContract:
    """Read a contract from its JSON file, or from the model file that it belongs to.

    Raises:
        ModelRejected: the message names the file, and what is wrong with it.
    """
    try:
        if is_json_file(path):
            return contract_from(path.read_bytes())
        return read_contract(path, OnnxSession(path, SessionOptions()))[0]
    except OSError as error:
        raise ModelRejected(f"{error.filename or path}: {error.strerror}") from None
    except ModelRejected as error:
        raise ModelRejected(f"{path}: {error.reason}") from None


def check_golden(model: Model) -> list[Tensors]:
    """Check that the model reproduces each golden test vector, and return the input tensors of the vectors.

    Raises:
        GoldenMismatch: a vector cannot be run, or gives other outputs.
    """
    return [_reproduce(model, golden, f"golden[{index}]") for index, golden in enumerate(model.contract.golden)]


def _reproduce(model: Model, golden: Golden, where: str) -> Tensors:
    try:
        outputs, feed, item = model.reproduce(golden)
    except (JobError, RuntimeError, ValueError, TypeError, KeyError) as error:
        raise GoldenMismatch(f"{where} cannot be run: {error}") from error
    mismatches = [
        _mismatch(f"{where}, output {name}", outputs[name], expected, golden.tolerance(name))
        for name, expected in golden.expected.items()
    ]
    if mismatch := next(filter(None, mismatches), None):
        deviation = fix_deviation(model, golden, item)
        if deviation is None:
            raise GoldenMismatch(mismatch)
        if not deviation.is_acceptable:
            raise GoldenMismatch(f"{mismatch}; {deviation}")
    return feed


def _mismatch(where: str, got: NDArray[np.generic], expected: list[float], tolerance: Tolerance) -> str | None:
    """Describe how an output exceeds its tolerance, or return None. Raise GoldenMismatch if the shapes differ."""
    try:
        wanted = np.asarray(expected, dtype=np.float64)
    except (ValueError, TypeError) as error:
        raise GoldenMismatch(f"{where}: the expected output is not a rectangular array of numbers") from error
    values = np.asarray(got, dtype=np.float64)
    if got.shape != wanted.shape:
        raise GoldenMismatch(f"{where}: the shape is {list(got.shape)}, expected {list(wanted.shape)}")
    if np.allclose(values, wanted, rtol=tolerance.rtol, atol=tolerance.atol):
        return None
    worst = int(np.argmax(np.nan_to_num(np.abs(values - wanted), nan=np.inf)))
    return (
        f"{where}: got {values.flat[worst]:.6g}, expected {wanted.flat[worst]:.6g} (rtol {tolerance.rtol:g}, atol "
        f"{tolerance.atol:g})"
    )

"""Extend the error of a job that cannot be read, so that one reply names everything that its metadata lack.

Reading stops at the first fault, so this module looks at the unvalidated document. It never makes a job fail.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import orjson

from heimdall.errors.jobs import JobError, MalformedMetadata, TooLarge
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.requirements import frequency_faults, rate_faults, receiver_faults
from heimdall.wire.forms import example
from heimdall.wire.problems import ProblemError
from heimdall.wire.sigmf import EXTENSION_NAME, Datatype, DatatypeError


def with_further_faults(
    error: JobError, contract: ModelContract, text: str | bytes | None, *, is_sigmf: bool
) -> JobError:
    """Return a reader's error, with whatever else the metadata lack.

    Args:
        text: the header `sigmf`, or else the JSON body.
    """
    document = None
    if text is not None and not isinstance(error, TooLarge):
        with suppress(orjson.JSONDecodeError):
            document = orjson.loads(text)
    if not isinstance(document, dict):
        return error
    return error.joined(_sigmf_faults(contract, document, error) if is_sigmf else _json_faults(contract, document))


def _sigmf_faults(contract: ModelContract, document: dict[str, Any], first: JobError) -> Iterator[JobError]:
    info, captures = _object(document.get("global")), _objects(document.get("captures"))
    receivers = _objects(info.get("heimdall:receivers"))
    of_receivers = list(receiver_faults(contract, receivers, with_iq=True))
    channels = len(receivers) or contract.receivers.min_present
    for field, detail in _format_faults(info, channels, uses_extension=bool(receivers or of_receivers)):
        pointer = f"global/{field}"
        if not any(fault.pointer and fault.pointer.startswith(pointer) for fault in first.errors):
            yield MalformedMetadata(f"{pointer}: {detail}", [ProblemError(detail=detail, pointer=pointer)])
    if rate := _rate(info.get("core:sample_rate")):
        yield from rate_faults(contract, rate)
    yield from of_receivers
    yield from frequency_faults(contract, is_stated=bool(captures) and captures[0].get("core:frequency") is not None)


def _format_faults(info: dict[str, Any], channels: int, *, uses_extension: bool) -> Iterator[tuple[str, str]]:
    """Yield the global fields that the reader would complain about next, each with what it needs."""
    if isinstance(datatype := info.get("core:datatype"), str):
        try:
            Datatype.parse(datatype)
        except DatatypeError as error:
            yield "core:datatype", str(error)
    if "core:num_channels" not in info and channels > 1:
        yield "core:num_channels", "state the number of receivers; the default is 1"
    declared = [extension.get("name") for extension in _objects(info.get("core:extensions"))]
    if uses_extension and EXTENSION_NAME not in declared:
        yield "core:extensions", f"declare the fields heimdall:*, with {example('core:extensions')}"


def _json_faults(contract: ModelContract, document: dict[str, Any]) -> Iterator[JobError]:
    receivers = _objects(document.get("receivers"))
    with_iq = not any("arrival_ns" in receiver for receiver in receivers)
    stated_rate = document.get("sample_rate")
    if with_iq and (stated_rate is None or _rate(stated_rate)):
        yield from rate_faults(contract, stated_rate)
    yield from receiver_faults(contract, receivers, with_iq=with_iq)
    yield from frequency_faults(contract, is_stated=document.get("center_frequency") is not None)


def _rate(value: Any) -> float | None:
    """Return a value if it can be a sample rate. The reader has named any other."""
    return value if isinstance(value, int | float) and value > 0 else None


def _object(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _objects(value: Any) -> list[dict[str, Any]]:
    return [entry for entry in value if isinstance(entry, dict)] if isinstance(value, list) else []

"""List everything that the metadata of a refused job lack for a model, so that one reply can name it all.

Reading and admitting a job stop at the first fault, because they need valid data to go on. This module looks at the
unvalidated document instead. It only adds to the message of a job that has failed, and never decides whether one does.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import orjson

from heimdall.model.admission import RATE_TOLERANCE
from heimdall.model.contract.document import ModelContract
from heimdall.support.job_errors import JobError, MalformedMetadata, TooLarge
from heimdall.wire.forms import example
from heimdall.wire.problems import ProblemError
from heimdall.wire.sigmf import EXTENSION_NAME, Datatype, DatatypeError

_MEANINGS: Final = {
    "time_sigma_ns": "the standard deviation of its clock error",
    "full_scale_dbm": "the power at its antenna that gives a full-scale tone",
}


class _Lack(NamedTuple):
    """Something that a job lacks. An error that mentions `keyword` has named it already."""

    keyword: str
    pointer: str
    detail: str


def with_all_lacks(error: JobError, contract: ModelContract, text: str | bytes | None, *, is_sigmf: bool) -> JobError:
    """Extend a job's first error by whatever else its metadata lack for the model.

    Args:
        text: the header `sigmf`, or else the JSON body.
    """
    document = None
    if text is not None and not isinstance(error, TooLarge):
        with suppress(orjson.JSONDecodeError):
            document = orjson.loads(text)
    if not isinstance(document, dict):
        return error
    lacks = _sigmf_lacks(contract, document) if is_sigmf else _json_lacks(contract, document)
    return error.joined(
        MalformedMetadata(f"{lack.pointer}: {lack.detail}", [ProblemError(detail=lack.detail, pointer=lack.pointer)])
        for lack in lacks
        if lack.keyword not in error.detail
    )


def _sigmf_lacks(contract: ModelContract, document: dict[str, Any]) -> Iterator[_Lack]:
    info = _object(document.get("global"))
    if isinstance(datatype := info.get("core:datatype"), str):
        try:
            Datatype.parse(datatype)
        except DatatypeError as error:
            yield _Lack(str(error), "global/core:datatype", str(error))
    yield from _rate_lacks(contract, info.get("core:sample_rate"), "global/core:sample_rate")
    receivers = info.get("heimdall:receivers")
    channels = len(receivers) if isinstance(receivers, list) else contract.receivers.min_present
    if "core:num_channels" not in info and channels > 1:
        yield _Lack("core:num_channels", "global/core:num_channels", "state the number of receivers; the default is 1")
    receiver_lacks = list(_receiver_lacks(contract, receivers, "global/heimdall:receivers", with_iq=True))
    yield from receiver_lacks
    declared = [extension.get("name") for extension in _objects(info.get("core:extensions"))]
    if (receivers is not None or receiver_lacks) and EXTENSION_NAME not in declared:
        detail = f"declare the fields heimdall:*, with {example('core:extensions')}"
        yield _Lack("core:extensions", "global/core:extensions", detail)
    captures = _objects(document.get("captures"))
    if contract.needs_center_frequency and not (captures and captures[0].get("core:frequency") is not None):
        yield _Lack("core:frequency", "captures/0/core:frequency", "the model needs the centre frequency, in hertz")


def _json_lacks(contract: ModelContract, document: dict[str, Any]) -> Iterator[_Lack]:
    receivers = document.get("receivers")
    with_iq = not any("arrival_ns" in receiver for receiver in _objects(receivers))
    if with_iq and document.get("sample_rate") is None and contract.sample_rate is None:
        yield _Lack("sample_rate is missing", "sample_rate", "the model needs the sample rate, in hertz")
    if with_iq:
        yield from _rate_lacks(contract, document.get("sample_rate"), "sample_rate")
    yield from _receiver_lacks(contract, receivers, "receivers", with_iq=with_iq)
    if contract.needs_center_frequency and document.get("center_frequency") is None:
        yield _Lack("center_frequency", "center_frequency", "the model needs the centre frequency, in hertz")


def _rate_lacks(contract: ModelContract, rate: Any, pointer: str) -> Iterator[_Lack]:
    wanted = contract.sample_rate
    if wanted is not None and isinstance(rate, int | float) and abs(rate - wanted) > RATE_TOLERANCE * wanted:
        yield _Lack("a sample rate of", pointer, f"the model needs a sample rate of {wanted:g} Hz")


def _receiver_lacks(contract: ModelContract, receivers: Any, pointer: str, *, with_iq: bool) -> Iterator[_Lack]:
    needs_sigma = contract.timing is not None and contract.timing.time_sigma_ns is None
    needed = ["time_sigma_ns"] * needs_sigma + ["full_scale_dbm"] * (with_iq and contract.level == "dbm")
    if not (entries := _objects(receivers)):
        if contract.needs_positions or needed:
            form = ", ".join(map(example, ["id", "geolocation", *needed]))
            yield _Lack(
                '"geolocation"', pointer, f"give a list with one receiver for each channel, as in [{{{form}}}, …]"
            )
        return
    for name in needed:
        if any(entry.get(name) is None for entry in entries):
            yield _Lack(f"states no {name}", pointer, f"each receiver needs {_MEANINGS[name]}, as in {example(name)}")


def _object(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _objects(value: Any) -> list[dict[str, Any]]:
    return [entry for entry in value if isinstance(entry, dict)] if isinstance(value, list) else []

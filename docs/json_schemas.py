"""Generate JSON Schemas (2020-12) of all messages from the pydantic models."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from pydantic import BaseModel, TypeAdapter

from heimdall.inference.contract.document import ModelContract
from heimdall.wire.claim import CLAIM_HEADER
from heimdall.wire.control import COMMAND, CommandReply
from heimdall.wire.events import CompleteEvent, FailedEvent
from heimdall.wire.job import Arrivals, JobHeaders, JsonJob
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, LocalizationResult
from heimdall.wire.sigmf import SigmfMetadata

DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"
ID_PREFIX: Final = "urn:heimdall:schema:"

Document = dict[str, Any]


def _unchanged(_: Document) -> None:
    """Leave a schema as pydantic generated it."""


def _without_openapi(node: Any) -> Any:
    """Remove the keyword `discriminator`, which pydantic adds for OpenAPI and strict validators refuse."""
    if isinstance(node, dict):
        return {name: _without_openapi(value) for name, value in node.items() if name != "discriminator"}
    return [_without_openapi(value) for value in node] if isinstance(node, list) else node


def _one_kind_of_iq(schema: Document) -> None:
    schema["oneOf"] = [
        {"required": [name], "properties": {name: {"type": "array"}}} for name in ("iq_data", "iq_samples")
    ]


def _transport_form(schema: Document) -> None:
    """Restrict the SigMF schema for use in messages: fields that describe files must be absent or empty."""
    nothing = {"enum": [None, False, 0, ""], "description": "Describes a file; a message carries the dataset alone."}
    definitions = schema["$defs"]
    definitions["SigmfGlobal"]["properties"]["core:offset"]["const"] = 0
    for name in ("core:dataset", "core:metadata_only", "core:trailing_bytes"):
        definitions["SigmfGlobal"]["properties"][name] = nothing
    definitions["SigmfCapture"]["properties"]["core:header_bytes"] = nothing


@dataclass(frozen=True, slots=True)
class WireSchema:
    """One schema file.

    Attributes:
        name: file name without `.schema.json`.
        title: the title of the schema.
        model: the pydantic model from which the schema is generated.
        complete: adds rules that the model checks in code, but JSON Schema can express.
    """

    name: str
    title: str
    model: type[BaseModel] | TypeAdapter[Any]
    complete: Callable[[Document], None] = _unchanged

    def document(self) -> Document:
        """Build the JSON Schema, naming each field as it appears in serialised messages."""
        if isinstance(self.model, TypeAdapter):
            schema = self.model.json_schema(by_alias=True)
        else:
            schema = self.model.model_json_schema(by_alias=True)
        self.complete(schema)
        schema.pop("title", None)
        comment = "Generated from the pydantic models by `python -m docs.generate`; do not edit."
        plain: Document = _without_openapi(schema)
        head = {"$schema": DIALECT, "$id": ID_PREFIX + self.name, "$comment": comment, "title": self.title}
        return head | plain


SCHEMAS: Final = (
    WireSchema("job-headers", "Headers of a job that the worker reads", JobHeaders),
    WireSchema("job-json", "Body of an application/json job", JsonJob, _one_kind_of_iq),
    WireSchema("job-arrivals", "Body of an application/json job with times of arrival", Arrivals),
    WireSchema("claim", "Where the dataset of a job lies, in the header `claim`", CLAIM_HEADER),
    WireSchema("sigmf-metadata", "SigMF metadata of a job, in the header `sigmf`", SigmfMetadata, _transport_form),
    WireSchema("result", "Answer to a job with one sample", LocalizationResult),
    WireSchema("batch-result", "Answer to a batch job", BatchResult),
    WireSchema("problem", "Answer to a job that has no position (RFC 9457)", Problem),
    WireSchema("event-complete", "Event localization.complete", CompleteEvent),
    WireSchema("event-failed", "Event localization.failed", FailedEvent),
    WireSchema("control-command", "Command on heimdall.control", COMMAND),
    WireSchema("control-reply", "A worker's answer to a command", CommandReply),
    WireSchema("model-contract", "Contract of a model", ModelContract),
)


def schema_files() -> Iterator[tuple[str, str]]:
    """Yield each schema file's path, relative to the project root, and its text."""
    for schema in SCHEMAS:
        text = json.dumps(schema.document(), indent=2)  # Escaped, because patterns contain invisible characters.
        yield f"schemas/{schema.name}.schema.json", text + "\n"

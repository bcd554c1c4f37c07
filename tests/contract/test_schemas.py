"""The published JSON Schemas are valid, match the models, and accept every example in the documentation."""

import copy
from typing import Any

import pytest
from pydantic import BaseModel, TypeAdapter, ValidationError

from docs.json_schemas import ID_PREFIX, SCHEMAS, WireSchema
from heimdall.errors.jobs import JobError
from heimdall.inference.parsing.reading import read_json
from heimdall.wire.sigmf import SigmfMetadata
from tests.contract.examples import Example, by_schema, example, examples, schema
from tests.support.checkout import ROOT
from tests.support.json_schemas import check_jsonschema

BY_NAME = {wire.name: wire for wire in SCHEMAS}
SIGMF = example("schemas/heimdall.sigmf-ext.md", "sigmf-metadata")
JSON_JOB = {"iq_data": [[0.1, 0.2]] * 4, "sample_rate": 48_000}


def test_every_schema_file_satisfies_its_metaschema() -> None:
    """Every schema file is valid JSON Schema 2020-12, according to check-jsonschema."""
    files = [str(path) for path in sorted(ROOT.glob("schemas/*.schema.json"))]
    assert len(files) == len(SCHEMAS)
    check_jsonschema("--check-metaschema", *files)


@pytest.mark.parametrize("wire", SCHEMAS, ids=lambda wire: wire.name)
def test_every_schema_declares_its_id_and_dialect(wire: WireSchema) -> None:
    """Each schema's `$id` is a URN containing its name, and `$schema` specifies draft 2020-12."""
    document = schema(wire.name)
    assert document["$id"] == ID_PREFIX + wire.name
    assert document["$schema"] == "https://json-schema.org/draft/2020-12/schema"


@pytest.mark.parametrize("found", examples(), ids=str)
def test_every_documented_example_matches_its_schema(found: Example) -> None:
    """Each JSON example is accepted by both its schema and the corresponding pydantic model."""
    assert found.schema is not None, "put <!-- schema: name --> (or none) before the block"
    document = found.document
    if found.schema == "none":
        return
    assert by_schema(found.schema, document)
    assert by_model(BY_NAME[found.schema], document)


def test_schemas_have_documented_examples() -> None:
    """The documentation has an inline example of every schema, apart from three listed exceptions."""
    shown = {found.schema for found in examples()}
    assert {wire.name for wire in SCHEMAS} - shown <= {"job-headers", "event-complete", "model-contract"}


def test_completion_event_accepts_single_and_batch_results() -> None:
    """The completion event's schema accepts the result of a single job or of one batch item.

    The result of a batch item consists of its prediction and the fields that apply to the whole job.
    """
    result, batch = example("docs/wire.md", "result"), example("docs/wire.md", "batch-result")
    of_job = {"inference_time_ms", "timings_ms", "predictions", "total_time_ms", "samples_per_second"}
    sample = {name: value for name, value in batch.items() if name not in of_job} | batch["predictions"][0]
    for data in (result, sample):
        event = {"event": "localization.complete", "timestamp": result["timestamp"], "data": data}
        assert by_schema("event-complete", event)
        assert by_model(BY_NAME["event-complete"], event)


@pytest.mark.parametrize(
    ("changes", "valid"),
    [
        ({}, True),
        ({"iq_data": [[[0.1, 0.2]] * 4] * 3}, True),
        ({"iq_data": None, "iq_samples": [[[0.1, 0.2]] * 4]}, True),
        ({"iq_samples": [[[0.1, 0.2]] * 4]}, False),
        ({"iq_data": None}, False),
        ({"iq_data": [[0.1, 0.2, 0.3]] * 4}, False),
        ({"iq_data": [0.1, 0.2]}, False),
        ({"iq_data": []}, False),
        ({"iq_data": None, "iq_samples": [[[0.1, 0.2]] * 4] * 101}, False),
        ({"sample_rate": 0}, False),
        ({"unknown": 1}, False),
        ({"receivers": [{"id": "a", "geolocation": {"type": "Point", "coordinates": [200, 45]}}]}, False),
    ],
)
def test_json_job_schema_accepts_the_same_jobs_as_the_worker(changes: dict[str, Any], *, valid: bool) -> None:
    """The schema and the worker agree on which JSON jobs are valid, including the shape of the IQ data."""
    document = JSON_JOB | changes
    assert by_schema("job-json", document) is valid
    try:
        read_json(TypeAdapter(Any).dump_json(document))
        read = True
    except JobError:
        read = False
    assert read is valid


@pytest.mark.parametrize(
    ("where", "name", "value", "valid"),
    [
        ("global", "core:offset", 0, True),
        ("global", "core:offset", 8, False),
        ("global", "core:metadata_only", False, True),
        ("global", "core:metadata_only", True, False),
        ("global", "core:dataset", "recording.iq", False),
        ("global", "core:trailing_bytes", 16, False),
        ("global", "core:description", "anything", True),
        ("captures", "core:header_bytes", 0, True),
        ("captures", "core:header_bytes", 512, False),
        ("captures", "core:global_index", 3, True),
    ],
)
def test_schema_and_model_both_reject_sigmf_file_layout_fields(
    where: str, name: str, value: object, *, valid: bool
) -> None:
    """The JSON Schema and the pydantic model both reject SigMF fields that only make sense for files."""
    document = copy.deepcopy(SIGMF)
    (document[where] if where == "global" else document[where][0])[name] = value
    assert by_schema("sigmf-metadata", document) is valid
    assert by_model(BY_NAME["sigmf-metadata"], document) is valid


def test_heimdall_sigmf_extension_must_be_declared() -> None:
    """`heimdall:` fields are rejected unless the extension is declared with a supported major version."""
    for extensions in ([], [{"name": "heimdall", "version": "2.0.0", "optional": False}]):
        document = copy.deepcopy(SIGMF)
        document["global"]["core:extensions"] = extensions
        with pytest.raises(ValidationError):
            SigmfMetadata.model_validate(document)


def by_model(wire: WireSchema, document: object) -> bool:
    """Return whether the schema's pydantic model accepts `document`."""
    try:
        if isinstance(wire.model, TypeAdapter):
            wire.model.validate_python(document)
        else:
            assert issubclass(wire.model, BaseModel)
            wire.model.model_validate(document)
    except ValidationError:
        return False
    return True

"""Tests that the generated Python API reference is complete."""

import dataclasses
import inspect
import json
import re
import typing

import pytest
from pydantic import BaseModel

import heimdall
from docs import site

EXPORTED = [getattr(module, name) for module in (heimdall, heimdall.testing) for name in module.__all__]


def field_names(kind):
    """Return the public field names of a pydantic model, dataclass or TypedDict, including inherited fields."""
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind) if not field.name.startswith("_")]
    return list(kind.__annotations__ if typing.is_typeddict(kind) else getattr(kind, "model_fields", ()))


def models_in(annotation):
    """Yield the pydantic models that a type annotation refers to, recursing into their fields."""
    inner = typing.get_args(annotation)
    if not inner and inspect.isclass(annotation) and issubclass(annotation, BaseModel):
        yield annotation
        inner = [field.annotation for field in annotation.model_fields.values()]
    for part in inner:
        yield from models_in(part)


@pytest.fixture(scope="module")
def entries(tmp_path_factory):
    """Build the API reference and return each entry's HTML, keyed by name."""
    folder = tmp_path_factory.mktemp("docs")
    assert site.main(folder) == 0
    page = (folder / "site/docs/api.html").read_text("utf-8")
    _, *parts = re.split(r'<h3 id="[\w.]+\.(\w+)"', page)
    return dict(zip(parts[::2], parts[1::2], strict=True))


@pytest.mark.slow
def test_every_field_is_described(entries):
    """The API reference describes every field of every exported type, including nested models."""
    missing = []
    for kind in {*EXPORTED, *(model for exported in EXPORTED for model in models_in(exported))}:
        rows = dict(
            re.findall(r"(?s)<tr>\n<td><code>(\w+)</code></td>\n<td>.+?</td>\n<td>(.*?)</td>", entries[kind.__name__])
        )
        missing += [f"{kind.__name__}.{name}" for name in field_names(kind) if len(rows.get(name, "").split()) < 2]
    assert sorted(missing) == []


@pytest.mark.slow
def test_inherited_methods_and_mentioned_types_have_entries(entries):
    """The API reference lists inherited methods, and links every Heimdall type that a signature mentions."""
    assert "LocalizationResult.write_map" in entries["LocalizationResult"]
    assert {"Locatable", "JobResult", "Ellipse", "Progress"} <= entries.keys()
    assert re.findall(r'<span title="(heimdall\.[\w.]+\.[A-Z][a-z]\w+)"', "".join(entries.values())) == []


@pytest.mark.parametrize(
    "name",
    ["result", "batch-result", "problem", "event-complete", "event-failed", "job-arrivals", "job-json", "job-headers"],
)
def test_every_field_of_a_schema_is_described(name):
    """Every field in the JSON Schemas has a description, for authors of clients in other languages."""
    schema = json.loads((site.ROOT / f"schemas/{name}.schema.json").read_bytes())
    models = [schema, *schema["$defs"].values()]
    fields = [field for model in models for field in model.get("properties", {}).items()]
    assert [key for key, field in fields if not field.get("description")] == []

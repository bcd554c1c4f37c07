"""Show the right form of a field that is missing from a message, and list the fields beside one that is unknown."""

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Final

from pydantic import TypeAdapter

FORMS: Final = {
    "global": '{"core:datatype": "cf32_le", "core:sample_rate": 48000, "core:num_channels": 3, …}',
    "core:datatype": '"cf32_le"',
    "core:sample_rate": "48000",
    "core:extensions": '[{"name": "heimdall", "version": "1.0.0", "optional": false}]',
    "name": '"heimdall"',
    "version": '"1"',
    "sample_start": "0",
    "sample_count": "4096",
    "id": '"roof"',
    "geolocation": '{"type": "Point", "coordinates": [LONGITUDE, LATITUDE]}',
    "coordinates": "[LONGITUDE, LATITUDE]",
    "time_sigma_ns": "100",
    "full_scale_dbm": "-30",
    "arrival_ns": "1772625600000117410",
    "url": '"s3://bucket/key"',
    "size": "26843545",
    "command_id": '"an-id-not-used-before"',
}
"""An example of the value of each field that a job or a command may require."""

Schema = Mapping[str, Any]


def example(name: str) -> str:
    """Return a field of `FORMS` with its example value, as JSON text."""
    return f'"{name}": {FORMS[name]}'


def fields_at(adapter: TypeAdapter[Any], location: Sequence[int | str]) -> list[str]:
    """Return the names of the fields that the object at a validation error's location may have."""
    root = _schema(adapter)
    schemas = list(_alternatives(root, root))
    for part in location:
        inner = [schema.get("items") if isinstance(part, int) else _fields(schema).get(part) for schema in schemas]
        if tagged := [schema for schema in schemas if any(f.get("const") == part for f in _fields(schema).values())]:
            schemas = tagged
        elif any(inner):  # Otherwise the part is pydantic's name of a type.
            schemas = [found for schema in inner if schema for found in _alternatives(schema, root)]
    return next((list(_fields(schema)) for schema in schemas if _fields(schema)), [])


@cache
def _schema(adapter: TypeAdapter[Any]) -> Schema:
    return adapter.json_schema()


def _fields(schema: Schema) -> Mapping[str, Schema]:
    fields: Mapping[str, Schema] = schema.get("properties", {})
    return fields


def _alternatives(schema: Schema, root: Schema) -> Iterator[Schema]:
    """Yield the schemas that references, unions and JSON texts stand for."""
    if "$ref" in schema:
        inner = [root["$defs"][schema["$ref"].rpartition("/")[2]]]
    elif "contentSchema" in schema:
        inner = [schema["contentSchema"]]
    else:
        inner = schema.get("anyOf") or schema.get("oneOf") or []
    if not inner:
        yield schema
    for each in inner:
        yield from _alternatives(each, root)

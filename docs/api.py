"""Generate the Python API reference, which covers every exported name and the types it refers to.

mkdocstrings renders the docstrings and signatures. This module builds each class's table of fields by inspecting the
imported class. The tables therefore include inherited fields, and the field descriptions that pydantic also puts into
the JSON Schemas.
"""

import dataclasses
import inspect
import pkgutil
import typing
from collections.abc import Iterator
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union

import griffe
from pydantic import BaseModel

import heimdall
from heimdall.wire.problems import ERROR_TABLE, ErrorCode

SECTIONS: Final = {
    "Locate in this process": "locate locate_all Locator Pool",
    "Locate through workers": "BlockingClient HeimdallClient follow Outcomes JobOptions PublishOptions ClaimStore",
    "Results": "LocalizationResult BatchResult Transmitters LocatedTransmitter Track TrackPoint InputReport",
    "Make a job": "Capture receiver Receiver Point Arrivals Arrival Transmission Transmitter Within SampleRange cut",
    "Read files": "load load_together read_tasks read_receivers read_arrivals ReadOptions Window Loaded Calibration",
    "Train a model": "Preprocessor",
    "Errors": "HeimdallError CaptureError InvalidUrl PortUnavailable BrokerUnreachable PublishRefused "
    "StoreUnreachable LocalizationTimeout LocalizationError BadReply ModelRejected Problem ErrorCode",
    "Testing": "testing.LocalClient testing.ReceivedJob",
}
"""The sections of the API reference in reading order, each with the exported names that it documents."""
_HOOKS: Final = frozenset({"parts", "begins_s", "caption", "further_columns", "stored", "page", "model_pages"})
"""Members that only Heimdall's own output code, gateway and map call."""
_OPENING: Final = """# The Python API

This page describes everything that `heimdall` exports. [Call workers from Python](python.md) shows the clients in use.

The examples run in a clone of the project, after `import asyncio, os, heimdall`. Examples that use a client also need
a worker with the built-in model, and the environment variables that `heimdall up` prints.
In the tables, null is Python's `None`.
"""
_MENTIONED: Final = """## Other types

These types appear in results and in signatures. They are not exported, so their modules may change.
"""


class Field(NamedTuple):
    """One field of a class, as listed in the API reference."""

    name: str
    annotation: Any
    description: str


def api_page() -> str:
    """Return the API reference as Markdown."""
    page, parts = _Page(), [_OPENING]
    for title, names in SECTIONS.items():
        parts.append(f"## {title}\n")
        for name in names.split():
            parts += page.entry(_path(pkgutil.resolve_name(f"heimdall:{name}")), name, is_exported=True)
    further: dict[str, list[str]] = {}
    while pending := page.mentioned - page.described:
        for path in pending:
            further[path] = list(page.entry(path, _name(path), is_exported=False))
    parts.append(_MENTIONED)
    for path in sorted(further, key=_name):
        parts += further[path]
    return "\n".join(parts)


class _Page:
    """Writes the entries of the API reference, and records the import path of each type that they refer to."""

    def __init__(self) -> None:
        self.described: set[str] = set()
        self.mentioned: set[str] = set()

    def entry(self, path: str, heading: str, *, is_exported: bool) -> Iterator[str]:
        """Yield the Markdown that documents a function, class or type alias.

        For a class that is internal to the library, only the docstring is shown.
        """
        self.described.add(path)
        source, value = _source(path), pkgutil.resolve_name(path)
        if not source.is_class:
            yield self._rendered(path, heading, level=3)
            return
        has_fields = is_exported or issubclass(value, BaseModel)
        yield self._rendered(
            path,
            heading,
            level=3,
            show_bases=issubclass(value, Exception | list) or heading == "testing.LocalClient",
            show_docstring_attributes=False,
            show_docstring_parameters=is_exported,
            merge_init_into_class=is_exported and not dataclasses.is_dataclass(value),
        )
        if has_fields:
            yield self._table(value)
        if is_exported:
            for name, method in source.all_members.items():
                if name == "__init__" and not dataclasses.is_dataclass(value):
                    self._note_mentions(method)
                elif method.is_function and (name == "__call__" or not name.startswith("_")) and name not in _HOOKS:
                    yield self._rendered(f"{path}.{name}", f"{_name(path)}.{name}", level=4, toc_label=name)

    def _rendered(self, path: str, heading: str, level: int, **options: object) -> str:
        self._note_mentions(_source(path))
        options = {"heading": heading, "toc_label": heading, "heading_level": level} | options
        return f"::: {path}\n    options:\n" + "".join(f"      {key}: {value}\n" for key, value in options.items())

    def _note_mentions(self, source: Any) -> None:
        if source.is_function:
            expressions = [source.returns, *(parameter.annotation for parameter in source.parameters)]
        else:
            expressions = [source.value] if source.is_attribute else []
        for expression in expressions:
            for part in expression.iterate() if isinstance(expression, griffe.Expr) else ():
                if not isinstance(part, griffe.ExprName) or part.is_type_parameter:
                    continue
                if part.canonical_path.startswith("heimdall."):
                    self.mentioned.add(_source(part.canonical_path).canonical_path)

    def _table(self, kind: type) -> str:
        if kind is ErrorCode:
            rows = [f"| `{code.name}` | `{code.value}` | {row.title} |" for code, row in ERROR_TABLE.items()]
            return "\n".join(["| member | value | meaning |", "|---|---|---|", *rows, ""])
        rows = [
            f"| `{name}` | {self._type(annotation)} | {description[:1].upper()}{' '.join(description.split())[1:]} |"
            for name, annotation, description in _fields(kind)
        ]
        return "\n".join(["| field | type | meaning |", "|---|---|---|", *rows, ""]) if rows else ""

    def _type(self, annotation: Any) -> str:
        """Format a type annotation as Markdown, with links to our own classes and without pydantic's constraints."""
        origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
        if origin is Annotated:
            return self._type(arguments[0])
        if origin is Literal:
            return " or ".join(f'"{value}"' for value in arguments)
        if origin in {Union, UnionType}:
            return " or ".join(map(self._type, arguments))
        if origin is None:
            return self._plain_type(annotation)
        if origin.__name__ in {"ndarray", "NDArray", "Callable"}:  # Their descriptions say more than their arguments.
            return str(origin.__name__)
        return f"{origin.__name__}&#91;{', '.join(map(self._type, arguments))}&#93;"

    def _plain_type(self, annotation: Any) -> str:
        if getattr(annotation, "__module__", "").startswith("heimdall."):
            self.mentioned.add(_path(annotation))
            return f"[{annotation.__name__}][{_path(annotation)}]"
        return {NoneType: "None", Ellipsis: "…"}.get(annotation) or str(annotation.__name__)


def _fields(kind: type) -> Iterator[Field]:
    """The fields and properties of a class, including the inherited ones."""
    if issubclass(kind, BaseModel):
        for name, field in kind.model_fields.items():
            yield Field(name, field.annotation, field.description or "")
    else:
        annotations, described = typing.get_type_hints(kind), _described_attributes(kind)
        parameters = typing.get_type_hints(kind.__init__)
        for name in annotations | described:
            if not name.startswith("_"):
                yield Field(name, annotations.get(name) or parameters.get(name, Any), described.get(name, ""))
    for name, member in inspect.getmembers_static(kind, lambda member: isinstance(member, property)):
        if not name.startswith(("_", "model_")):
            yield Field(name, typing.get_type_hints(member.fget)["return"], member.__doc__)


def _described_attributes(kind: type) -> dict[str, str]:
    """Parse the `Attributes` sections in the docstrings of a class and its bases."""
    source = _source(_path(kind))
    return {
        attribute.name: attribute.description
        for base in (*reversed(source.mro()), source)
        for section in griffe.parse_google(base.docstring, warnings=False)
        if isinstance(section, griffe.DocstringSectionAttributes)
        for attribute in section.value
    }


@cache
def _package() -> Any:
    return griffe.load(heimdall.__name__, search_paths=[f"{heimdall.__path__[0]}/.."])


def _source(path: str) -> Any:
    return _package()[path.removeprefix("heimdall.")]


def _path(value: Any) -> str:
    return f"{value.__module__}.{value.__name__}"


def _name(path: str) -> str:
    return path.rpartition(".")[2]

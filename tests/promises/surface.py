"""Describe the public API as lines of text, for comparison with earlier releases.

Each line states one fact, so adding to the API never changes an existing line. `tests.promises.record` saves the lines
for each release.
"""

import dataclasses
import enum
import importlib
import inspect
import json
import re
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

import typer.main

from heimdall.gateway.app import make_app
from heimdall.gateway.metrics import GatewayMetrics
from heimdall.gateway.options import GatewayOptions
from heimdall.gateway.problems import TABLE
from heimdall.gateway.service import Gateway
from heimdall.wire.problems import ErrorCode
from tests.promises import usage
from worker.config import Settings, aliases
from worker.telemetry.metrics import Metrics

ROOT = Path(__file__).parents[2]
EXPORTING = ("heimdall", "heimdall.testing", "client")
"""Packages whose `__all__` is public."""
LIMITS = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "minLength", "maxLength", "minItems",
          "maxItems", "pattern")  # fmt: skip
OPERATORS = {"__aenter__", "__aexit__", "__enter__", "__exit__", "__iter__", "__aiter__", "__len__", "__call__"}


def shown(value: Any) -> str:
    """Format a default value, omitting anything that differs between machines or runs."""
    if isinstance(value, enum.Enum):
        value = value.value
    if hasattr(value, "get_secret_value"):
        value = value.get_secret_value()
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, tuple | list | set | frozenset):
        items = [shown(item) for item in value]
        return f"[{', '.join(items if isinstance(value, tuple | list) else sorted(items))}]"
    if value is None or isinstance(value, bool | int | float | str | bytes):
        return re.sub(r"//[^/@]*@", "//…@", repr(value))
    return f"<{type(value).__name__}>"


def is_ours(thing: Any) -> bool:
    """Return whether a class or function is defined by this project."""
    return getattr(thing, "__module__", "").partition(".")[0] in usage.PACKAGES


def parameters(name: str, function: Any) -> Iterator[str]:
    """Yield the name, position and default of each parameter, including those in `**options: Unpack[...]`."""
    try:
        params = [
            parameter
            for parameter in inspect.signature(function).parameters.values()
            if parameter.name not in {"self", "cls"}
        ]
    except (TypeError, ValueError):
        return
    for index, param in enumerate(params):
        if param.kind is param.VAR_KEYWORD:
            for unpacked in getattr(param.annotation, "__args__", ()):
                yield from (f"{name}({key}=)" for key in getattr(unpacked, "__annotations__", ()))
        if param.kind in {param.VAR_KEYWORD, param.VAR_POSITIONAL}:
            continue
        if param.kind is not param.POSITIONAL_ONLY:
            yield f"{name}({param.name}=)"
        if param.kind is not param.KEYWORD_ONLY:
            yield f"{name}({param.name}) position {index}"
        yield f"{name}({param.name}) " + (
            "required" if param.default is param.empty else f"default {shown(param.default)}"
        )


def members(name: str, kind: type) -> Iterator[str]:
    """Yield lines that describe a class's bases, fields and methods."""
    yield from (f"{name} is a {base.__name__}" for base in kind.__mro__[1:] if issubclass(kind, BaseException))
    if issubclass(kind, enum.Enum):
        yield from (f"{name}.{member.name} = {shown(member)}" for member in kind)
        return
    if hasattr(kind, "model_fields"):
        for key, field in kind.model_fields.items():
            yield f"{name}.{key}"
            if field.is_required():
                yield f"{name}.{key} required"
    elif hasattr(kind, "__total__"):
        yield from (f"{name}.{key}" for key in kind.__annotations__)
    else:
        yield from parameters(name, kind)
        if dataclasses.is_dataclass(kind):
            yield from (f"{name}.{field.name}" for field in dataclasses.fields(kind))
    yield from methods(name, kind)


def methods(name: str, kind: type) -> Iterator[str]:
    """Yield lines for a class's public methods and attributes, including those inherited from project classes."""
    for base in filter(is_ours, kind.__mro__):
        for key, value in vars(base).items():
            if (key.startswith("_") and key not in OPERATORS) or key.startswith("model_"):
                continue
            yield f"{name}.{key}"
            if inspect.isfunction(value) or isinstance(value, classmethod | staticmethod):
                yield from signature(f"{name}.{key}", getattr(kind, key))


def signature(name: str, function: Any) -> Iterator[str]:
    """Yield lines that describe a function's parameters and whether it is a coroutine."""
    if inspect.iscoroutinefunction(function):
        yield f"{name} is awaited"
    if name.rpartition(".")[2] not in OPERATORS:
        yield from parameters(name, function)


def described(name: str, thing: Any) -> Iterator[str]:
    """Yield a public name, followed by its members or signature if it is a class or function."""
    yield name
    if inspect.isclass(thing) and is_ours(thing):
        yield from members(name, thing)
    elif inspect.isfunction(thing):
        yield from signature(name, thing)


def in_releases(line: str) -> set[Any]:
    """Match the regular expression `line` against the released API listing, and return the captured groups."""
    released = (Path(__file__).parent / "released/surface.txt").read_text("utf-8")
    return set(re.findall(f"^{line}$", released, re.MULTILINE))


def python() -> Iterator[str]:
    """Describe the exports of `heimdall` and `client`, and the previously released names in `schemas`."""
    for package in EXPORTING:
        module = importlib.import_module(package)
        for key in module.__all__:
            yield from described(f"{package}.{key}", getattr(module, key))
    for name, key in in_releases(r"python (schemas\.\w+)\.(\w+)"):
        module = importlib.import_module(name)
        if hasattr(module, key):
            yield from described(f"{name}.{key}", getattr(module, key))


def imported() -> Iterator[str]:
    """Describe the names that documentation and examples imported up to release 0.5.0.

    Names added after that release are public only if they are exported.
    """
    for name in in_releases(r"imported ([\w.]+:\w+)"):
        module, _, key = name.partition(":")
        try:
            thing = getattr(__import__(module, fromlist=[key]), key)
        except (ImportError, AttributeError):
            continue
        yield name
        if inspect.isfunction(thing) or (inspect.isclass(thing) and is_ours(thing)):
            yield from (line for line in parameters(name, thing) if ") default " not in line)


def run() -> Iterator[str]:
    """Yield the modules that current or released documentation and examples run with `python -m`."""
    yield from usage.run_modules(ROOT)
    yield from (module for module in in_releases(r"run ([\w.]+)") if usage.is_runnable(ROOT, module))


def choices(option: Any) -> list[Any]:
    """Return the allowed values of a choice option. Older Typer versions keep them in the Click type."""
    kind = getattr(getattr(option, "type_descriptor", None), "annotation", None)
    if inspect.isclass(kind) and issubclass(kind, enum.Enum):
        return list(kind)
    return list(getattr(getattr(option, "type", None), "choices", ()))


def command(name: str, definition: Any) -> Iterator[str]:
    """Yield lines that describe a command's arguments, options and subcommands."""
    yield name
    for index, argument in enumerate(p for p in definition.params if p.param_type_name == "argument"):
        yield f"{name} argument {index}"
        if argument.required:
            yield f"{name} argument {index} required"
    for option in (p for p in definition.params if p.param_type_name == "option"):
        variables = [option.envvar] if isinstance(option.envvar, str) else option.envvar or []
        for flag in (*option.opts, *option.secondary_opts):
            yield f"{name} {flag} " + ("flag" if option.is_flag else "value")
            yield from (f"{name} {flag} variable {variable}" for variable in variables)
            yield from (f"{name} {flag} choice {shown(choice)}" for choice in choices(option))
            if option.required:
                yield f"{name} {flag} required"
            elif option.default is not None and not option.is_flag:
                yield f"{name} {flag} default {shown(option.default)}"
    lazy = hasattr(definition, "load")
    for key in definition.list_commands(None) if lazy else getattr(definition, "commands", ()):
        yield from command(f"{name} {key}", definition.load(key) if lazy else definition.commands[key])


def cli() -> Iterator[str]:
    """Describe the `heimdall` command and all its subcommands."""
    app = entry_points(group="console_scripts")["heimdall"].load()
    yield from command("heimdall", typer.main.get_command(app))


def setting() -> Iterator[str]:
    """Describe the worker's environment variables, with their defaults and limits."""
    for key, field in Settings.model_fields.items():
        name = f"HEIMDALL_{key.upper()}"
        yield name
        if field.default_factory is None:
            yield f"{name} default {shown(field.default)}"
        for limit in field.metadata:
            for word in ("ge", "gt", "le", "lt", "pattern"):
                if getattr(limit, word, None) is not None:
                    yield f"{name} limit {word} {shown(getattr(limit, word))}"
    yield from (*aliases.DIRECT, aliases.STAGE, *(name for names in aliases.COMPOSED.values() for name in names))


def route() -> Iterator[str]:
    """Describe the gateway's HTTP operations. `tests.promises.session` covers the worker's endpoints."""
    app = make_app(Gateway(GatewayOptions("amqp://unused.invalid/", "redis://unused.invalid/0")))  # It is not started.
    while not hasattr(app, "openapi"):
        app = next(value for key, value in vars(app).items() if key.strip("_") == "app")
    for path, operations in app.openapi()["paths"].items():
        for method, operation in operations.items():
            name = f"gateway {method.upper()} {path}"
            yield name
            yield from (f"{name} {param['in']} {param['name']}" for param in operation.get("parameters", ()))
            yield from (f"{name} body {kind}" for kind in operation.get("requestBody", {}).get("content", ()))
            yield from (f"{name} status {status}" for status in operation["responses"])


def metric() -> Iterator[str]:
    """Yield the name, type and labels of each worker and gateway metric."""
    owners = [Metrics(), GatewayMetrics()]
    for collector in (value for owner in owners for value in vars(owner).values() if hasattr(value, "_labelnames")):
        yield f"{collector._name} {collector._type} labels [{', '.join(collector._labelnames)}]"


def error() -> Iterator[str]:
    """Yield the error codes of the worker and the gateway."""
    yield from (f"worker {code.value}" for code in ErrorCode)
    yield from (f"gateway {code} {row.status}" for code, row in TABLE.items())


def log() -> Iterator[str]:
    """Yield the names of the worker's log events."""
    call = r"\b(?:log\.\w+|debug|info|warning|error|critical|exception)\(\s*\"([a-z_]+\.[a-z_]+)\""
    for file in (*(ROOT / "worker").rglob("*.py"), *(ROOT / "heimdall").rglob("*.py")):
        yield from re.findall(call, file.read_text("utf-8"))


def schema_node(path: str, node: Any, root: dict[str, Any], seen: frozenset[str]) -> Iterator[str]:
    """Describe a JSON Schema node and its children as lines of text.

    Fields are identified by their path in the JSON document, so renaming a `$defs` entry does not change the lines.
    """
    if not isinstance(node, dict):
        return
    if (ref := node.get("$ref", "")).startswith("#/$defs/") and ref not in seen:
        yield from schema_node(path, root["$defs"][ref.rpartition("/")[2]], root, seen | {ref})
    kinds = node.get("type", [])
    yield from (f"{path} type {kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds))
    values = [node["const"]] if "const" in node else node.get("enum", ())
    yield from (f"{path} value {shown(value)}" for value in values)
    yield from (f"{path} limit {word} {shown(node[word])}" for word in LIMITS if word in node)
    yield from (f"{path}/{key} required" for key in node.get("required", ()))
    if node.get("default") is not None:
        yield f"{path} default {json.dumps(node['default'], sort_keys=True)}"
    for key, child in node.get("properties", {}).items():
        yield f"{path}/{key}"
        yield from schema_node(f"{path}/{key}", child, root, seen)
    for child in (node.get("items"), *node.get("prefixItems", ())):
        yield from schema_node(f"{path}[]", child, root, seen)
    for child in (node.get("additionalProperties"), *node.get("patternProperties", {}).values()):
        yield from schema_node(f"{path}/*", child, root, seen)
    for child in (child for word in ("anyOf", "oneOf", "allOf") for child in node.get(word, ())):
        yield from schema_node(path, child, root, seen)


def schema() -> Iterator[str]:
    """Describe all published JSON Schemas."""
    for file in (ROOT / "schemas").glob("*.schema.json"):
        document = json.loads(file.read_text("utf-8"))
        yield from schema_node(file.name.removesuffix(".schema.json") + ":", document, document, frozenset())


def project() -> Iterator[str]:
    """Yield the project's optional extras, console scripts and make targets."""
    document = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    yield from (f"extra {name}" for name in document["optional-dependencies"])
    yield from (f"script {name}" for name in document["scripts"])
    targets = re.findall(r"^([a-z0-9-]+):.*## ", (ROOT / "Makefile").read_text("utf-8"), re.MULTILINE)
    yield from (f"make {name}" for name in targets)


PARTS = {
    part.__name__: part for part in (python, imported, run, cli, setting, route, metric, error, log, schema, project)
}


def lines(part: str) -> set[str]:
    """Return the lines that describe one part of the public API, each prefixed with the part's name."""
    return {f"{part} {line}" for line in PARTS[part]()}


if __name__ == "__main__":
    sys.stdout.writelines(sorted(f"{line}\n" for part in PARTS for line in lines(part)))

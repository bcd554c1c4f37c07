"""List what the user documentation shows, one fact per line, and find the saved facts that no longer hold.

`python -m tests.promises.surface` prints the facts of the checkout in the working directory.

Listing reads the pages. Checking reads only the code, so a fact holds as long as it works, whatever the pages say by
then. Most facts hold if the code gives the same line. There are two exceptions:

- `… at most [a, b]` holds if nothing was added to the list, such as a required parameter.
- `… limit le 5` holds if the limit is looser or gone.

Exit codes, keys of `--json` and columns of `--csv` are in `session.py` and `answers.py`.
"""

import ast
import enum
import functools
import importlib
import inspect
import json
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, get_args

PACKAGES = ("heimdall", "heimdall_apps", "worker")
ROOT = Path.cwd().resolve()
FOR_CONTRIBUTORS = {"architecture.md"}
"""Pages about the source."""
INPUT_SCHEMAS = ("claim", "control-command", "job-", "model-contract", "sigmf-metadata")
LOWER = ("minimum", "exclusiveMinimum", "minLength", "minItems", "ge", "gt")
UPPER = ("maximum", "exclusiveMaximum", "maxLength", "maxItems", "le", "lt")
OPERATORS = {"__aenter__", "__aexit__", "__enter__", "__exit__", "__iter__", "__aiter__", "__len__"}
AT_MOST = re.compile(r"(.* at most) \[(.*)\]")
LIMIT = re.compile(r"(.* limit (\w+)) (.*)")

Saved = list[str] | None
"""The lines of one part that are being checked, without the part's name. None while listing."""


# --- What the pages show ----------------------------------------------------------------------------------------------


@functools.cache
def pages() -> str:
    """The text of the user documentation."""
    files = [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("schemas/*.md"), *ROOT.glob("examples/**/*.md")]
    return "\n".join(file.read_text("utf-8") for file in sorted(files) if file.name not in FOR_CONTRIBUTORS)


def is_shown(word: str) -> bool:
    """Whether a page has this word."""
    return bool(re.search(rf"(?<![\w.]){re.escape(word)}(?!\w)", pages()))


def programs() -> Iterator[str]:
    """The pages' Python blocks, and the examples that a page tells users to run or copy."""
    yield from map(inspect.cleandoc, re.findall(r"```python\n(.*?)```", pages(), re.DOTALL))
    for name in set(re.findall(r"(?:\]\((?:\.\./)?|python )(examples/[\w/]+\.py)", pages())):
        yield (ROOT / name).read_text("utf-8")
    for notebook in ROOT.glob("examples/*.ipynb"):
        cells = json.loads(notebook.read_text("utf-8"))["cells"]
        yield from ("".join(cell["source"]) for cell in cells if cell["cell_type"] == "code")


@functools.cache
def reference() -> dict[str, tuple[Any, set[str], bool]]:
    """Each entry of the generated API page: its object, the members that it shows, and whether it is exported."""
    entries = {}
    for half, text in enumerate(load("docs.api").api_page().split("## Other types")):
        for path, heading, body in re.findall(
            r"^::: (\S+)\n.*\n +heading: (\S+)((?:\n(?!::: ).*)*)", text, re.MULTILINE
        ):
            if "heading_level: 4" in body:
                entries[next(reversed(entries))][1].add(heading.rpartition(".")[2])
            else:
                entries[heading] = (resolve(path), set(re.findall(r"^\| `(\w+)` \|", body, re.MULTILINE)), half == 0)
    return entries


# --- What the code offers ---------------------------------------------------------------------------------------------


def load(name: str) -> Any:
    """Import a module from this checkout, never from another installation."""
    module = importlib.import_module(name)
    if not Path(module.__file__ or "/").resolve().is_relative_to(ROOT):
        raise ModuleNotFoundError(name)
    return module


def resolve(path: str) -> Any:
    """The object with this dotted path, or None."""
    parts = path.replace(":", ".").split(".")
    for cut in range(len(parts), 0, -1):
        try:
            return functools.reduce(getattr, parts[cut:], load(".".join(parts[:cut])))
        except ImportError, AttributeError:
            continue
    return None


@functools.cache
def literals() -> frozenset[str]:
    """Every string constant in the installed packages."""
    trees = (ast.parse(file.read_bytes()) for top in PACKAGES for file in (ROOT / top).rglob("*.py"))
    nodes = (node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Constant))
    return frozenset(node.value for node in nodes if isinstance(node.value, str))


def in_source(pattern: str, saved: Saved) -> Iterable[str]:
    """The names that are string constants of the source, and that the pages have in the places of a pattern."""
    return literals() & set(re.findall(pattern, pages(), re.MULTILINE) if saved is None else saved)


def shown(value: Any) -> str:
    """A default value, without anything that differs between machines or runs."""
    if isinstance(value, enum.Enum):
        value = value.value
    if hasattr(value, "get_secret_value"):
        value = value.get_secret_value()
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, tuple | list | set | frozenset):
        items = list(map(shown, value))
        return f"[{', '.join(items if isinstance(value, tuple | list) else sorted(items))}]"
    if value is None or isinstance(value, bool | int | float | str | bytes):
        return re.sub(r"//[^/@]*@", "//…@", repr(value))
    return f"<{type(value).__name__}>"


def at_most(what: str, names: Iterable[str]) -> str:
    """A fact that holds while nothing is added to the names."""
    return f"{what} at most [{', '.join(sorted(names))}]"


def signature(name: str, function: Any) -> Iterator[str]:
    """How a function or class is called, including the keys behind `**options: Unpack[...]`."""
    if inspect.iscoroutinefunction(function):
        yield f"{name} is awaited"
    try:
        found = [one for one in inspect.signature(function).parameters.values() if one.name not in {"self", "cls"}]
    except TypeError, ValueError:
        return
    required = []
    for index, one in enumerate(found):
        if one.kind is one.VAR_KEYWORD:
            for unpacked in get_args(one.annotation):
                yield from (f"{name}({key}=)" for key in getattr(unpacked, "__annotations__", ()))
        if one.kind in {one.VAR_KEYWORD, one.VAR_POSITIONAL} or one.name.startswith("_"):
            continue
        if one.kind is not one.POSITIONAL_ONLY:
            yield f"{name}({one.name}=)"
        if one.kind is not one.KEYWORD_ONLY:
            yield f"{name}({one.name}) position {index}"
        if one.default is one.empty:
            required.append(one.name)
        else:
            yield f"{name}({one.name}) default {shown(one.default)}"
    yield at_most(f"{name} requires", required)


def members_of(kind: type) -> set[str]:
    """A class's attributes, fields and keys, including those that its constructor sets."""
    names = {*dir(kind), *getattr(kind, "model_fields", ())}
    for base in kind.__mro__:
        names |= inspect.get_annotations(base).keys()
        if inspect.isfunction(constructor := vars(base).get("__init__")):
            names.update(constructor.__code__.co_names)
    return names


def described(name: str, thing: Any, wanted: set[str] | None) -> Iterator[str]:
    """One name, with the members in `wanted`, or with all."""
    if thing is None:
        return
    yield name
    if inspect.isfunction(thing):
        yield from signature(name, thing)
    if not inspect.isclass(thing):
        return
    if issubclass(thing, enum.Enum):
        yield from (f"{name}.{one.name} = {shown(one)}" for one in thing)
        return
    if issubclass(thing, BaseException):
        yield from (f"{name} is a {base.__name__}" for base in thing.__mro__[1:-1])
    if is_model := hasattr(thing, "model_fields"):
        yield at_most(f"{name} requires", (key for key, field in thing.model_fields.items() if field.is_required()))
    elif not hasattr(thing, "__total__"):
        yield from signature(name, thing)
    yield from members(name, thing, wanted if wanted is None or is_model else wanted | OPERATORS)


def members(name: str, kind: type, wanted: set[str] | None) -> Iterator[str]:
    """The members of a class that are in `wanted`, or all."""
    for key in members_of(kind) if wanted is None else members_of(kind) & wanted:
        yield f"{name}.{key}"
        member = inspect.getattr_static(kind, key, None)
        if key not in OPERATORS and (inspect.isfunction(member) or isinstance(member, classmethod | staticmethod)):
            yield from signature(f"{name}.{key}", getattr(kind, key))


def with_result(name: str, wanted: set[str] | None) -> Iterator[str]:
    """One name and, if it is a function, the members of what it returns or yields."""
    yield from described(name, thing := resolve(name), wanted)
    result = inspect.get_annotations(thing).get("return") if inspect.isfunction(thing) else None
    for kind in (result, *get_args(result)):
        if inspect.isclass(kind) and kind.__module__.startswith("heimdall."):
            yield from members(f"{name}()", kind, wanted)


# --- The parts --------------------------------------------------------------------------------------------------------


def python(saved: Saved) -> Iterator[str]:
    """The exported names of the API page, with the members that it lists."""
    if saved is not None:
        for name in {re.match(r"heimdall(\.testing)?\.\w+", line)[0] for line in saved}:
            yield from described(name, resolve(name), None)
        return
    for name, (thing, keys, is_exported) in reference().items():
        if is_exported:
            yield from described(f"heimdall.{name}", thing, keys)


def field(saved: Saved) -> Iterator[str]:
    """The fields of the API page's other types. It says that their modules may change, so only the class is named."""
    if saved is None:
        for name, (_, keys, is_exported) in reference().items():
            yield from (f"{name}.{key}" for key in keys if not is_exported)
        return
    library = load("heimdall")
    for name in library.__all__:
        getattr(library, name)
    names = {line.partition(".")[0] for line in saved}
    for module in [module for name, module in sys.modules.items() if name.startswith("heimdall.")]:
        for name in names & vars(module).keys():
            if inspect.isclass(kind := vars(module)[name]):
                yield from (f"{name}.{key}" for key in members_of(kind))


def imported(saved: Saved) -> Iterator[str]:
    """The names that documented programs import from inner modules, with the members that those programs use."""
    if saved is not None:
        for name in {re.match(r"[\w.]+:\w+", line)[0] for line in saved}:
            yield from with_result(name, None)
        return
    for text in programs():
        for module, names in re.findall(r"^\s*from ((?:heimdall|worker)[\w.]*) import (.+)", text, re.MULTILINE):
            for name in re.findall(r"\w+", names) if module not in {"heimdall", "heimdall.testing"} else ():
                yield from with_result(f"{module}:{name}", set(re.findall(r"\.(\w+)", text)))


def command(name: str, one: Any, *, with_hidden: bool) -> Iterator[str]:
    """A command with its arguments, options and subcommands."""
    yield name
    arguments = [p for p in one.params if p.param_type_name == "argument"]
    options = [p for p in one.params if p.param_type_name == "option" and (with_hidden or not p.hidden)]
    yield from (f"{name} argument {index}" for index in range(len(arguments)))
    required = [f"argument {index}" for index, p in enumerate(arguments) if p.required]
    yield at_most(f"{name} requires", required + [p.opts[0] for p in options if p.required])
    for option in options:
        variables = [option.envvar] if isinstance(option.envvar, str) else option.envvar or []
        kind = getattr(getattr(option, "type_descriptor", None), "annotation", None)
        choices = kind if inspect.isclass(kind) and issubclass(kind, enum.Enum) else get_args(kind)
        choices = [choice for choice in choices if isinstance(choice, str | enum.Enum)]
        choices = choices or getattr(getattr(option, "type", None), "choices", ())
        for flag in (*option.opts, *option.secondary_opts):
            yield f"{name} {flag} " + ("flag" if option.is_flag else "value")
            yield from (f"{name} {flag} variable {variable}" for variable in variables)
            yield from (f"{name} {flag} choice {shown(choice)}" for choice in choices)
            if option.default is not None and not option.is_flag and not option.required:
                yield f"{name} {flag} default {shown(option.default)}"
    is_lazy = hasattr(one, "load")
    for key in one.list_commands(None) if is_lazy else getattr(one, "commands", ()):
        child = one.load(key) if is_lazy else one.commands[key]
        if with_hidden or not child.hidden:
            yield from command(f"{name} {key}", child, with_hidden=with_hidden)


def cli(saved: Saved) -> Iterator[str]:
    """What `--help` shows."""
    tree = importlib.import_module("typer.main").get_command(load("heimdall_apps.cli.main").app)
    return command("heimdall", tree, with_hidden=saved is not None)


def setting(saved: Saved) -> Iterator[str]:
    """The worker's variables with defaults and limits, and all other variables that the pages name."""
    for key, one in load("worker.config").Settings.model_fields.items():
        name = f"HEIMDALL_{key.upper()}"
        if saved is None and not is_shown(name):
            continue
        yield name
        if one.default_factory is None:
            yield f"{name} default {shown(one.default)}"
        for limit in one.metadata:
            words = (word for word in ("ge", "gt", "le", "lt", "pattern") if getattr(limit, word, None) is not None)
            yield from (f"{name} limit {word} {shown(getattr(limit, word))}" for word in words)
    yield from in_source(r"\b(?:HEIMDALL|RABBITMQ|REDIS|MLFLOW|ONNXRUNTIME)_[A-Z_]*[A-Z]\b", saved)


def route(saved: Saved) -> Iterator[str]:
    """The worker's pages, and the gateway's operations."""
    paths = in_source(r"`(/(?:metrics|health/\w+|model/\w+))`", saved and [line.split()[-1] for line in saved])
    yield from (f"worker GET {path}" for path in paths)
    options = load("heimdall_apps.gateway.options").GatewayOptions("amqp://unused.invalid/", "redis://unused.invalid/0")
    app = load("heimdall_apps.gateway.app").make_app(
        load("heimdall_apps.gateway.service").Gateway(options)
    )  # It is not started.
    while not hasattr(app, "openapi"):
        app = next(value for key, value in vars(app).items() if key.strip("_") == "app")
    for path, operations in app.openapi()["paths"].items():
        for method, operation in operations.items():
            yield (name := f"gateway {method.upper()} {path}")
            yield from (f"{name} {one['in']} {one['name']}" for one in operation.get("parameters", ()))
            yield from (f"{name} body {kind}" for kind in operation.get("requestBody", {}).get("content", ()))
            yield from (f"{name} status {status}" for status in operation["responses"])


def metric(saved: Saved) -> Iterator[str]:
    """Names, types and labels of the worker's and the gateway's metrics."""
    owners = [load("worker.telemetry.metrics").Metrics(), load("heimdall_apps.gateway.metrics").GatewayMetrics()]
    for one in (value for owner in owners for value in vars(owner).values() if hasattr(value, "_labelnames")):
        short = one._name.removeprefix("heimdall_gateway_")  # As in the gateway's table.
        if saved is not None or is_shown(short) or is_shown(f"{short}_total"):
            yield f"{one._name} {one._type} labels [{', '.join(one._labelnames)}]"


def error(saved: Saved) -> Iterator[str]:
    """Error codes of the worker and the gateway, and each reason with the code that it is sent under."""
    problems = load("heimdall.wire.problems")
    lines = [f"worker {code.value}" for code in problems.ErrorCode]
    lines += [f"gateway {code} {row.status}" for code, row in load("heimdall_apps.gateway.problems").TABLE.items()]
    lines += [f"reason {reason} code {row.code}" for reason, row in problems.REASON_TABLE.items()]
    return (line for line in lines if saved is not None or is_shown(line.split()[1]))


def flag(saved: Saved) -> Iterator[str]:
    """The flags of a fix."""
    return (name for name in get_args(load("heimdall.wire.result").Flag) if saved is not None or is_shown(name))


def log(saved: Saved) -> Iterable[str]:
    """Names of log events."""
    rows = (
        row.split("|")[1]
        for row in re.findall(r"^\|.*\| (?:debug|info|warning|error|critical)\b.*", pages(), re.MULTILINE)
    )
    return in_source("", re.findall(r"`([a-z_]+\.[a-z_]+)`", " ".join(rows)) if saved is None else saved)


def wire_name(saved: Saved) -> Iterable[str]:
    """Exchanges, queues, headers, tags, Redis keys and SigMF fields, if the source spells them in one piece."""
    exported = {f"heimdall.{key}" for key in load("heimdall").__all__}
    return set(in_source(r"`(heimdall[.:-][\w.:-]+)", saved)) - exported


def schema_node(path: str, node: Any, root: dict[str, Any], seen: frozenset[str]) -> Iterator[tuple[str, str, Any]]:
    """Each keyword by its path in a document, so that the names of definitions do not matter."""
    if not isinstance(node, dict):
        return
    if (ref := node.get("$ref", "")).startswith("#/$defs/") and ref not in seen:
        yield from schema_node(path, root["$defs"][ref.rpartition("/")[2]], root, seen | {ref})
    yield from ((path, word, value) for word, value in node.items())
    children = [(f"{path}/{key}", child) for key, child in node.get("properties", {}).items()]
    children += [(f"{path}[]", child) for child in (node.get("items"), *node.get("prefixItems", ()))]
    others = (node.get("additionalProperties"), *node.get("patternProperties", {}).values())
    children += [(f"{path}/*", child) for child in others]
    children += [(path, child) for word in ("anyOf", "oneOf", "allOf") for child in node.get(word, ())]
    for where, child in children:
        yield from schema_node(where, child, root, seen)


def schema(_: Saved) -> Iterator[str]:
    """The JSON Schemas. What is sent must stay acceptable, and what is received must stay present."""
    for file in (ROOT / "schemas").glob("*.schema.json"):
        document, is_input = json.loads(file.read_bytes()), file.name.startswith(INPUT_SCHEMAS)
        required: dict[str, set[str]] = {}
        for path, word, value in schema_node(file.name.split(".")[0] + ":", document, document, frozenset()):
            if word == "properties":
                required.setdefault(path, set())
                yield from (f"{path}/{key}" for key in value)
            elif word == "required":
                required.setdefault(path, set()).update(value)
            elif word == "type":
                yield from (f"{path} type {kind}" for kind in ([value] if isinstance(value, str) else value))
            elif word in {"const", "enum"}:
                yield from (f"{path} value {shown(one)}" for one in (value if word == "enum" else [value]))
            elif is_input and word in {*LOWER, *UPPER, "pattern"}:
                yield f"{path} limit {word} {shown(value)}"
            elif is_input and word == "default" and value is not None:
                yield f"{path} default {json.dumps(value, sort_keys=True)}"
        for path, keys in required.items():
            yield from [at_most(f"{path} requires", keys)] if is_input else (f"{path}/{key} required" for key in keys)


def project(saved: Saved) -> Iterator[str]:
    """Extras, scripts, and the make targets and `python -m` modules that the pages name."""
    document = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    yield from (f"extra {extra}" for extra in document["optional-dependencies"])
    yield from (f"script {script}" for script in document["scripts"])
    targets = re.findall(r"^([a-z0-9-]+):.*## ", (ROOT / "Makefile").read_text("utf-8"), re.MULTILINE)
    yield from (f"make {target}" for target in targets if saved is not None or is_shown(f"make {target}"))
    modules = re.findall(r"python3? -m ([\w.]*\w)", pages()) if saved is None else [line.split()[1] for line in saved]
    for module in modules:
        path = ROOT / module.replace(".", "/")
        if path.with_suffix(".py").is_file() or (path / "__main__.py").is_file():
            yield f"run {module}"


PARTS = {
    part.__name__: part
    for part in (python, field, imported, cli, setting, route, metric, error, flag, log, schema, project)
} | {"name": wire_name}
"""The function that lists each kind of fact, by the first word of its lines."""


def broken(saved: list[str], current: set[str]) -> Iterator[str]:
    """The saved lines of one part that no longer hold."""
    lists = {
        match[1]: set(filter(None, match[2].split(", "))) for line in current if (match := AT_MOST.fullmatch(line))
    }
    limits: dict[str, list[str]] = {}
    for match in filter(None, map(LIMIT.fullmatch, current)):
        limits.setdefault(match[1], []).append(match[3])
    for line in saved:
        if line in current:
            continue
        if match := AT_MOST.fullmatch(line):
            holds = lists.get(match[1], set()) <= set(match[2].split(", "))
        elif match := LIMIT.fullmatch(line):
            sign, now = 1 if match[2] in UPPER else -1, limits.get(match[1])
            holds = not now or (match[2] != "pattern" and any(sign * (float(x) - float(match[3])) > 0 for x in now))
        else:
            holds = False
        if not holds:
            yield line


def no_longer_holding(part: str, lines: Iterable[str]) -> set[str]:
    """The saved lines of one part that the code has broken."""
    saved = [line.partition(" ")[2] for line in lines if line.startswith(f"{part} ")]
    return {f"{part} {line}" for line in broken(saved, set(PARTS[part](saved)))}


if __name__ == "__main__":
    sys.stdout.writelines(sorted({f"{name} {line}\n" for name, part in PARTS.items() for line in part(None)}))

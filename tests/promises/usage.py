"""What the pages and examples import or run. Users copy them, so it is promised like the exported names."""

import ast
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

PACKAGES = {"heimdall", "worker", "client", "schemas", "deploy"}


def pages(root: Path) -> list[str]:
    """The texts of the README and the manual."""
    return [file.read_text("utf-8") for file in (root / "README.md", *root.glob("docs/**/*.md"))]


def examples(root: Path) -> list[str]:
    """The sources of the examples."""
    return [file.read_text("utf-8") for file in root.glob("examples/**/*.py")]


def imported_names(root: Path) -> Iterator[str]:
    """`module:name` of each import from the project, and of each name that is read from such a module."""
    blocks = [block for page in pages(root) for block in re.findall(r"```python\n(.*?)```", page, re.DOTALL)]
    for source in (*examples(root), *map(textwrap.dedent, blocks)):
        nodes = list(ast.walk(ast.parse(source)))
        for node in nodes:
            if isinstance(node, ast.ImportFrom) and (node.module or "").partition(".")[0] in PACKAGES:
                for one in node.names:
                    yield f"{node.module}:{one.name}"
                    if (root / f"{node.module}.{one.name}".replace(".", "/")).with_suffix(".py").exists():
                        read = _attributes(nodes, one.asname or one.name)
                        yield from (f"{node.module}.{one.name}:{name}" for name in read)


def _attributes(nodes: list[ast.AST], variable: str) -> set[str]:
    return {node.attr for node in nodes if isinstance(node, ast.Attribute) and ast.unparse(node.value) == variable}


def run_modules(root: Path) -> set[str]:
    """The project's modules that follow `python -m`."""
    named = {name for text in (*pages(root), *examples(root)) for name in re.findall(r"python -m ([\w.]*\w)", text)}
    return {name for name in named if is_runnable(root, name)}


def is_runnable(root: Path, module: str) -> bool:
    """Whether `python -m` finds the module in the project."""
    path = root / module.replace(".", "/")
    return path.with_suffix(".py").exists() or (path / "__main__.py").exists()

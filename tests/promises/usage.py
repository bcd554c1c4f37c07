"""Find the modules that documentation and examples run. Users copy those commands, so they count as public API."""

import re
from pathlib import Path

PACKAGES = {"heimdall", "worker", "client", "schemas", "deploy"}


def pages(root: Path) -> list[str]:
    """Return the text of the README and of every documentation page."""
    return [file.read_text("utf-8") for file in (root / "README.md", *root.glob("docs/**/*.md"))]


def examples(root: Path) -> list[str]:
    """Return the source code of every example."""
    return [file.read_text("utf-8") for file in root.glob("examples/**/*.py")]


def run_modules(root: Path) -> set[str]:
    """Return the project modules that documentation or examples run with `python -m`."""
    named = {name for text in (*pages(root), *examples(root)) for name in re.findall(r"python -m ([\w.]*\w)", text)}
    return {name for name in named if is_runnable(root, name)}


def is_runnable(root: Path, module: str) -> bool:
    """Return whether a module exists in the project and can be run with `python -m`."""
    path = root / module.replace(".", "/")
    return path.with_suffix(".py").exists() or (path / "__main__.py").exists()

"""What the pages and examples run. Users copy them, so it is promised like the exported names."""

import re
from pathlib import Path

PACKAGES = {"heimdall", "worker", "client", "schemas", "deploy"}


def pages(root: Path) -> list[str]:
    """The texts of the README and the manual."""
    return [file.read_text("utf-8") for file in (root / "README.md", *root.glob("docs/**/*.md"))]


def examples(root: Path) -> list[str]:
    """The sources of the examples."""
    return [file.read_text("utf-8") for file in root.glob("examples/**/*.py")]


def run_modules(root: Path) -> set[str]:
    """The project's modules that follow `python -m`."""
    named = {name for text in (*pages(root), *examples(root)) for name in re.findall(r"python -m ([\w.]*\w)", text)}
    return {name for name in named if is_runnable(root, name)}


def is_runnable(root: Path, module: str) -> bool:
    """Whether `python -m` finds the module in the project."""
    path = root / module.replace(".", "/")
    return path.with_suffix(".py").exists() or (path / "__main__.py").exists()

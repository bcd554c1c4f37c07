"""Tests that documented commands and programs use only options, targets, modules and files that exist."""

import ast
import importlib
import importlib.util
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer.main

from heimdall_apps.cli.main import app
from tests.contract.examples import PAGES
from tests.support.checkout import ROOT

BLOCK = re.compile(r"^```(sh|python)\n(.*?)^```", re.DOTALL | re.MULTILINE)
ELSEWHERE = {"torch"}
"""Modules that documented programs may import although they are installed only for model training."""
SEPARATORS = {"|", "||", "&&", ";"}
MAKEFILE = (ROOT / "Makefile").read_text(encoding="utf-8")
HEIMDALL = typer.main.get_command(app)


def blocks(kind: str) -> Iterator[tuple[str, str]]:
    """Yield (page name, text) for each code block in the given language."""
    for page in (ROOT / "README.md", *PAGES):
        for language, text in BLOCK.findall(page.read_text(encoding="utf-8")):
            if language == kind:
                yield page.name, text


def commands() -> list[tuple[str, list[str]]]:
    """Return (page name, words) for each documented shell command, without leading variable assignments."""
    parsed = []
    for page, text in blocks("sh"):
        for line in text.replace("\\\n", " ").splitlines():
            words: list[str] = []
            for word in [*split(line), ";"]:
                if word in SEPARATORS:
                    if words:
                        parsed.append((page, words))
                    words = []
                elif words or not re.match(r"[A-Z_]+=", word):
                    words.append(word)
    return parsed


def split(line: str) -> list[str]:
    """Split a shell line into words. If its quotes are unbalanced, keep only the part before `"$(`."""
    try:
        return shlex.split(line, comments=True)
    except ValueError:
        return line.partition('"$(')[0].split()


def named(program: str) -> list[tuple[str, list[str]]]:
    """Find the commands that run a program, whatever its path."""
    return [(page, words) for page, words in commands() if Path(words[0]).name == program]


@pytest.mark.parametrize(("page", "words"), named("heimdall"), ids=lambda value: "" if isinstance(value, str) else None)
def test_documented_heimdall_commands_and_options_exist(page: str, words: list[str]) -> None:
    """Every `heimdall` subcommand and option used in the documentation exists."""
    command: Any = HEIMDALL
    for word in words[1:]:
        if command is HEIMDALL and not word.startswith("-"):
            assert word in command.list_commands(None), (page, words)
            command = command.load(word)
        elif getattr(command, "commands", None) and not word.startswith("-"):
            assert word in command.commands, (page, words)
            command = command.commands[word]
        elif re.match(r"--?[a-z]", word):
            known = {name for param in command.params for name in (*param.opts, *param.secondary_opts)}
            assert word.split("=")[0] in known | {"-h", "--help"}, (page, words)
    assert not getattr(command, "commands", None), (page, words)
    assert command is not HEIMDALL or len(words) > 1, (page, words)


def test_documented_make_targets_and_variables_exist() -> None:
    """Every `make` target and variable used in the documentation is in the Makefile."""
    assert named("make")
    for page, words in named("make"):
        for word in words[1:]:
            variable, assigned, _ = word.partition("=")
            pattern = rf"\$\({variable}\)" if assigned else rf"^{variable}:"
            assert re.search(pattern, MAKEFILE, re.MULTILINE), (page, words)


def test_documented_python_modules_and_options_exist() -> None:
    """Every documented `python -m` command names an existing module and existing options."""
    found = [(page, words) for name in ("python", "python3") for page, words in named(name) if words[1:2] == ["-m"]]
    assert found
    for page, words in found:
        spec = importlib.util.find_spec(words[2])
        assert spec is not None, (page, words)
        assert spec.origin is not None
        source = Path(spec.origin)
        texts = source.parent.glob("*.py") if source.name == "__init__.py" else [source]
        written = "".join(text.read_text(encoding="utf-8") for text in texts)
        for option in words[3:]:
            assert not option.startswith("--") or f'"{option.partition("=")[0]}"' in written, (page, words)


def test_files_named_in_documented_commands_exist() -> None:
    """Every repository path used in a documented command exists."""
    ours = re.compile(r"(deploy|examples|docs|bench|schemas|tests)/[\w./-]+")
    for page, words in commands():
        for word in words:
            if ours.fullmatch(word):
                assert (ROOT / word).exists(), (page, words)


@pytest.mark.parametrize(
    ("page", "text"), list(blocks("python")), ids=lambda value: value if value.endswith(".md") else ""
)
def test_imports_of_documented_programs_resolve(page: str, text: str) -> None:
    """Every program compiles, and everything it imports exists."""
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            for alias in node.names:
                if alias.name not in ELSEWHERE:
                    importlib.import_module(alias.name)
        elif isinstance(node, ast.ImportFrom) and (node.module or "").partition(".")[0] not in ELSEWHERE:
            module = importlib.import_module(node.module or "")
            assert all(hasattr(module, alias.name) for alias in node.names), page

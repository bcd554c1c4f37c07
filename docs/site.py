"""`make docs`: build the documentation as a site.

Pages link to each other and to files of the project by their paths in the repository. So the site is built from a copy
with the same layout, with two generated pages: the commands and the Python API.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import typer
import typer.main
from typer.cli import get_docs_for_click

from docs.api import api_page
from heimdall_apps.cli.command_table import LazyCommands
from heimdall_apps.cli.main import app

ROOT: Final = Path(__file__).resolve().parent.parent
_MEASUREMENTS: Final = ("bench", "bench/accuracy", "deploy/local/matrix", "tests/chaos")
_FOLDERS: Final = (".", "docs", "examples", "examples/models", "schemas", *_MEASUREMENTS)
_LINK: Final = re.compile(r"\]\((?!https?:|mailto:)([^)#\s]+)")


def main(folder: Path = ROOT / "out/docs") -> int:
    """Copy the pages to `folder`/source, and build the site from them in `folder`/site.

    Both are replaced, so builds that run at the same time need different folders. Returns MkDocs' exit code; warnings
    are errors.
    """
    source = folder.resolve() / "source"
    shutil.rmtree(source, ignore_errors=True)
    for page in _pages():
        _copy(page, source)
        for target in _linked_files(page):
            _copy(target, source)
    _copy(ROOT / "docs/site.css", source)
    (source / "docs/commands.md").write_text(_commands(), encoding="utf-8")
    (source / "docs/api.md").write_text(api_page(), encoding="utf-8")
    return _run_mkdocs(source, source.with_name("site"))


def _run_mkdocs(source: Path, site: Path) -> int:
    # MkDocs has no option for `docs_dir`, so it reads a configuration that overrides mkdocs.yml from standard input.
    config = json.dumps({"INHERIT": "mkdocs.yml", "docs_dir": str(source), "site_dir": str(site)})
    built = subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "--strict", "--config-file", "-"],
        input=config,
        cwd=ROOT,
        env=os.environ | {"NO_MKDOCS_2_WARNING": "1"},
        check=False,
        capture_output=True,
        text=True,
    )
    if built.returncode:
        warnings = [line for line in built.stderr.splitlines() if not line.startswith(("INFO", "  - "))]
        sys.stderr.write("\n".join(warnings) + "\n")
    return built.returncode


def _pages() -> Iterator[Path]:
    for folder in _FOLDERS:
        yield from sorted((ROOT / folder).glob("*.md"))


def _linked_files(page: Path) -> Iterator[Path]:
    for target in _LINK.findall(page.read_text(encoding="utf-8")):
        file = (page.parent / target).resolve()
        if file.is_file() and file.suffix != ".md":
            yield file


def _copy(file: Path, source: Path) -> None:
    to = source / file.relative_to(ROOT)
    to.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(file, to)


def _commands() -> str:
    """Generate the command-line reference page, with the same content as each command's `--help`."""
    group = typer.main.get_command(app)
    assert isinstance(group, LazyCommands)
    context = typer.Context(group, info_name="heimdall")
    loaded = [(name, group.load(name)) for name in group.list_commands(context)]
    parts = [get_docs_for_click(obj=command, ctx=context, name=f"heimdall {name}") for name, command in loaded]
    return "# Commands\n\n" + "\n".join(re.sub(r"^#", "##", part, flags=re.MULTILINE) for part in parts)


if __name__ == "__main__":
    sys.exit(main())

"""`make docs`: build the documentation as a site.

Pages link to each other and to files of the project by their paths in the repository. So the site is built from a copy
with the same layout, with two generated pages: the commands and the Python API.
"""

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
from heimdall.cli import app
from heimdall.commands.common.loading import LazyCommands

ROOT: Final = Path(__file__).resolve().parent.parent
SOURCE: Final = ROOT / "out/docs/source"
"""The folder from which the site is built. It must match `docs_dir` in mkdocs.yml."""
_LINK: Final = re.compile(r"\]\((?!https?:|mailto:)([^)#\s]+)")


def main() -> int:
    """Build the site in out/docs/site. Returns MkDocs' exit code; warnings are errors."""
    shutil.rmtree(SOURCE, ignore_errors=True)
    for page in _pages():
        _copy(page)
        for target in _linked_files(page):
            _copy(target)
    _copy(ROOT / "docs/site.css")
    (SOURCE / "docs/commands.md").write_text(_commands(), encoding="utf-8")
    (SOURCE / "docs/api.md").write_text(api_page(), encoding="utf-8")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--config-file", str(ROOT / "mkdocs.yml")]
    environment = os.environ | {"NO_MKDOCS_2_WARNING": "1"}
    built = subprocess.run(command, env=environment, check=False, capture_output=True, text=True)  # noqa: S603 - ours
    if built.returncode:
        warnings = [line for line in built.stderr.splitlines() if not line.startswith(("INFO", "  - "))]
        sys.stderr.write("\n".join(warnings) + "\n")
    return built.returncode


def _pages() -> Iterator[Path]:
    for pattern in ("*.md", "docs/*.md", "examples/*.md", "examples/models/*.md", "schemas/*.md"):
        yield from sorted(ROOT.glob(pattern))


def _linked_files(page: Path) -> Iterator[Path]:
    for target in _LINK.findall(page.read_text(encoding="utf-8")):
        file = (page.parent / target).resolve()
        if file.is_file() and file.suffix != ".md":
            yield file


def _copy(file: Path) -> None:
    to = SOURCE / file.relative_to(ROOT)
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

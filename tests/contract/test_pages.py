"""Pages match the code: log events, settings, reasons and links."""

import re
from pathlib import Path

import pytest
import typer.main

from deploy.local.matrix import roots
from heimdall.commands.common.up_state import DIRECTORY_VARIABLE
from heimdall.commands.gateway import app as gateway
from heimdall.wire.control import COMMAND
from tests.contract.examples import PAGES, ROOT
from worker.config import ENV_PREFIX, Settings
from worker.operate.health import OBSTACLES
from worker.stack import broker, source, store

OPERATIONS = (ROOT / "docs/operations.md").read_text(encoding="utf-8")
OWN_PAGES = (*PAGES, ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md")
LOCAL = {
    broker.URL_VARIABLE,
    store.URL_VARIABLE,
    store.PROGRAM_VARIABLE,
    roots.FOLDER_VARIABLE,
    source.SOURCE_VARIABLE,
    DIRECTORY_VARIABLE,
    "HEIMDALL_DATA",
}
"""Variables of the local servers and of the matrix."""
LOG_EVENT = re.compile(r'log\.(debug|info|warning|error|exception|critical)\(\s*"([a-z_]+\.[a-z_]+)"')


def test_every_log_event_is_explained_and_no_other() -> None:
    """The page lists every event with its level, and no others."""
    found: dict[str, set[str]] = {}
    for file in (ROOT / "worker").rglob("*.py"):
        for level, event in LOG_EVENT.findall(file.read_text(encoding="utf-8")):
            found.setdefault(event, set()).add("error" if level == "exception" else level)
    section = OPERATIONS.split("## Log events")[1].split("\n## ")[0]
    rows = re.findall(r"^\| ((?:`[a-z_.]+`(?:, )?)+) \| ([a-z, ]+) \|", section, re.MULTILINE)
    explained: dict[str, set[str]] = {}
    for events, levels in rows:
        names, given = re.findall(r"`([a-z_.]+)`", events), levels.split(", ")
        for place, name in enumerate(names):
            explained[name] = set(given) if len(names) == 1 else {given[min(place, len(given) - 1)]}
    assert explained == found


def test_every_reason_and_command_is_explained() -> None:
    """Reasons for a stopped consumer, and commands to workers."""
    assert all(f"| `{reason}` |" in OPERATIONS for reason in OBSTACLES)
    wire = (ROOT / "docs/wire.md").read_text(encoding="utf-8")
    commands = re.findall(r'"const": "([a-z]+)"', COMMAND.json_schema().__str__().replace("'", '"'))
    assert commands
    assert all(f"| `{command}` |" in wire for command in commands)


@pytest.mark.parametrize("page", OWN_PAGES, ids=lambda page: page.name)
def test_settings_that_are_named_exist(page: Path) -> None:
    """Every variable on the pages is read by the code."""
    named = set(re.findall(rf"{ENV_PREFIX}[A-Z_]+[A-Z]", page.read_text(encoding="utf-8")))
    of_gateway = {str(parameter.envvar) for parameter in typer.main.get_command(gateway).params if parameter.envvar}
    assert named <= {ENV_PREFIX + name.upper() for name in Settings.model_fields} | LOCAL | of_gateway


@pytest.mark.parametrize("page", OWN_PAGES, ids=lambda page: page.name)
def test_links_lead_somewhere(page: Path) -> None:
    """Relative links lead to an existing file and heading."""
    for target in re.findall(r"\]\((?!https?:)([^)]+)\)", page.read_text(encoding="utf-8")):
        path, _, heading = target.partition("#")
        file = page.parent / path if path else page
        assert file.exists(), target
        if heading:
            assert heading in anchors(file), target


def anchors(file: Path) -> set[str]:
    """Compute the link anchors of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", file.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^a-z0-9 -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_architecture_names_every_top_level_module() -> None:
    """docs/architecture.md mentions each module at the root of the library and of the worker."""
    page = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")
    modules = [file.name for package in ("heimdall", "worker") for file in (ROOT / package).glob("[a-z]*.py")]
    assert [name for name in modules if f"`{name}`" not in page] == []

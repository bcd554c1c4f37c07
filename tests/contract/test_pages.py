"""Tests that the documentation's log events, settings, commands and links match the code."""

import re
from pathlib import Path

import pytest
import typer.main

from deploy.local.matrix import roots
from heimdall.wire.control import COMMAND
from heimdall_apps.cli.commands.doctor.cli import app as doctor
from heimdall_apps.cli.commands.gateway import app as gateway
from heimdall_apps.cli.commands.record import PASSWORD_PREFIX
from heimdall_apps.stack import broker, source, store
from heimdall_apps.stack.up_state import DIRECTORY_VARIABLE
from heimdall_apps.web.access import TOKEN_VARIABLE
from tests.contract.examples import PAGES
from tests.support.checkout import ROOT
from worker.config import ENV_PREFIX, Settings
from worker.operate.health import OBSTACLES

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
"""Environment variables that configure local servers and test tools, and so are not worker settings."""
LOG_EVENT = re.compile(r'log\.(debug|info|warning|error|exception|critical)\(\s*"([a-z_]+\.[a-z_]+)"')


def test_documented_log_events_match_the_code() -> None:
    """docs/log-events.md lists exactly the worker's log events, each with the correct level."""
    logged: dict[str, set[str]] = {}
    for file in (ROOT / "worker").rglob("*.py"):
        for level, event in LOG_EVENT.findall(file.read_text(encoding="utf-8")):
            logged.setdefault(event, set()).add("error" if level == "exception" else level)
    page = (ROOT / "docs/log-events.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| ((?:`[a-z_.]+`(?:, )?)+) \| ([a-z, ]+) \|", page, re.MULTILINE)
    explained: dict[str, set[str]] = {}
    for events, levels in rows:
        names, row_levels = re.findall(r"`([a-z_.]+)`", events), levels.split(", ")
        for index, name in enumerate(names):
            explained[name] = set(row_levels) if len(names) == 1 else {row_levels[min(index, len(row_levels) - 1)]}
    assert explained == logged


def test_every_readiness_blocker_and_control_command_is_documented() -> None:
    """The documentation lists every reason why a worker stops consuming, and every control command."""
    assert all(f"| `{reason}` |" in OPERATIONS for reason in OBSTACLES)
    wire = (ROOT / "docs/wire.md").read_text(encoding="utf-8")
    commands = re.findall(r'"const": "([a-z]+)"', COMMAND.json_schema().__str__().replace("'", '"'))
    assert commands
    assert all(f"| `{command}` |" in wire for command in commands)


@pytest.mark.parametrize("page", OWN_PAGES, ids=lambda page: page.name)
def test_documented_environment_variables_exist(page: Path) -> None:
    """Every `HEIMDALL_` variable in the documentation is read by the code."""
    named = set(re.findall(rf"{ENV_PREFIX}[A-Z_]+[A-Z]", page.read_text(encoding="utf-8")))
    named = {name for name in named if not name.startswith(PASSWORD_PREFIX)}
    removed = {"HEIMDALL_KERNELS"} if page.name == "CHANGELOG.md" else set()
    options = [option for command in (gateway, doctor) for option in typer.main.get_command(command).params]
    of_commands = {TOKEN_VARIABLE, *(str(option.envvar) for option in options if option.envvar)}
    assert named <= {ENV_PREFIX + name.upper() for name in Settings.model_fields} | LOCAL | of_commands | removed


@pytest.mark.parametrize("page", OWN_PAGES, ids=lambda page: page.name)
def test_relative_links_resolve(page: Path) -> None:
    """Relative links lead to an existing file and heading."""
    for target in re.findall(r"\]\((?!https?:)([^)]+)\)", page.read_text(encoding="utf-8")):
        path, _, heading = target.partition("#")
        file = page.parent / path if path else page
        assert file.exists(), target
        if heading:
            assert heading in anchors(file), target


def anchors(file: Path) -> set[str]:
    """Compute a page's link anchors: those of its headings, and the explicit ones."""
    text = file.read_text(encoding="utf-8")
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    explicit = set(re.findall(r'<a id="([^"]+)">', text))
    return explicit | {re.sub(r"[^a-z0-9 -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_architecture_names_every_top_level_module() -> None:
    """docs/architecture.md mentions each module at the root of the three packages."""
    page = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")
    modules = [
        file.name for package in ("heimdall", "heimdall_apps", "worker") for file in (ROOT / package).glob("[a-z]*.py")
    ]
    assert [name for name in modules if f"`{name}`" not in page] == []

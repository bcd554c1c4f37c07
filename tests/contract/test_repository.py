"""Tests of repository metadata, such as GitHub workflows, CITATION.cff and pre-commit hooks."""

import tomllib
from pathlib import Path

import pytest
import yaml

from tests.support.json_schemas import check_jsonschema

ROOT = Path(__file__).resolve().parents[2]
READ_BY = {
    ".github/workflows/audit.yml": "vendor.github-workflows",
    ".github/workflows/ci.yml": "vendor.github-workflows",
    ".github/workflows/release.yml": "vendor.github-workflows",
    ".github/dependabot.yml": "vendor.dependabot",
    ".github/ISSUE_TEMPLATE/bug.yml": "vendor.github-issue-forms",
    ".github/ISSUE_TEMPLATE/recording.yml": "vendor.github-issue-forms",
    ".github/ISSUE_TEMPLATE/config.yml": "vendor.github-issue-config",
    "CITATION.cff": "vendor.citation-file-format",
    "docker-compose.yml": "vendor.compose-spec",
}


@pytest.mark.parametrize("path", READ_BY)
def test_tool_configuration_file_matches_its_schema(path):
    """Each file matches the schema of the tool that reads it."""
    check_jsonschema("--builtin-schema", READ_BY[path], str(ROOT / path))


def test_citation_file_has_the_package_version():
    """CITATION.cff has the version of the package."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert yaml.safe_load((ROOT / "CITATION.cff").read_text())["version"] == project["version"]


def test_pre_commit_hooks_run_existing_commands():
    """Each hook runs a program of the virtual environment or a target of the Makefile."""
    hooks = yaml.safe_load((ROOT / ".pre-commit-config.yaml").read_text())["repos"][0]["hooks"]
    targets = (ROOT / "Makefile").read_text()
    for hook in hooks:
        program, argument = hook["entry"].split()[:2]
        assert f"\n{argument}: " in targets if program == "make" else program.startswith(".venv/bin/"), hook["id"]

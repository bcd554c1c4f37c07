"""Tests of repository metadata, such as GitHub workflows, CITATION.cff and pre-commit hooks."""

import re
import tomllib

import pytest
import yaml

from tests.support.checkout import ROOT
from tests.support.json_schemas import check_jsonschema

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


@pytest.mark.parametrize("path", [path for path in READ_BY if "/workflows/" in path])
def test_no_workflow_step_uses_a_checkout_after_root_has_tested_in_it(path):
    """The tests leave folders such as `out/` that belong to root, so a later step of that job could not write there."""
    for name, job in yaml.safe_load((ROOT / path).read_text())["jobs"].items():
        earlier_commands = [step.get("run", "") for step in job["steps"][:-1]]
        assert not any(command.startswith("sudo") and ".ci/run" in command for command in earlier_commands), name


def test_release_is_published_only_after_the_tests():
    """Each job of the release workflow waits for the one before."""
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
    assert jobs["test"]["steps"][-1]["run"].endswith(".ci/run")
    assert (jobs["build"]["needs"], jobs["publish"]["needs"]) == ("test", "build")


def test_portable_tests_exist():
    """Only Windows and macOS read this list, so a moved file would otherwise show late."""
    listed = (ROOT / "tests/portable.txt").read_text().splitlines()
    assert listed
    assert [name for name in listed if not (ROOT / name).is_file()] == []


def test_folders_of_tests_mirror_the_packages():
    """A folder of unit or integration tests has the path of the code that it tests."""
    for tier in (ROOT / "tests/unit", ROOT / "tests/integration"):
        folders = {file.parent.relative_to(tier) for file in tier.rglob("test_*.py")}
        assert {str(folder) for folder in folders if not (ROOT / folder).is_dir()} <= {"chaos"}


def test_citation_file_has_the_package_version():
    """CITATION.cff has the version of the package."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert yaml.safe_load((ROOT / "CITATION.cff").read_text())["version"] == project["version"]


def test_package_image_and_locks_use_one_python_version():
    """`.python-version` names the interpreter that the package requires, the image has, and the locks are made for."""
    version = (ROOT / ".python-version").read_text().strip()
    assert f'requires-python = ">={version}"' in (ROOT / "pyproject.toml").read_text()
    assert set(re.findall(r"python:?(3\.\d+)", (ROOT / "deploy/Dockerfile").read_text())) == {version}
    for lock in [*ROOT.glob("requirements/*.lock"), *ROOT.glob("deploy/requirements/*.lock")]:
        assert f"--python-version {version} " in lock.read_text(), lock


def test_pre_commit_hooks_run_existing_commands():
    """Each hook runs a program of the virtual environment or a target of the Makefile."""
    hooks = yaml.safe_load((ROOT / ".pre-commit-config.yaml").read_text())["repos"][0]["hooks"]
    targets = (ROOT / "Makefile").read_text()
    for hook in hooks:
        program, argument = hook["entry"].split()[:2]
        assert f"\n{argument}: " in targets if program == "make" else program.startswith(".venv/bin/"), hook["id"]

"""The programs of the Python how-tos run from the wheel and pass `mypy --strict`. Docstring examples run too."""

import asyncio
import doctest
import os
import subprocess
import sys

import pytest

import heimdall
from heimdall.solver import BUILTIN
from tests.support.pages import ROOT, blocks
from tests.support.station import command
from tests.unit.client.test_public_face import installed  # noqa: F401

pytestmark = pytest.mark.slow

PROGRAMS = {block.name: block.text for block in blocks("docs/python.md", "docs/retries.md", "docs/testing.md")}
EXAMPLES = {
    example.name: example
    for module in (heimdall, heimdall.testing)
    for name in module.__all__
    for example in doctest.DocTestFinder().find(
        getattr(module, name), globs={"asyncio": asyncio, "os": os, "heimdall": heimdall}
    )
    if example.examples
}


@pytest.fixture(autouse=True)
async def readers_folder(shared_station, jobs, tmp_path, monkeypatch):
    """A folder with the examples and the programs, beside a worker with the built-in model."""
    if not hasattr(shared_station, "has_builtin"):
        shared_station.has_builtin = shared_station.registry.register(BUILTIN)
        await command(jobs, command="reload")
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    for name, text in PROGRAMS.items():
        (tmp_path / f"my_{name}.py").write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HEIMDALL_AMQP_URL", shared_station.amqp_url)


@pytest.fixture
def python(installed):  # noqa: F811
    """The interpreter of an environment with the wheel."""
    return installed.parents[2] / "bin/python"


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_runs(python, name):
    """It prints the scene's position, or its tests pass."""
    runner, expected = (["-m", "pytest", "-q", "-p", "no:asyncio"], "2 passed") if name == "tests" else ([], "45.11")
    ran = subprocess.run([python, *runner, f"my_{name}.py"], capture_output=True, text=True, check=False)
    assert (ran.returncode, expected in ran.stdout, ran.stderr) == (0, True, ""), ran.stdout


def test_the_programs_are_typed(python):
    """By the types in the wheel."""
    line = [sys.executable, "-m", "mypy", "--strict", "--python-executable", python]
    ran = subprocess.run([*line, *(f"my_{name}.py" for name in PROGRAMS)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_the_retry_recipe_changes_the_id_only_after_a_stored_error():
    """A timeout keeps it."""
    recipe, local = {"__name__": "recipe"}, heimdall.testing.LocalClient()
    exec(PROGRAMS["retry"], recipe)
    local.fail_next(heimdall.LocalizationTimeout("a", "no worker"))
    local.fail_next("claim_unavailable")
    with heimdall.BlockingClient(local) as client:
        assert recipe["locate_reliably"](client, heimdall.load("examples/scene.sigmf-meta").capture, "a").position
    assert [job.job_id for job in local.jobs] == ["a", "a", "a.2"]


@pytest.mark.parametrize("name", sorted(EXAMPLES))
def test_an_example_prints_what_it_shows(name):
    """None of its lines is skipped."""
    assert not any(example.options.get(doctest.SKIP) for example in EXAMPLES[name].examples)
    doctest.DebugRunner(verbose=False).run(EXAMPLES[name])


def test_the_main_names_have_examples():
    """Those that a newcomer looks up first."""
    main = {"locate", "locate_all", "Locator", "HeimdallClient", "BlockingClient", "LocalClient", "Capture"}
    assert main | {"LocalizationResult"} <= EXAMPLES.keys()

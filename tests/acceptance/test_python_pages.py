"""Tests that the programs in the Python guides run and type-check, and that docstring examples run."""

import asyncio
import doctest
import os
import subprocess
import sys

import pytest

import heimdall
from heimdall.inference.builtin import BUILTIN
from tests.support.checkout import ROOT
from tests.support.pages import blocks
from tests.support.station import command
from tests.support.wheels import install_wheel

pytestmark = pytest.mark.slow

PROGRAMS = {block.name: block.text for block in blocks("docs/python.md")}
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
    """Change to a folder with the documented programs, and have the shared worker serve the built-in model."""
    if not hasattr(shared_station, "has_builtin"):
        shared_station.has_builtin = shared_station.registry.register(BUILTIN, alias="production")
        await command(jobs, command="reload")
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    for name, text in PROGRAMS.items():
        (tmp_path / f"my_{name}.py").write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HEIMDALL_AMQP_URL", shared_station.amqp_url)


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """Return the interpreter of an environment in which the wheel is installed."""
    return install_wheel(tmp_path_factory.mktemp("wheel")).parents[2] / "bin/python"


@pytest.mark.parametrize("name", PROGRAMS)
def test_documented_program_runs(python, name):
    """Each documented program prints the expected position or, if it is a test file, passes."""
    runner, expected = (["-m", "pytest", "-q", "-p", "no:asyncio"], "2 passed") if name == "tests" else ([], "45.11")
    ran = subprocess.run([python, *runner, f"my_{name}.py"], capture_output=True, text=True, check=False)
    assert (ran.returncode, expected in ran.stdout, ran.stderr) == (0, True, ""), ran.stdout


def test_documented_programs_pass_strict_mypy(python):
    """The documented programs pass `mypy --strict` against the installed wheel."""
    line = [sys.executable, "-m", "mypy", "--strict", "--python-executable", python]
    ran = subprocess.run([*line, *(f"my_{name}.py" for name in PROGRAMS)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_documented_retry_loop_changes_the_job_id_only_after_a_stored_error():
    """The documented retry loop picks a new job id only if an error is stored in Redis under the old id.

    After a timeout, the loop retries with the same id.
    """
    recipe, local = {"__name__": "recipe"}, heimdall.testing.LocalClient()
    exec(PROGRAMS["retry"], recipe)
    local.fail_next(heimdall.LocalizationTimeout("a", "no worker"))
    local.fail_next("claim_unavailable")
    with heimdall.BlockingClient(local) as client:
        assert recipe["locate_reliably"](client, heimdall.load("examples/scene.sigmf-meta").capture, "a").position
    assert [job.job_id for job in local.jobs] == ["a", "a", "a.2"]


@pytest.mark.parametrize("name", sorted(EXAMPLES))
def test_docstring_example_passes_doctest(name):
    """Each docstring example passes doctest with no line skipped."""
    assert not any(example.options.get(doctest.SKIP) for example in EXAMPLES[name].examples)
    doctest.DebugRunner(verbose=False).run(EXAMPLES[name])


def test_main_functions_and_classes_have_docstring_examples():
    """The functions and classes that a newcomer looks up first each have an example."""
    main = {"locate", "locate_all", "Locator", "HeimdallClient", "BlockingClient", "LocalClient", "Capture"}
    assert main | {"LocalizationResult"} <= EXAMPLES.keys()

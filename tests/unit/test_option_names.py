"""Errors name Python parameters in Python, and flags in a command."""

import ast
import inspect
import re
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.cli import app
from heimdall.option_names import PARAMETERS, for_caller
from tests.promises.answers import CORPUS

PACKAGE = Path(heimdall.__file__).parent
ONLY_OF_COMMANDS = (
    *("cli", "commands/", "demo/", "doctor/", "evaluation/", "gateway/", "map/", "recorder/", "watching/", "output/"),
    *("journal", "http_server", "calibration/misfit", "steps/track", "steps/write", "option_names"),
)
"""Modules whose messages no exported function raises."""


@pytest.fixture
def command_wording():
    """Overrides the fixture that lets all other tests see flags."""


def test_one_mistake_is_explained_in_each_callers_terms(tmp_path):
    """The command's message is as released."""
    (file := tmp_path / "a.cf32").write_bytes(bytes(800))
    assert "give --rate, such as --rate 2.4M" in CliRunner().invoke(app, ["locate", "--local", str(file)]).stderr
    with pytest.raises(heimdall.CaptureError, match=r"give ReadOptions\.sample_rate, such as 2\.4e6"):
        heimdall.load(file)


def test_a_workers_advice_is_translated():
    """The problem itself stays as it is on the wire."""
    capture = heimdall.load(CORPUS / "scene.sigmf-meta").capture
    receivers = [receiver.model_copy(update={"time_sigma_ns": None}) for receiver in capture.receivers]
    with pytest.raises(heimdall.LocalizationError, match="time_sigma_ns=100") as caught:
        heimdall.locate(replace(capture, receivers=receivers))
    assert "--time-sigma 100ns" in caught.value.problem.detail


@pytest.mark.parametrize("text", ["a--rate", "--rate.cf32: no such file", "'--time'", "logs/--start", "--rates"])
def test_names_that_resemble_flags_are_kept(text):
    """They are the user's own."""
    assert for_caller(text) == text


def test_every_flag_in_the_library_has_a_translation():
    """Except where the advice is to run a command."""
    left = set()
    for file in PACKAGE.rglob("*.py"):
        if not file.relative_to(PACKAGE).as_posix().startswith(ONLY_OF_COMMANDS):
            nodes = list(ast.walk(ast.parse(file.read_text("utf-8"))))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for node in nodes:
                if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                    left.update(re.findall(r"(?<!heimdall locate )--[a-z][a-z-]+", for_caller(node.value)))
    # Of `heimdall calibrate`, and of the command's own readers.
    assert left == {"--max-age", "--job-id", "--each-capture"}


def test_every_translation_exists():
    """As a field, a function, or a parameter."""
    functions = (heimdall.read_arrivals, heimdall.Capture, heimdall.LocalizationResult.write_map)
    known = {name for function in functions for name in inspect.signature(function).parameters}
    for name in set(PARAMETERS.values()) - known - heimdall.JobOptions.__annotations__.keys() - {"arrivals"}:
        owner, attribute = name.split(".")
        assert hasattr(getattr(heimdall, owner, heimdall), attribute), name

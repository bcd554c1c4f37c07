"""Tests that error messages name Python parameters in the library and flags on the command line."""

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
"""Modules whose messages appear only on the command line, and therefore need no translation."""


@pytest.fixture
def command_wording():
    """Disable the global fixture that makes error messages use command-line flags."""


def test_error_names_the_flag_in_the_cli_and_the_parameter_in_python(tmp_path):
    """A missing sample rate is reported as `--rate` or `ReadOptions.sample_rate`, depending on the caller."""
    (file := tmp_path / "a.cf32").write_bytes(bytes(800))
    assert "give --rate, such as --rate 2.4M" in CliRunner().invoke(app, ["locate", "--local", str(file)]).stderr
    with pytest.raises(heimdall.CaptureError, match=r"give ReadOptions\.sample_rate, such as 2\.4e6"):
        heimdall.load(file)


def test_flags_in_a_worker_error_are_translated_for_python_callers():
    """The exception names the Python parameter, while its problem document keeps the original text."""
    capture = heimdall.load(CORPUS / "scene.sigmf-meta").capture
    receivers = [receiver.model_copy(update={"time_sigma_ns": None}) for receiver in capture.receivers]
    with pytest.raises(heimdall.LocalizationError, match="time_sigma_ns=100") as caught:
        heimdall.locate(replace(capture, receivers=receivers))
    assert "--time-sigma 100ns" in caught.value.problem.detail


@pytest.mark.parametrize("text", ["a--rate", "--rate.cf32: no such file", "'--time'", "logs/--start", "--rates"])
def test_names_that_resemble_flags_are_kept(text):
    """File names and quoted values that merely look like flags are not translated."""
    assert for_caller(text) == text


def test_every_flag_in_the_library_has_a_translation():
    """Flags stay untranslated only where the message tells the user to run a command."""
    left = set()
    for file in PACKAGE.rglob("*.py"):
        if not file.relative_to(PACKAGE).as_posix().startswith(ONLY_OF_COMMANDS):
            nodes = list(ast.walk(ast.parse(file.read_text("utf-8"))))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for node in nodes:
                if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                    left.update(re.findall(r"(?<!heimdall locate )--[a-z][a-z-]+", for_caller(node.value)))
    # These flags belong to `heimdall calibrate` and to readers that only the CLI uses.
    assert left == {"--max-age", "--job-id", "--each-capture"}


def test_every_translated_name_exists_in_the_python_api():
    """Each flag translates to an existing field, function or parameter."""
    functions = (heimdall.read_arrivals, heimdall.Capture, heimdall.LocalizationResult.write_map)
    known = {name for function in functions for name in inspect.signature(function).parameters}
    for name in set(PARAMETERS.values()) - known - heimdall.JobOptions.__annotations__.keys() - {"arrivals"}:
        owner, attribute = name.split(".")
        assert hasattr(getattr(heimdall, owner, heimdall), attribute), name


def test_notes_of_a_loaded_file_name_python_parameters(tmp_path):
    """The notes that `load` returns give advice that a Python caller can follow."""
    (file := tmp_path / "a.cf32").write_bytes(bytes(800))
    notes = heimdall.load(file, heimdall.ReadOptions(sample_rate=48)).notes
    assert any("48 kHz is ReadOptions.sample_rate 48e3" in note for note in notes)


def test_notes_logged_by_locate_name_python_parameters(tmp_path, caplog):
    """When `locate` reads the files itself, its warnings name parameters too."""
    (file := tmp_path / "a.cf32").write_bytes(bytes(800))
    with pytest.raises(heimdall.LocalizationError):
        heimdall.locate(file, reading=heimdall.ReadOptions(sample_rate=48))
    assert "48 kHz is ReadOptions.sample_rate 48e3" in caplog.text

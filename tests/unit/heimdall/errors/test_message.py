"""Tests that messages name Python parameters in the library, and flags on the command line."""

import ast
import copy
import inspect
import json
import pickle
import re
from dataclasses import make_dataclass, replace
from pathlib import Path

import numpy as np
import pytest
import yaml
from typer.testing import CliRunner

import heimdall
from heimdall.errors import option
from heimdall.errors.message import Message, for_command, for_gateway
from heimdall.inputs.files.notes import LeftOut, merged_notes
from heimdall_apps.cli.main import app
from heimdall_apps.gateway import openapi
from heimdall_apps.gateway.query import JobQuery
from tests.promises.answers import CORPUS

PACKAGE = Path(heimdall.__file__).parent
OPTIONS = [value for value in vars(option).values() if isinstance(value, option.Option)]
ONLY_OF_COMMANDS = (
    *("evaluation/", "output/", "errors/option", "client/steps/track", "client/steps/write"),
    *("inputs/kiwi/", "inputs/watching/", "inputs/calibration/misfit"),
)
"""Modules whose messages appear only on the command line."""
FLAGLIKE_NAMES = ["run --time 5.cf32", "day (--all).cf32", "ReadOptions.sample_rate.cf32", "{rate} %s.cf32"]


def raw_file(folder, name="a.cf32"):
    """Write a raw recording, which does not state its sample rate."""
    (file := folder / name).write_bytes(bytes(800))
    return file


def locate_stderr(*arguments):
    """Run `heimdall locate --local`, and return its standard error."""
    return CliRunner().invoke(app, ["locate", "--local", *map(str, arguments)]).stderr


@pytest.mark.parametrize("name", FLAGLIKE_NAMES)
def test_error_names_the_option_for_its_caller_and_keeps_the_file_name(tmp_path, name):
    """A missing sample rate is reported as `--rate` or `ReadOptions.sample_rate`. The user's text never changes."""
    file = raw_file(tmp_path, name)
    assert f"{name}: its sample rate is unknown: give it, as in --rate 2.4M" in locate_stderr(file)
    with pytest.raises(heimdall.CaptureError) as caught:
        heimdall.load(file)
    assert str(caught.value) == f"{name}: its sample rate is unknown: give it, as in ReadOptions(sample_rate=2400000)"


def test_one_message_has_a_wording_for_each_caller():
    """Options survive when a message is wrapped in an exception, extended, escaped, copied and pickled."""
    error = heimdall.CaptureError(Message("give ", option.RATE.set_to(2.4e6, "2.4M"), " and ", option.VERIFY))
    for same in (error, copy.copy(error), pickle.loads(pickle.dumps(error))):
        note = pickle.loads(pickle.dumps(LeftOut(Message("a\n: ", same).escaped())))
        assert note == "a\\u000a: give ReadOptions(sample_rate=2400000) and ReadOptions.verify"
        assert for_command(note) == "a\\u000a: give --rate 2.4M and --verify"
        assert for_gateway(note) == "a\\u000a: give sample_rate=2400000 and --verify"


def test_merged_notes_keep_their_options():
    """The same note about two files becomes one, which can still be worded for the command line."""
    notes = [Message(f"{name}: give ", option.BITS) for name in "ab"]
    assert list(map(for_command, merged_notes([*notes, "another"]))) == ["a, b: give --bits", "another"]


def test_notes_name_the_option_for_their_caller(tmp_path, caplog):
    """Advice in a note suits whoever reads it: in `Loaded.notes`, in the log of `locate`, and on the command line."""
    file, reading = raw_file(tmp_path), heimdall.ReadOptions(sample_rate=48)
    advice = "for 48 kHz, give ReadOptions(sample_rate=48000)"
    assert any(advice in note for note in heimdall.load(file, reading).notes)
    with pytest.raises(heimdall.LocalizationError):
        heimdall.locate(file, reading=reading)
    assert advice in caplog.text
    assert "for 48 kHz, give --rate 48k" in locate_stderr(file, "--rate", "48")


def test_skipped_file_is_reported_with_flags(tmp_path):
    """The error of a file that the command skips names flags, both at once and in the final summary."""
    stderr = locate_stderr(raw_file(tmp_path), CORPUS / "scene.sigmf-meta")
    assert stderr.count("as in --rate 2.4M") == 2
    assert "ReadOptions" not in stderr


def test_worker_error_reads_the_same_for_every_caller():
    """A problem document is data, so its advice names the field, and the whole command that sets it."""
    capture = heimdall.load(CORPUS / "scene.sigmf-meta").capture
    receivers = [receiver.model_copy(update={"time_sigma_ns": None}) for receiver in capture.receivers]
    with pytest.raises(heimdall.LocalizationError, match="states no time_sigma_ns") as caught:
        heimdall.locate(replace(capture, receivers=receivers))
    assert "`heimdall locate --time-sigma 100ns`" in caught.value.problem.detail
    assert str(caught.value).endswith(caught.value.problem.detail)


def test_library_spells_out_no_flag():
    """The library writes a flag only in a whole command, beside its Python form, or in steps that only commands run."""
    spelt = set()
    for file in PACKAGE.rglob("*.py"):
        if not (name := file.relative_to(PACKAGE).as_posix()).startswith(ONLY_OF_COMMANDS):
            nodes = list(ast.walk(ast.parse(file.read_text("utf-8"))))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for node in nodes:
                if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                    text = re.sub(r"`heimdall [^`]*`", "", node.value)
                    spelt.update((name, flag) for flag in re.findall(r"--[a-z][a-z-]+", text))
    assert spelt == {
        ("inputs/calibration/position.py", "--at"),
        ("inputs/calibration/position.py", "--freq"),
        ("inputs/files/windows.py", "--window-ms"),
        ("inputs/files/windows.py", "--windows-per-s"),
        ("inputs/timestamps/diagnosis/advice.py", "--time-sigma"),
        ("client/steps/cut.py", "--window-ms"),
        ("client/steps/read.py", "--arrivals"),
        ("client/steps/read.py", "--each-capture"),
        ("client/steps/read.py", "--job-id"),
    }


def test_every_option_exists_under_each_of_its_names():
    """Each option is a flag of its command, a field, function or parameter in Python, and an input of the gateway."""
    functions = (heimdall.read_arrivals, heimdall.Capture, heimdall.LocalizationResult.write_map)
    parameters = {name for function in functions for name in inspect.signature(function).parameters}
    parameters |= heimdall.JobOptions.__annotations__.keys()
    parameters |= {f"PublishOptions.{name}" for name in heimdall.PublishOptions.__annotations__}
    helps = {name: CliRunner().invoke(app, [name, "--help"]).stdout for name in ("locate", "publish")}
    bodies = {f"a JSON body with the schema {model.__name__} (see /docs)" for model in openapi._WIRE}
    for flag, parameter, query in OPTIONS:
        assert flag.split()[-1] in helps["publish" if "publish" in flag else "locate"]
        assert query in {"", "`receivers`", *JobQuery.model_fields, *bodies}
        if parameter.strip("`") not in parameters:
            owner, attribute = parameter.split(".")
            assert hasattr(getattr(heimdall, owner, heimdall), attribute), parameter


@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
def test_errors_and_notes_survive_every_pickle_protocol(protocol):
    """They were plain text in earlier releases, which any protocol can store."""
    message = Message("give ", option.RATE)
    error, note = pickle.loads(pickle.dumps([heimdall.CaptureError(message), LeftOut(message, "files")], protocol))
    assert (for_command(error), for_command(note), note.omission.kind) == ("give --rate", "give --rate", "files")


def test_subclass_of_loaded_keeps_the_position_of_its_own_fields():
    """Fields that were added to `Loaded` are keyword-only."""
    mine = make_dataclass("Mine", [("operator", str, "")], bases=(heimdall.Loaded,), frozen=True)
    assert mine("name", None, (), (), 0.0, "me").operator == "me"


def test_what_users_get_is_plain_text(tmp_path):
    """YAML's safe dumper takes no subclass of `str`. Copies keep the classes and options for the commands."""
    file = tmp_path / "a.cs16"
    np.random.default_rng(0).integers(-2000, 2000, 4001, dtype="<i2").tofile(file)
    with pytest.raises(heimdall.CaptureError) as caught:
        heimdall.load(file)
    loaded = heimdall.load(file, heimdall.ReadOptions(sample_rate=48_000, center_frequency=145e6))
    report = heimdall.InputReport()
    report.skip("files", caught.value)
    report.warn_of_no_fix()
    texts = [caught.value.args, loaded.notes, report.summary(), report.warnings, report.left_out["files"].example]
    assert "ReadOptions(bits=12)" in yaml.safe_dump(texts, width=1000)
    assert "--rate" in for_command(pickle.loads(pickle.dumps(caught.value)))
    assert "--bits 12" in " ".join(map(for_command, replace(loaded, name="b").classified_notes))


@pytest.mark.parametrize("command", ["evaluate", "model features"])
def test_commands_that_lack_some_options_for_reading_advise_none(tmp_path, command):
    """The note on 12-bit samples keeps its finding, but does not advise `--bits`."""
    examples = PACKAGE.parent / "examples"
    metadata = json.loads((examples / "scene.sigmf-meta").read_text())
    samples = heimdall.load(examples / "scene.sigmf-meta").capture.array().T.copy().view(np.float32)
    metadata["global"] = {key: value for key, value in metadata["global"].items() if key != "core:sha512"}
    metadata["global"]["core:datatype"] = "ci16_le"
    metadata["annotations"] = [
        {"core:sample_start": 0, "heimdall:truth": {"type": "Point", "coordinates": [7.5, 45.1]}}
    ]
    (tmp_path / "weak.sigmf-meta").write_text(json.dumps(metadata))
    (2000 * samples / np.abs(samples).max()).astype("<i2").tofile(tmp_path / "weak.sigmf-data")
    model = str(examples / "models/torino.onnx")
    words = {
        "evaluate": [str(tmp_path), "--local", "--model", model],
        "model features": [model, str(tmp_path), "-o", str(tmp_path / "features.npz")],
    }
    said = " ".join(CliRunner().invoke(app, [*command.split(), *words[command]]).stderr.split())
    assert "although full scale is 32,767" in said
    assert "--bits" not in said

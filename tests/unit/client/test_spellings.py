"""Tests that the old names of renamed options still work and give a deprecation warning."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from heimdall.cli import app
from heimdall.commands.common.spellings import OLD

NOBODY = {"HEIMDALL_AMQP_URL": "amqp://localhost:1/", "HEIMDALL_REDIS_URL": "redis://localhost:1/", "COLUMNS": "200"}


@pytest.fixture(autouse=True)
def recording(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Create a recording in the working directory."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "iq.cu8").write_bytes(b"\x80" * 64)


@pytest.mark.parametrize(
    ("line", "old"),
    [
        ("locate iq.cu8 --sample-rate 1M --rx A", "--sample-rate"),
        ("publish iq.cu8 --sample-rate 1M --rx A", "--sample-rate"),
        ("publish iq.cu8 --rate 1M --url=rabbit", "--url"),
        ("follow --url rabbit", "--url"),
        ("result a/b --redis redis://localhost:1/", "--redis"),
    ],
)
def test_deprecated_option_names_are_accepted_with_a_warning(line: str, old: str) -> None:
    """An old option name gives a warning that suggests the new name. The new name gives no warning."""
    ran = CliRunner().invoke(app, line.split(), env=NOBODY)
    assert f"heimdall: {old} is deprecated: use {OLD[old]}" in ran.stderr
    assert "No such option" not in ran.stderr
    new = CliRunner().invoke(app, line.replace(old, OLD[old]).split(), env=NOBODY)
    assert "deprecated" not in new.stderr
    assert (new.exit_code, ran.exit_code) == (2, 2)


def test_small_rate_value_is_read_as_windows_per_second() -> None:
    """A `--rate` below 1000 is too low to be a sample rate, so it keeps its old meaning of windows per second."""
    line = "publish iq.cu8 --window-ms 200 --rate 5 --sample-rate 1M"
    ran = CliRunner().invoke(app, ["publish", "iq.cu8", "--window-ms", "200", "--rate", "5"], env=NOBODY)
    assert "write --windows-per-s 5 instead" in ran.stderr
    assert "give it, as in --rate 2.4M" in ran.stderr
    assert CliRunner().invoke(app, [*line.split()[:-2], "--rate", "1M", "--rx", "A"], env=NOBODY).exit_code == 2


@pytest.mark.parametrize("command", ["locate", "publish", "follow", "result", "evaluate", "map"])
def test_help_shows_the_new_option_names(command: str) -> None:
    """The help of every command shows `--amqp-url` or `--redis-url`."""
    ran = CliRunner().invoke(app, [command, "--help"], env={"COLUMNS": "200"})
    assert ("--redis-url" if command == "result" else "--amqp-url") in ran.stdout


@pytest.mark.parametrize("name", sorted(set(OLD.values())))
def test_replacement_option_names_are_not_themselves_deprecated(name: str) -> None:
    """No option is renamed twice."""
    assert name not in OLD


@pytest.mark.parametrize("line", ["--rate 10 --sample-rate 48k", "--sample-rate=48k --rate=10"])
def test_rate_option_means_windows_per_second_if_the_sample_rate_option_is_also_given(line, monkeypatch):
    """If `--sample-rate` is also given, `--rate` keeps its old meaning of windows per second."""
    tasks = []
    monkeypatch.setattr("heimdall.commands.publish._run", lambda _, reading, how, *__: tasks.append((reading, how)))
    CliRunner().invoke(app, ["publish", "iq.cu8", "--window-ms", "50", *line.split()], env=NOBODY)
    assert (tasks[0][0].sample_rate, tasks[0][1].windows.hop_s) == (48_000, 0.1)

"""Tests for how `heimdall publish`, `follow` and `result` report invalid input and an unreachable broker."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from heimdall_apps.cli.main import app

NOBODY = {"HEIMDALL_AMQP_URL": "amqp://localhost:1/", "HEIMDALL_REDIS_URL": "redis://localhost:1/", "COLUMNS": "200"}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create a folder with some files, and make it the working directory."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "iq.cu8").write_bytes(b"\x80" * 64)
    (tmp_path / "empty").mkdir()
    (tmp_path / "song.txt").write_text("la la la")
    return tmp_path


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("publish none.cu8 --rate 1M", "none.cu8: no such file or folder"),
        ("publish iq.cu8", "give it, as in --rate 2.4M"),
        ("publish iq.cu8 --window-ms 0 --rate 1M", "longer than 0 ms"),
        ("publish iq.cu8 --windows-per-s 5 --rate 1M", "such as --window-ms"),
        ("publish iq.cu8 --window-ms 1 --windows-per-s 2.4M", "looks like a sample rate: give --rate 2.4M"),
        ("publish iq.cu8 --window-ms 1 --windows-per-s -1 --rate 1M", "--windows-per-s -1: it must be above zero"),
        ("publish iq.cu8 --window-ms 1 --windows-per-s fast --rate 1M", "--windows-per-s: 'fast' is not a number"),
        ("publish iq.cu8 --rate 1M --rx A", "--rx 'A': it must be ID=LAT,LON"),
        ("publish iq.cu8 --rate 1M --watch", "--watch needs existing folders"),
        ("publish empty --rate 1M", "empty: no recordings found"),
        ("publish iq.cu8 --rate 1M --journal song.txt", "not a journal"),
        ("publish iq.cu8 --rate 1M --journal none/journal", f"--journal {Path('none/journal')}: No such file"),
        ("publish iq.cu8 --rate 1M --claims ftp://host/", "is not a valid claim-check store"),
        ("publish iq.cu8 --rate 1M --claims s3://", "is not a valid claim-check store"),
        ("publish - --rate 1M", "heimdall locate -"),
        ("publish iq.cu8 --rate 1M --url rabbit", "amqp://user:password@host"),
        ("publish iq.cu8 --rate 1M --url amqp://me:s3cret@host:PORT/", "its port must be a number"),
        ("follow --cot --json", "--cot and --json: choose one"),
        ("follow --url rabbit", "amqp://user:password@host"),
        ("follow --url amqp://me:s3cret@host:PORT/", "its port must be a number"),
        ("result a/b", "job id 'a/b' is not valid"),
        ("result a --redis http://host", "redis://"),
        ("result a --redis redis://:s3cret@host:PORT/0", "the URL of Redis is not a valid URL: its port must be"),
        ("result a --redis redis://:s3cret@host/x", "the URL of Redis must end in a database number"),
        ("result a --redis redis://:s3cret@host/0?foo=bar", "the URL of Redis has an invalid query parameter: "),
        ("result a --redis redis://:s3cret@host/0?retry=5", "the URL of Redis has an invalid query parameter: "),
        ("result a --redis redis://:s3cret@host/0?db=one", "Invalid value for 'db'"),
        ("result a --geojson --json", "choose one"),
    ],
)
def test_invalid_input_prints_an_error_and_exits_with_code_2(folder: Path, line: str, message: str) -> None:
    """The error explains the problem and contains neither a traceback nor a password."""
    ran = CliRunner().invoke(app, line.split(), env=NOBODY)
    assert (ran.exit_code, ran.stdout) == (2, ""), ran.output
    assert message in ran.stderr
    assert "Traceback" not in ran.stderr
    assert "s3cret" not in ran.stderr


def test_follow_command_exits_with_code_3_if_the_broker_is_unreachable() -> None:
    """`follow` reports a connection error if its timeout expires before it has connected."""
    ran = CliRunner().invoke(app, ["follow", "--timeout", "0.5", "--url", "amqp://me:s3cret@localhost:1/"], env=NOBODY)
    assert (ran.exit_code, ran.stdout) == (3, "")
    assert "no connection to amqp://me@localhost:1/ within 0." in ran.stderr
    assert "followed" not in ran.stderr


def test_publish_exits_with_code_3_if_the_broker_is_unreachable(folder: Path) -> None:
    """`publish` stops trying to connect after the number of seconds given by `--patience`."""
    ran = CliRunner().invoke(app, ["publish", "iq.cu8", "--rate", "1M", "--patience", "1"], env=NOBODY)
    assert (ran.exit_code, ran.stdout) == (3, "")
    assert "no connection to amqp://localhost:1/ within " in ran.stderr  # Followed by the time remaining.
    assert "gave up after 1 s" in ran.stderr


@pytest.mark.parametrize("command", ["publish", "follow", "result"])
def test_help_lists_the_exit_codes(command: str) -> None:
    """`--help` documents the exit codes for authors of scripts."""
    ran = CliRunner().invoke(app, [command, "--help"])
    assert ran.exit_code == 0
    assert "Exit codes" in ran.stdout

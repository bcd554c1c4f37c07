"""Tests that invalid command-line input gives a clear error and exit code 2 without contacting the broker."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from heimdall_apps.cli.command_table import LazyCommands
from heimdall_apps.cli.main import app
from tests.support.systems import not_found

NOBODY = {"HEIMDALL_AMQP_URL": "amqp://localhost:1/"}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create a folder with some input files and make it the working directory."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "iq.cu8").write_bytes(b"\x80" * 64)
    (tmp_path / "iq.dat").write_bytes(b"\x80" * 64)
    (tmp_path / "lonely.sigmf-data").write_bytes(b"\x80" * 64)
    return tmp_path


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("none.cu8 --rate 1M", "heimdall: none.cu8: no such file"),
        ("lonely.sigmf-data", "lonely.sigmf-meta: no such file; a SigMF recording needs"),
        ("iq.dat --rate 1M", "its datatype is unknown: give --datatype"),
        ("iq.dat --rate 1M --datatype cf33", "unknown datatype 'cf33'"),
        ("iq.cu8", "give it, as in --rate 2.4M"),
        ("iq.cu8 --rate fast", "--rate: 'fast' is not a number such as 2.4M"),
        ("iq.cu8 --rate 48x", "--rate: '48x' is not a number"),
        ("iq.cu8 --rate 0", "--rate: a sample rate must be above zero"),
        ("iq.cu8 --rate 1M --freq x", "--freq: 'x' is not a number"),
        ("iq.cu8 --rate 1M --rx Roof", "--rx 'Roof': it must be ID=LAT,LON"),
        ("iq.cu8 --rate 1M --rx Roof=91,0", "receiver 'Roof' at latitude 91"),
        ("iq.cu8 --rate 1M --rx A=1,2 --receivers x.geojson", "give either --rx or --receivers"),
        ("iq.cu8 --rate 1M --receivers x.geojson", f"receiver table x.geojson: {not_found()}"),
        ("iq.cu8 --rate 1M --rx A=1,2 --channels 2", "1 receiver(s) are given, but the samples have 2"),
        ("iq.cu8 --rate 1M --duration 1 --samples 5", "--duration cannot be used with --samples"),
        ("iq.cu8 --rate 1M --start 9", "--start 9 is outside"),
        ("iq.cu8 --rate 1M --duration -3", "--duration must cover at least one sample"),
        ("iq.cu8 iq.cu8 --rate 1M --job-id a", "--job-id names a single job"),
        ("iq.cu8 --rate 1M --job-id a/b", "job id 'a/b' is not valid"),
        (
            "iq.cu8 --rate 1M --confidence 95",
            "confidence 95 is not valid: it must be above 0 and at most 0.999, such as 0.95",
        ),
        ("iq.cu8 --rate 1M --confidence nan", "confidence nan is not valid: it must be above 0"),
        ("iq.cu8 --rate 1M --geojson --json", "--geojson and --json: choose one"),
        ("- - --rate 1M --datatype cu8", "standard input can be read only once"),
        ("iq.cu8 --rate 1M --url rabbit", "amqp://user:password@host"),
        ("iq.cu8 --rate 1M --url amqp://me:s3cret@host:PORT/", "the broker's URL is not a valid URL: its port must be"),
    ],
)
def test_invalid_input_prints_an_error_and_exits_with_code_2(folder: Path, line: str, message: str) -> None:
    """The error explains the problem and contains neither a traceback nor a password."""
    ran = CliRunner().invoke(app, ["locate", *line.split()], env=NOBODY)
    assert (ran.exit_code, ran.stdout) == (2, ""), ran.output
    assert message in ran.stderr
    assert "Traceback" not in ran.stderr
    assert "s3cret" not in ran.stderr


def test_misspelt_command_suggests_the_closest_match(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error for `locat` suggests `locate`, without importing any command."""
    monkeypatch.delattr(LazyCommands, "load")
    ran = CliRunner().invoke(app, ["locat", "iq.cu8"])
    assert ran.exit_code == 2
    assert "did you mean locate?" in ran.stderr


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("model promote 7", "`heimdall ctl promote`?"),
        ("promote 7", "`heimdall ctl promote`?"),
        ("model evaluate", "`heimdall evaluate`?"),
        ("ctl list", "`heimdall dead list` or `heimdall model list`?"),
    ],
)
def test_command_in_the_wrong_group_is_shown_in_full(typed: str, meant: str) -> None:
    """Every group that has the command is named."""
    ran = CliRunner().invoke(app, typed.split())
    assert ran.exit_code == 2
    assert meant in " ".join(ran.stderr.replace("│", "").split())


def test_help_lists_the_exit_codes() -> None:
    """`--help` documents the exit codes for authors of scripts."""
    ran = CliRunner().invoke(app, ["locate", "--help"])
    assert ran.exit_code == 0
    assert "Exit codes" in ran.stdout


def test_version_option_prints_one_line() -> None:
    """`--version` prints one line."""
    ran = CliRunner().invoke(app, ["--version"])
    assert (ran.exit_code, len(ran.stdout.splitlines())) == (0, 1)


def test_whitespace_around_an_environment_variable_is_ignored() -> None:
    """Trailing whitespace is stripped, because env files and secrets often end in a space or a line break."""
    done = CliRunner().invoke(app, ["result", "job-1"], env={"HEIMDALL_REDIS_URL": "redis://127.0.0.1:9/0 \n"})
    assert "Redis at redis://127.0.0.1:9/0: " in done.stderr


def test_ignored_columns_of_the_receiver_table_are_reported(folder: Path) -> None:
    """The note about ignored columns is printed even if the command fails later."""
    (folder / "rx.csv").write_text("name,lat,lon,Clock drift (ns)\na,45,7,3000\n")
    ran = CliRunner().invoke(
        app, ["locate", "iq.cu8", "--receivers", "rx.csv", "--rate", "1M", "--start", "9"], env=NOBODY
    )
    assert "receiver table rx.csv: columns ignored: Clock drift (ns)" in ran.stderr

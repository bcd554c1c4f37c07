"""Tests that the CLI imports each command only when it is called, and works without the worker's dependencies."""

import subprocess
import sys

import pytest
from typer.testing import CliRunner

from heimdall_apps.cli import command_table
from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT

WORKER_ONLY = ("aiohttp", "antimeridian", "mlflow", "onnxruntime", "prometheus_client", "pydantic_settings", "pyproj")
WORKER_ONLY += ("redis", "shapely", "sqlalchemy", "alembic", "structlog", "uvloop")


def in_a_new_interpreter(before: str, commands: list[list[str]], after: str = "") -> subprocess.CompletedProcess[str]:
    """Run CLI commands in a fresh interpreter, which prints the exit code of each."""
    program = (
        f"import sys\n{before}\nfrom heimdall_apps.cli.main import app\n"
        f"for command in {commands!r}:\n"
        "    try: app(command)\n"
        "    except SystemExit as end: print('exit', end.code)\n"
        f"{after}"
    )
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran


@pytest.mark.slow
def test_commands_with_missing_dependencies_name_the_extra_to_install() -> None:
    """After a plain installation, client commands work and the rest print a `pip install` hint."""
    absent = f"sys.modules.update(dict.fromkeys({WORKER_ONLY!r}))"
    working = [["--help"], ["locate", "--help"], ["demo", "--help"]]
    ran = in_a_new_interpreter(absent, [*working, ["model", "check", "x.onnx", "--json"], ["up"], ["demo"]])
    assert [line for line in ran.stdout.splitlines() if line.startswith("exit ")] == ["exit 0"] * 3 + ["exit 2"] * 3
    for extras in ("model,worker", "up", "local"):
        assert f'pip install ".[{extras}]"' in ran.stderr


def test_the_clients_commands_load_without_the_extras() -> None:
    """No client command imports a worker-only dependency."""
    absent = f"sys.modules.update(dict.fromkeys({WORKER_ONLY!r}))"
    commands = [[name, "--help"] for name in ("calibrate", "follow", "formats", "publish", "result")]
    ran = in_a_new_interpreter(absent, commands)
    assert [line for line in ran.stdout.splitlines() if line.startswith("exit ")] == ["exit 0"] * len(commands)


def test_unavailable_command_is_marked_in_the_help(monkeypatch: pytest.MonkeyPatch) -> None:
    """`--help` marks a command that cannot be imported, and lists the other commands as usual."""
    monkeypatch.setattr(command_table, "why_worker_is_hidden", lambda: "worker.py hides it")
    listed = CliRunner().invoke(app, ["--help"]).output
    assert listed.count("Not available here") == len(["ctl", "dead", "model", "top", "up"])
    assert "locate" in listed


WITHOUT_MODELS = {"onnxruntime", "shapely", "pyproj"}
NOWHERE = ["--url", "amqp://127.0.0.1:1/"]


@pytest.mark.parametrize(
    ("commands", "absent"),
    [
        ([["--version"], ["--help"]], {"numpy", "pydantic"}),
        ([["--version"], ["--help"], ["locate", "--help"]], WITHOUT_MODELS | {"mlflow", "scipy", "sqlalchemy"}),
        (
            [
                ["ctl", "ping", *NOWHERE],
                ["top", "--once", *NOWHERE],
                ["dead", "list", *NOWHERE],
                ["ctl", "rollback", "--tracking-uri", "http://127.0.0.1:1", *NOWHERE],
            ],
            WITHOUT_MODELS,
        ),
    ],
    ids=["start", "help", "operating"],
)
@pytest.mark.slow
def test_commands_do_not_import_libraries_they_do_not_need(commands: list[list[str]], absent: set[str]) -> None:
    """Heavy libraries are imported only by the commands that use them."""
    ran = in_a_new_interpreter("", commands, f"print('imported:', sorted({absent!r} & set(sys.modules)))")
    assert ran.stdout.rstrip().endswith("imported: []")


@pytest.mark.parametrize("command", ["locate", "model", "up"])
def test_subcommand_help_omits_shell_completion_options(command: str) -> None:
    """Commands load, and their help does not repeat the top-level completion options."""
    ran = CliRunner().invoke(app, [command, "--help"])
    assert ran.exit_code == 0
    assert f" {command} [OPTIONS]" in ran.output
    assert "-completion" not in ran.output


def test_importing_the_worker_does_not_patch_pamqp() -> None:
    """A program that only imports the worker keeps pamqp's own decoders."""
    before = "import pamqp.decode\noriginal = dict(pamqp.decode.METHODS)\nimport worker.service"
    ran = in_a_new_interpreter(before, [], after="print(pamqp.decode.METHODS == original)")
    assert ran.stdout == "True\n"


def test_worker_is_no_command_but_its_program_is_named() -> None:
    """New users try `heimdall worker` first."""
    ran = CliRunner().invoke(app, ["worker"])
    assert (ran.exit_code, "heimdall-worker" in ran.output) == (2, True)

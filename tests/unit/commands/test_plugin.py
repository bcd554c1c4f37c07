"""`heimdall` finds the worker's commands by an entry point, and works without the worker's libraries."""

import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from heimdall.cli import app

ROOT = Path(__file__).parents[3]
WORKER_ONLY = ("aiohttp", "antimeridian", "mlflow", "onnxruntime", "prometheus_client", "pydantic_settings", "pyproj")
WORKER_ONLY += ("redis", "shapely", "sqlalchemy", "alembic", "structlog", "uvloop")


def in_a_new_interpreter(before: str, commands: list[list[str]], after: str = "") -> subprocess.CompletedProcess[str]:
    """Run commands one after another, and print the exit code of each."""
    program = (
        f"import sys\n{before}\nfrom heimdall.cli import app\n"
        f"for command in {commands!r}:\n"
        "    try: app(command)\n"
        "    except SystemExit as end: print('exit', end.code)\n"
        f"{after}"
    )
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran


@pytest.mark.slow
def test_without_the_extras_the_client_works_and_the_others_name_theirs() -> None:
    """The worker's code is there, but not its libraries, as after a plain installation."""
    absent = f"sys.modules.update(dict.fromkeys({WORKER_ONLY!r}))"
    working = [["--help"], ["locate", "--help"], ["demo", "--help"]]
    ran = in_a_new_interpreter(absent, [*working, ["model", "check", "x.onnx", "--json"], ["up"], ["demo"]])
    assert [line for line in ran.stdout.splitlines() if line.startswith("exit ")] == ["exit 0"] * 3 + ["exit 2"] * 3
    for extras in ("model,worker", "up", "local"):
        assert f'pip install ".[{extras}]"' in ran.stderr


def test_the_clients_commands_load_without_the_extras() -> None:
    """None of them imports a library of the worker on its way."""
    absent = f"sys.modules.update(dict.fromkeys({WORKER_ONLY!r}))"
    commands = [[name, "--help"] for name in ("calibrate", "follow", "formats", "publish", "result")]
    ran = in_a_new_interpreter(absent, commands)
    assert [line for line in ran.stdout.splitlines() if line.startswith("exit ")] == ["exit 0"] * len(commands)


def test_a_plugin_that_is_absent_is_marked_in_the_list(monkeypatch: pytest.MonkeyPatch) -> None:
    """The other commands are listed as usual."""
    monkeypatch.setitem(sys.modules, "worker.commands.top.cli", None)
    listed = CliRunner().invoke(app, ["--help"]).output
    assert listed.count("Not available here") == 1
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
def test_a_command_imports_what_it_needs(commands: list[list[str]], absent: set[str]) -> None:
    """Libraries of single commands are not imported by the others."""
    ran = in_a_new_interpreter("", commands, f"print('imported:', sorted({absent!r} & set(sys.modules)))")
    assert ran.stdout.rstrip().endswith("imported: []")


@pytest.mark.parametrize("command", ["locate", "model", "up"])
def test_completion_is_offered_once(command: str) -> None:
    """The installed package has the plugins' entry points, and no command's help repeats these options."""
    ran = CliRunner().invoke(app, [command, "--help"])
    assert ran.exit_code == 0
    assert f" {command} [OPTIONS]" in ran.output
    assert "-completion" not in ran.output


def test_importing_the_worker_does_not_patch_pamqp() -> None:
    """A program that only imports the worker keeps pamqp's own decoders."""
    before = "import pamqp.decode\noriginal = dict(pamqp.decode.METHODS)\nimport worker.service"
    ran = in_a_new_interpreter(before, [], after="print(pamqp.decode.METHODS == original)")
    assert ran.stdout == "True\n"

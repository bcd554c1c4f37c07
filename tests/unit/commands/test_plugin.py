"""`heimdall` finds the worker's commands by an entry point, and works without the worker's libraries."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
WORKER_ONLY = ("aiohttp", "antimeridian", "mlflow", "onnxruntime", "prometheus_client", "pydantic_settings", "pyproj")
WORKER_ONLY += ("redis", "shapely", "sqlalchemy", "alembic", "structlog", "uvloop", "worker")


def without_the_worker(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `heimdall` with only the client's libraries."""
    program = (
        "import sys\n"
        f"for name in {WORKER_ONLY!r}: sys.modules[name] = None\n"
        "from heimdall.cli import app\n"
        f"app({list(arguments)!r})\n"
    )
    return subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, timeout=60, check=False
    )


@pytest.mark.parametrize("arguments", [["model"], ["model", "check", "x.onnx", "--json"], ["model", "--help"]])
def test_without_the_worker_the_extra_is_named(arguments: list[str]) -> None:
    """Every `heimdall model` command says what to install."""
    ran = without_the_worker(*arguments)
    assert ran.returncode == 2
    assert "pip install 'heimdall-worker[model,worker]'" in ran.stderr
    assert "Traceback" not in ran.stderr


def test_without_the_worker_the_client_works() -> None:
    """`heimdall --help` lists both commands, and marks the unavailable one."""
    ran = without_the_worker("--help")
    assert ran.returncode == 0, ran.stderr
    assert "locate" in ran.stdout
    assert "Not available here" in ran.stdout
    assert without_the_worker("locate", "--help").returncode == 0


def test_a_missing_library_names_the_extra(tmp_path: Path) -> None:
    """The worker's code without its libraries, as after a plain `pip install heimdall-worker`."""
    program = (
        "import sys\nsys.modules['onnxruntime'] = None\n"
        "from heimdall.cli import app\napp(['model', 'check', 'x.onnx'])\n"
    )
    ran = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, timeout=60, check=False
    )
    assert ran.returncode == 2
    assert "No module named 'onnxruntime'" in ran.stderr
    assert "pip install 'heimdall-worker[model,worker]'" in ran.stderr


HEAVY = {"onnxruntime", "mlflow", "shapely", "pyproj", "scipy", "sqlalchemy"}
WITHOUT_MODELS = {"onnxruntime", "shapely", "pyproj"}


@pytest.mark.parametrize(
    ("arguments", "absent"),
    [
        (["--version"], HEAVY | {"numpy.f2py"}),
        (["--help"], HEAVY),
        (["locate", "--help"], HEAVY),
        (["ctl", "ping", "--url", "amqp://127.0.0.1:1/"], WITHOUT_MODELS),
        (["top", "--once", "--url", "amqp://127.0.0.1:1/"], WITHOUT_MODELS),
        (["dead", "list", "--url", "amqp://127.0.0.1:1/"], WITHOUT_MODELS),
        (["ctl", "rollback", "--tracking-uri", "http://127.0.0.1:1", "--url", "amqp://127.0.0.1:1/"], WITHOUT_MODELS),
    ],
)
def test_a_command_imports_what_it_needs(arguments: list[str], absent: set[str]) -> None:
    """Libraries of single commands are not imported by the others."""
    program = (
        "import sys\nfrom heimdall.cli import app\n"
        f"try: app({arguments!r})\n"
        f"finally: print('imported:', sorted({absent!r} & set(sys.modules)), file=sys.stderr)\n"
    )
    ran = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, timeout=60, check=False
    )
    assert ran.stderr.rstrip().endswith("imported: []"), ran.stderr


def test_the_installed_command_knows_it() -> None:
    """The entry point is part of the installed package."""
    command = shutil.which("heimdall", path=str(Path(sys.executable).parent))
    assert command is not None
    ran = subprocess.run([command, "model", "--help"], capture_output=True, text=True, timeout=60, check=True)
    assert all(name in ran.stdout for name in ("check", "register", "init"))

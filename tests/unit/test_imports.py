import json
import os
import subprocess
import sys

import pytest

NOT_AT_A_START = {
    "worker.__main__": {
        "alembic",
        "boto3",
        "botocore",
        "heimdall.client",
        "heimdall_apps",
        "fastapi",
        "flask",
        "google",
        "mlflow",
        "onnx",
        "pandas",
        "sqlalchemy",
        "typer",
    },
    "worker.rollout.load.proof": {
        "aio_pika",
        "aiohttp",
        "alembic",
        "heimdall.client",
        "heimdall_apps",
        "mlflow",
        "onnx",
        "redis",
        "sqlalchemy",
        "typer",
    },
}
"""Slow-to-import packages that each entry module must not import at startup.

Registry clients belong in the registry's child process, and CLI libraries in the commands.
"""


@pytest.mark.parametrize("module", NOT_AT_A_START)
def test_startup_avoids_unneeded_heavy_imports(module):
    """Entry modules do not import slow packages that they do not need at startup.

    Workers are started on demand, so every second of startup delays the waiting jobs.
    """
    statement = f"import json, sys, {module}; print(json.dumps(list(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", statement], check=True, capture_output=True, text=True)
    imported = set(json.loads(done.stdout))
    assert "onnxruntime" in imported
    assert imported & NOT_AT_A_START[module] == set()


def test_importing_starts_no_thread():
    """Worker processes are forked after the imports, and ONNX Runtime must not start a telemetry thread."""
    statement = "import os, worker.__main__; print(len(os.listdir('/proc/self/task')))"
    done = subprocess.run([sys.executable, "-c", statement], check=True, capture_output=True, text=True, env=_nowhere())
    assert done.stdout.strip() == "1"


def test_programs_turn_the_telemetry_of_onnx_runtime_off():
    """A command may import ONNX Runtime before anything of the library."""
    statement = "import os, heimdall_apps; print(os.environ['ORT_DISABLE_TELEMETRY'])"
    done = subprocess.run([sys.executable, "-c", statement], check=True, capture_output=True, text=True, env=_nowhere())
    assert done.stdout.strip() == "1"


def _nowhere():
    """Return the environment without the variables that stop libraries from starting threads in tests."""
    removed = {"CI", "OPENBLAS_NUM_THREADS", "ORT_DISABLE_TELEMETRY"}
    return {name: value for name, value in os.environ.items() if name not in removed}

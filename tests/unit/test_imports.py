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
        "fastapi",
        "flask",
        "google",
        "mlflow",
        "onnx",
        "pandas",
        "pygments",
        "rich",
        "sqlalchemy",
        "typer",
    },
    "worker.rollout.proof": {
        "aio_pika",
        "aiohttp",
        "alembic",
        "heimdall.client",
        "mlflow",
        "onnx",
        "redis",
        "sqlalchemy",
        "typer",
    },
}
"""By module, what takes long to import: the clients of the registry are its child's, the commands have their own."""


@pytest.mark.parametrize("module", NOT_AT_A_START)
def test_a_start_imports_nothing_that_it_does_not_need(module):
    """Workers are added when they are needed: each second of a start is a second of waiting jobs."""
    statement = f"import json, sys, {module}; print(json.dumps(list(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", statement], check=True, capture_output=True, text=True)
    imported = set(json.loads(done.stdout))
    assert "onnxruntime" in imported
    assert imported & NOT_AT_A_START[module] == set()


def test_importing_starts_no_thread():
    """ONNX Runtime would begin to send telemetry; and processes are forked from one that has imported everything."""
    statement = "import os, worker.__main__; print(len(os.listdir('/proc/self/task')))"
    done = subprocess.run([sys.executable, "-c", statement], check=True, capture_output=True, text=True, env=_nowhere())
    assert done.stdout.strip() == "1"


def _nowhere():
    """Our environment without the variables that keep libraries from starting threads in tests."""
    removed = {"CI", "OPENBLAS_NUM_THREADS", "ORT_DISABLE_TELEMETRY"}
    return {name: value for name, value in os.environ.items() if name not in removed}

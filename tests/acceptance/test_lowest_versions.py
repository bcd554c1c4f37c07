"""Tests with the oldest dependency versions that pyproject.toml allows."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import onnx
import pytest

from heimdall.inference.builtin import BUILTIN
from heimdall.inference.builtin.graph import Graph, Symbol
from tests.support.checkout import ROOT
from tests.support.station import publisher, station
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(1200)]


def run(*argv, **variables):
    """Run a program that must succeed, and return its output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE")} | variables
    done = subprocess.run(list(map(str, argv)), env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def lowest(tmp_path_factory):
    """Create an environment with the oldest allowed direct dependencies and return its `bin` folder.

    Packages come from the index that pip is configured to use.
    """
    folder, uv = tmp_path_factory.mktemp("lowest"), Path(sys.executable).with_name("uv")
    configured = [line.partition("=") for line in run(sys.executable, "-m", "pip", "config", "list").splitlines()]
    index = next((value.strip("'") for key, _, value in configured if key.endswith(".index-url")), None)
    variables = {"UV_SYSTEM_CERTS": "1"} | ({"UV_DEFAULT_INDEX": index} if index else {})
    run(uv, "venv", "--python", sys.executable, folder)
    install = (uv, "pip", "install", "--python", folder / "bin/python", "--resolution", "lowest-direct")
    run(*install, "--only-binary", ":all:", "--editable", f"{ROOT}[worker,gateway]", **variables)
    (bound,) = re.findall(r'"tenacity>=([\d.]+)', (ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    assert list(folder.glob(f"lib/*/site-packages/tenacity-{bound}*")), "uv has not chosen the lowest versions"
    return folder / "bin"


def test_built_in_model_gives_the_same_fix_with_the_oldest_dependencies(lowest):
    """`locate --local` gives the same position with the oldest and the newest dependencies."""
    old, new = (
        json.loads(run(folder / "heimdall", "locate", "--local", "--json", ROOT / "examples/scene.sigmf-meta"))
        for folder in (lowest, Path(sys.executable).parent)
    )
    assert old["position"] == pytest.approx(new["position"], abs=1e-5)


def test_solver_models_load_in_plain_onnx_runtime(lowest):
    """Solver models load directly in the oldest ONNX Runtime, so older workers and other programs can run them."""
    load = "import sys, onnxruntime; [onnxruntime.InferenceSession(path) for path in sys.argv[1:]]"
    run(lowest / "python", "-c", load, BUILTIN, *ROOT.glob("examples/models/*-timing.onnx"))


def test_model_with_a_transposed_matrix_product_loads(lowest, tmp_path):
    """A model that contains a float64 Transpose followed by MatMul loads in the oldest supported ONNX Runtime.

    That version of ONNX Runtime fuses the two operators incorrectly. Solver models written by earlier Heimdall releases
    contain this pattern.
    """
    graph = Graph()
    matrix = Symbol(graph, "matrix").double()
    (matrix.op("Transpose", perm=[1, 0]) @ matrix).output("product")
    onnx.save(graph.model("stored", {"matrix": [3, 2]}, {"product": [2, 2]}), path := tmp_path / "stored.onnx")
    load = "import sys; from heimdall.inference.model.session import *; OnnxSession(sys.argv[1], SessionOptions())"
    run(lowest / "python", "-c", load, path)


async def test_worker_serves_the_demo_model_and_survives_a_redis_pause(lowest, amqp_url, start_redis, tmp_path):
    """Registering a model and locating work with the oldest dependencies, and a job survives a Redis pause."""
    store, registry = start_redis(), f"sqlite:///{tmp_path}/mlflow.db"
    variables = {
        "HEIMDALL_AMQP_URL": amqp_url,
        "HEIMDALL_REDIS_URL": store.url,
        "HEIMDALL_MLFLOW_TRACKING_URI": registry,
    }
    heimdall, scene = lowest / "heimdall", ROOT / "examples/scene.sigmf-meta"
    run(heimdall, "model", "register", ROOT / "examples/models/torino.onnx", "--alias", "production", **variables)
    assert "--port" in run(heimdall, "gateway", "--help", COLUMNS="200")
    with station(amqp_url, store.url, registry) as deployment:
        worker = deployment.patient_worker(argv=[str(lowest / "heimdall-worker")], HEIMDALL_REDIS_TIMEOUT_S="0.5")
        located = json.loads(run(heimdall, "locate", scene, "--json", "--timeout", "120", **variables))
        assert 44 < located["position"]["latitude"] < 46
        async with publisher(amqp_url) as jobs:
            store.pause()
            try:
                sent = await jobs.publish(
                    scene.with_suffix(".sigmf-data").read_bytes(), sigmf=json.loads(scene.read_text())
                )
                await until(lambda: '"store.still_away"' in worker.log_text())
            finally:
                store.resume()
            assert (await jobs.reply(sent)).code is None
            assert jobs.dead == []

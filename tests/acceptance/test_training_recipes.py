"""Run shortened versions of the documented training commands."""

import json
import shutil
import subprocess
import sys

import pytest

import heimdall
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.simulation.network import TORINO
from heimdall.simulation.scenes import fresh_scenes
from heimdall.wire.labels import TRUTH, Annotation
from tests.support.checkout import ROOT
from tests.support.pages import blocks
from worker.feedback.kept import KeptJob

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(1800)]

SHORTENED = {
    # `--old-file` keeps make from installing into the environment that runs the tests.
    "make train": "make --old-file .venv/.project train STEPS=20 FAMILIAR_JOBS=400",
    "training.train": "training.train --steps 20",
    "training.evaluate": "training.evaluate --scenes 20",
    "/var/lib/heimdall/kept": "kept",
}


@pytest.fixture
def checkout(tmp_path):
    """Copy the project to a temporary folder, because training overwrites the example models."""
    folder = tmp_path / "checkout"
    unwanted = shutil.ignore_patterns(".*", "__pycache__", "out", "target", "tests")
    shutil.copytree(ROOT, folder, ignore=unwanted)
    shutil.copy(ROOT / ".python-version", folder)
    (folder / ".venv").symlink_to(sys.prefix)
    yield folder
    shutil.rmtree(folder)  # PyTorch takes over a gigabyte.


def keep_beacon_jobs(folder):
    """Write jobs with ground truth, in the format in which a worker saves them."""
    folder.mkdir(parents=True)
    for scene in fresh_scenes(TORINO, 200, 1):
        truth = Annotation.model_validate({TRUTH: {"coordinates": [scene.longitude_deg, scene.latitude_deg]}})
        kept = KeptJob(read_sigmf(json.dumps(scene.metadata), scene.body), [truth], b"{}")
        for name, content in kept.files().items():
            (folder / name).write_bytes(content)


def test_documented_training_and_retraining_produce_working_models(checkout):
    """The training commands work with only the dependencies that they install themselves."""
    keep_beacon_jobs(checkout / "kept/2026-01-01")
    recipes = {block.name: block.text for block in blocks("examples/README.md", "docs/beacons.md")}
    script = 'PATH="$PATH:$PWD/.venv/bin"\n' + recipes["retrain"] + recipes["train"]
    for documented, brief in SHORTENED.items():
        assert documented in script
        script = script.replace(documented, brief)
    ran = subprocess.run(["bash", "-euc", script], cwd=checkout, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert [check["flag"] for check in json.loads((checkout / "new/contract.json").read_text())["checks"]] == [
        "unfamiliar"
    ]
    for model in (checkout / "examples/models/torino.onnx", checkout / "new/torino.onnx"):
        assert model.read_bytes() != (ROOT / "examples/models/torino.onnx").read_bytes()
        fix = heimdall.locate(checkout / "examples/scene.sigmf-meta", model=model).position
        assert (fix.latitude, fix.longitude) == pytest.approx(TORINO.origin, abs=1)

"""Run docs/tutorial-model.md as written, for each of its three networks, up to a fix."""

import json
import math
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import librosa
import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper

from heimdall.inference.model.files import file_digest
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from tests.support.checkout import ROOT
from tests.support.pages import Block, Terminal, blocks
from tests.support.station import Station

NEW_NETWORK = {
    "record": [],
    "contract": [],
    "features": ["rows: 1,500"],
    "train": [],
    "dataset": ["True True"],
    "serve": [r"evaluate: n=450 median_m=[1-4]\d{3}\.", "1 of 1 workers agree", "version 2"],
    "quantise": [r"shift: +median 0\.0", "promote 3: 1 of 1 workers agree"],
}
ALL_BLOCKS = blocks("docs/tutorial-model.md")
OWN_PREPROCESSING = ["wrap", "measure", "reply"]
BLOCKS = ALL_BLOCKS[len(NEW_NETWORK) : -len(OWN_PREPROCESSING)]
NEEDS_TORCH = pytest.mark.skipif(
    not (find_spec("torch") and find_spec("onnxscript")), reason="PyTorch: `make torch` installs it"
)
EXPECTED = {
    "export": [],
    "draft": ["Then: heimdall model golden"],
    "prove": [r"the model's deviation is 0\.\d+ times the tolerance"],
    "promote": ["weights in external files", r"can serve: \d+ ok\n", "promote 2: 1 of 1 workers agree", "version 2"],
}


def test_tutorial_needs_at_most_four_commands_and_ten_model_options() -> None:
    """For an existing network, the tutorial needs at most four commands and ten model options.

    Each of its code blocks must also have an expected output in `EXPECTED`.
    """
    assert [block.name for block in ALL_BLOCKS] == [*NEW_NETWORK, *EXPECTED, *OWN_PREPROCESSING]
    typed = "".join(block.text for block in BLOCKS[1:])
    assert len(typed.replace("\\\n", " ").splitlines()) <= 4
    assert len(re.findall(r"--(?:set|preset|recording|like) ", typed)) <= 10


@pytest.mark.slow
@pytest.mark.timeout(1800)
@NEEDS_TORCH
@pytest.mark.long
def test_tutorial_trains_quantises_and_serves_a_new_network_from_the_wheel(
    own_station: Station, tmp_path: Path
) -> None:
    """The steps need only the installed package, and the network's median error is below 5 km.

    The speed-up depends on the processor, so that one objection to the quantised network is overruled.
    """
    packages, folder = tmp_path / "packages", tmp_path / "work"
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-build-isolation"]
    subprocess.run([*install, "--target", packages, ROOT], check=True)
    folder.mkdir()
    terminal = Terminal(own_station, folder)
    (folder / "examples").unlink()
    terminal.environment |= {"PYTHONPATH": str(packages), "OMP_NUM_THREADS": "1"}
    assert str(packages) in terminal.run(Block("where", False, "python", "import heimdall; print(heimdall)"))[1]
    own_station.worker()
    for block in ALL_BLOCKS[: len(NEW_NETWORK)]:
        code, output = terminal.run(block._replace(text=block.text.replace("-o fast.onnx", "-o fast.onnx --force")))
        assert code == 0, (block.name, output)
        assert [words for words in NEW_NETWORK[block.name] if not re.search(words, output)] == [], (block.name, output)
    assert not re.search("warning: (?!the quantised model gains too little speed)", output), output
    reply = json.loads(terminal.run(Block("reply", False, "sh", "heimdall locate --json test/0.sigmf-meta"))[1])
    assert reply["model"]["digest"] == file_digest(folder / "fast.onnx")


@pytest.mark.slow
@pytest.mark.timeout(900)
@NEEDS_TORCH
@pytest.mark.long
def test_tutorial_deploys_a_pytorch_model_to_production(own_station: Station, tmp_path: Path) -> None:
    """The tutorial works with PyTorch's default ONNX exporter and `mlflow.onnx.log_model`."""
    terminal = Terminal(own_station, tmp_path)
    code, output = terminal.run(BLOCKS[0])
    assert (code, (tmp_path / "locator.onnx.data").exists()) == (0, True), output
    follow_the_page(own_station, terminal)


@pytest.mark.slow
@pytest.mark.timeout(900)
@NEEDS_TORCH
@pytest.mark.long
def test_tutorial_serves_a_network_with_its_own_preprocessing(own_station: Station, tmp_path: Path) -> None:
    """The reply for a job that lacks a receiver is PyTorch's prediction, and the measured sigma is calibrated."""
    terminal, steps = Terminal(own_station, tmp_path), {block.name: block for block in ALL_BLOCKS}

    def run(block: Block) -> str:
        code, output = terminal.run(block)
        assert code == 0, (block.name, output)
        return output

    own_station.worker()
    *_, measured = (run(steps[name]) for name in ("record", "wrap", "measure"))
    contract = json.loads((tmp_path / "gcc.json").read_text())
    sigma_m = contract["uncertainty"]["sigma_m"] = float(re.search(r"constant_sigma_m +([\d.]+)", measured)[1])
    (tmp_path / "gcc.json").write_text(json.dumps(contract))
    assert re.search(r"can serve: \d+ ok\n", run(steps["reply"]))
    reply = json.loads(run(Block("json", False, "sh", "heimdall locate --json test/2.sigmf-meta")))
    predicted = json.loads((tmp_path / "gcc-outputs.json").read_text())[1]["position"]
    assert wgs84_to_enu(45.07, 7.67, *reply["position"].values()) == pytest.approx(np.multiply(predicted, 1e4), abs=0.1)
    assert (len(reply["receivers_used"]) < 16, reply["covariance_m2"][0][0]) == (True, pytest.approx(sigma_m**2))
    assert re.search(r"coverage95 +0\.9[45]", run(Block("served", False, "sh", "heimdall evaluate test")))


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_tutorial_deploys_a_model_logged_in_mlflow_to_production(own_station: Station, tmp_path: Path) -> None:
    """The tutorial works without PyTorch, for a linear model on librosa spectrograms with external weights."""
    iq = np.fromfile(ROOT / "examples/scene.sigmf-data", np.int8).reshape(-1, 14, 2) / 128 @ [1, 1j]
    mel = np.array([librosa.power_to_db(librosa.feature.melspectrogram(y=np.abs(row), sr=48_000)) for row in iq.T])
    rng = np.random.default_rng(5)
    layers = {
        "position": (rng.normal(0, 1e-6, (mel.size, 2)), [45.1, 7.6]),
        "sigma": (rng.normal(0, 1e-3, (mel.size, 2)), [200, 80]),
    }
    outputs = {name: (mel.ravel() @ weights + bias).tolist() for name, (weights, bias) in layers.items()}
    (tmp_path / "outputs.json").write_text(json.dumps([outputs]))
    (tmp_path / "logged").mkdir()
    onnx.save(linear(mel.shape, layers), tmp_path / "logged/model.onnx", save_as_external_data=True)
    client = own_station.registry._client()
    run = client.create_run(client.create_experiment("training", (tmp_path / "artifacts").as_uri())).info
    client.log_artifacts(run.run_id, str(tmp_path / "logged"), "model")
    client.create_registered_model("locator")
    client.create_model_version("locator", f"{run.artifact_uri}/model", run.run_id)
    follow_the_page(own_station, Terminal(own_station, tmp_path))


def linear(shape: tuple[int, ...], layers: dict) -> onnx.ModelProto:
    """Build a linear ONNX model with one two-element output for each entry of `layers`."""
    nodes, constants = [helper.make_node("Flatten", ["mel"], ["flat"])], []
    for name, (weights, bias) in layers.items():
        constants += [numpy_helper.from_array(np.float32(v), f"{name}.{k}") for k, v in (("w", weights), ("b", bias))]
        nodes.append(helper.make_node("MatMul", ["flat", f"{name}.w"], [f"{name}.sum"]))
        nodes.append(helper.make_node("Add", [f"{name}.sum", f"{name}.b"], [name]))
    inputs = [helper.make_tensor_value_info("mel", TensorProto.FLOAT, ["batch", *shape])]
    outputs = [helper.make_tensor_value_info(name, TensorProto.FLOAT, ["batch", 2]) for name in layers]
    graph = helper.make_graph(nodes, "linear", inputs, outputs, constants)
    return helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)


def follow_the_page(station: Station, terminal: Terminal) -> None:
    """Run the tutorial's commands and check the deployed model.

    A reply must have the same position and sigmas as in training, and the worker must report the training run.
    """
    worker = station.worker()
    for block in BLOCKS[1:]:
        code, output = terminal.run(block)
        assert code == 0, (block.name, output)
        assert [words for words in EXPECTED[block.name] if not re.search(words, output)] == [], (block.name, output)
    reply = json.loads(terminal.run(Block("reply", False, "sh", "heimdall locate --json examples/scene.sigmf-meta"))[1])
    (trained,) = json.loads((terminal.folder / "outputs.json").read_text())
    assert list(reply["position"].values()) == pytest.approx(trained["position"], abs=1e-4)
    sigmas = math.sqrt(-2 * math.log(1 - reply["ellipse"]["confidence"]))
    ellipse = [reply["ellipse"][key] for key in ("semi_major_m", "semi_minor_m", "azimuth_deg")]
    assert ellipse == pytest.approx([*(sigmas * sigma for sigma in trained["sigma"]), 90], rel=1e-3)
    served = json.load(build_opener(ProxyHandler({})).open(f"{worker.http_url}/model/info"))["model"]
    training_run_id = station.registry._client().get_model_version("locator", "1").run_id
    assert (served["training_run_id"], served["source"]) == (training_run_id, "models:/locator/1")

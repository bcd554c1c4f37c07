"""Tests of `heimdall model quantize`: which nodes it quantises, what it reports, and when it writes nothing."""

import json
from pathlib import Path

import numpy as np
import onnx
import onnxruntime as ort
import pytest
from onnx import TensorProto, helper, numpy_helper
from typer.testing import CliRunner

from heimdall.inference.contract.document import METADATA_KEY
from heimdall.inference.model.files import file_digest
from heimdall.inference.model.golden import in_tolerances
from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from heimdall_apps.cli.commands.model.quantize import steps
from heimdall_apps.cli.commands.model.quantize.layers import nodes_to_quantise
from heimdall_apps.cli.commands.model.quantize.report import Comparison, Shift
from heimdall_apps.cli.main import app
from tests.support.children import children_in_process, use_real_children  # noqa: F401
from tests.support.graphs import contract, mel_input, metadata, tone

RECORDINGS = 24
ORIGIN = {"latitude": 45.0, "longitude": 7.5}
DOCUMENT = contract(
    inputs={"mel": mel_input(normalise={"kind": "fixed", "mean": -20, "std": 20})},
    position={"output": "position", "frame": "enu_m", "origin": ORIGIN, "axes": ["east", "north"], "scale": [1e3, 1e3]},
)


def graph_of(lines, constants, outputs=("position",)):
    """Build a graph of unnamed nodes from lines such as `a Conv mel w`. A constant is an array, or a random shape."""
    rng, nodes = np.random.default_rng(0), []
    for line in lines.strip().splitlines():
        output, operator, *inputs = line.split()
        nodes.append(helper.make_node(operator, inputs, [output], **({"pads": [1] * 4} if operator == "Conv" else {})))
    arrays = {
        name: np.float32(rng.normal(0, np.prod(given[1:]) ** -0.5, given)) if isinstance(given, tuple) else given
        for name, given in constants.items()
    }
    return helper.make_graph(
        nodes,
        "test",
        [helper.make_tensor_value_info("mel", TensorProto.FLOAT, ["batch", 3, 8, 4])],
        [helper.make_tensor_value_info(name, TensorProto.FLOAT, ["batch", 2]) for name in outputs],
        [numpy_helper.from_array(array, name) for name, array in arrays.items()],
    )


CONVOLUTIONS = {"w1": (16, 3, 3, 3), "w2": (16, 16, 3, 3), "head": (16, 2), "one": np.float32([1])}


@pytest.mark.parametrize(
    ("lines", "constants", "expected"),
    [
        pytest.param(
            """x Add mel one
            a Conv x w1
            b Relu a
            c Conv b w2
            d Add c b
            e Relu d
            f ReduceMean e
            g Gemm f hidden
            h Relu g
            position Gemm h head""",
            CONVOLUTIONS | {"hidden": (16, 16)},
            "a b c d e",
            id="residual network with arithmetic before it and a small head",
        ),
        pytest.param(
            "a Conv mel w1\nb Flatten a\nc Gemm b wide\nposition Gemm c head",
            CONVOLUTIONS | {"wide": (512, 16)},
            "a c",
            id="dense layer larger than the convolutions",
        ),
        pytest.param(
            "a Conv mel w1\nb Conv a w2\nc Softmax b\nsize Shape a\nposition Reshape c size",
            CONVOLUTIONS,
            "a",
            id="convolution as the output layer",
        ),
        pytest.param(
            "a MatMul mel w\nb Add a one\nc Relu b\nd MatMul c w\ne Tanh d\nposition MatMul e w",
            {"w": (4, 4), "one": np.float32([1])},
            "a b c d",
            id="dense network",
        ),
        pytest.param("a MatMul mel w\nposition MatMul a w", {"w": np.eye(4)}, "", id="float64"),
        pytest.param("a MatMul mel mel\nposition MatMul a w", {"w": (4, 4)}, "", id="no hidden weights"),
    ],
)
def test_only_the_trunk_is_quantised(lines, constants, expected):
    """The head and the arithmetic before the first layer stay in floating point, however the graph is built."""
    assert [node.output[0] for node in nodes_to_quantise(graph_of(lines, constants))] == expected.split()


@pytest.mark.parametrize(
    ("speed_up", "shift", "words"),
    [
        ({1: 0.9, 32: 1.4}, {}, []),
        ({1: 1.5, 32: 1.01}, {}, ["too little speed"]),
        ({1: 1.5}, {"median_sigmas": 0.21}, ["by a median of 0.21"]),
        ({1: 1.5}, {"lost_fixes": 2}, ["no valid fix for 2"]),
    ],
)
def test_objections_are_to_no_gain_in_full_batches_a_large_shift_and_lost_fixes(speed_up, shift, words):
    """A median shift of exactly 0.2 sigma is acceptable."""
    usual = {"median_sigmas": 0.2, "p99_sigmas": 1, "median_m": 1, "sigma_ratio": 1, "lost_fixes": 0}
    found = Comparison(
        calibrated_on=1, held_out=1, speed_up=speed_up, shift=Shift(**usual | shift), original=None, quantised=None
    )
    assert [word in objection for word, objection in zip(words, found.objections(), strict=True)] == [True] * len(words)


def write_network(path, *, sigma_km=1.0, opset=17, document=DOCUMENT):
    """Write a small residual network with batch normalisation, and with its contract inside."""
    lines = """a Conv mel w1
    normalised BatchNormalization a ones zeros zeros ones
    b Relu normalised
    c Conv b w2
    d Add c b
    e Relu d
    f GlobalAveragePool e
    g Flatten f
    position MatMul g head
    spread MatMul g other
    bounded Sigmoid spread
    uncertainty Mul bounded widest"""
    constants = CONVOLUTIONS | {"other": (16, 2), "widest": np.float32([2 * sigma_km])}
    constants |= {"ones": np.ones(16, np.float32), "zeros": np.zeros(16, np.float32)}
    graph = graph_of(lines, constants, ("position", "uncertainty"))
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", opset)], ir_version=7)
    helper.set_model_props(model, {METADATA_KEY: json.dumps(document), "author": "us"})
    onnx.save(model, path)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Work in a folder with `net.onnx` and labelled recordings. The network is not timed, and counts as fast."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(steps, "speed_ups", lambda *_: {1: 1.5})
    write_network("net.onnx")
    Path("drives").mkdir()
    truth = {"core:sample_start": 0, "heimdall:truth": {"type": "Point", "coordinates": [7.5, 45.01]}}
    for number in range(RECORDINGS):
        Path(f"drives/{number}.sigmf-meta").write_text(json.dumps(metadata(3) | {"annotations": [truth]}))
        Path(f"drives/{number}.sigmf-data").write_bytes(tone(number, channels=3, amplitude=0.3 + 0.01 * number))


def heimdall(line, code=0):
    """Run a command, check its exit code, and return its result."""
    ran = CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"})
    assert ran.exit_code == code, ran.output
    return ran


@pytest.mark.parametrize("opset", [17, pytest.param(11, marks=pytest.mark.slow)])
def test_result_is_a_complete_model_that_follows_the_recipe(folder, opset):
    """It passes `model check`, and has 7-bit weights per channel, unsigned activations, and its head in float32."""
    write_network("net.onnx", opset=opset)
    ran = heimdall("model quantize net.onnx drives -o fast.onnx")
    assert "calibrated on 8 items, and compared with the original on 16 items from other recordings" in ran.stdout
    assert "there are few recordings" in ran.stderr
    heimdall("model check fast.onnx --max-batch 4")
    model = onnx.load("fast.onnx")
    arrays = {tensor.name: numpy_helper.to_array(tensor) for tensor in model.graph.initializer}
    weights = [name for name, array in arrays.items() if array.ndim == 4]
    assert [(arrays[name].dtype, np.abs(arrays[name]).max() <= 64) for name in weights] == [(np.int8, True)] * 2
    assert {arrays[name.replace("quantized", "scale")].shape for name in weights} == {(16,)}
    assert {arrays[n.input[2]].dtype.name for n in model.graph.node if n.op_type == "QuantizeLinear"} == {"uint8"}
    assert (arrays["head"].dtype, [opset.domain for opset in model.opset_import]) == (np.float32, [""])
    stored = {entry.key: entry.value for entry in model.metadata_props}
    card = DOCUMENT["card"] | {"quantized_from": file_digest(Path("net.onnx"))}
    assert (json.loads(stored[METADATA_KEY])["card"], stored["author"]) == (card, "us")


def test_golden_vectors_leave_room_for_other_arithmetic_but_not_for_other_features(folder):
    """They pass if the integers are emulated in floating point, as some providers do. A level 3 dB off fails."""
    heimdall("model quantize net.onnx drives -o fast.onnx")
    model, _ = load_model(Path("fast.onnx"), SessionOptions())
    settings = ort.SessionOptions()
    settings.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    emulated = ort.InferenceSession("fast.onnx", settings)
    assert len(model.contract.golden) == 2
    for golden in model.contract.golden:
        mel, expected = model.reproduce(golden)[1]["mel"], np.array(golden.expected["position"])
        for change, passes in ((1e-6, True), (3 / 20, False)):
            (position,) = emulated.run(["position"], {"mel": mel + np.float32(change)})
            assert (in_tolerances(position[0], expected, golden.tolerance("position")) <= 1) is passes


@pytest.mark.slow
def test_reported_figures_are_those_of_evaluate_on_the_held_out_recordings(folder, monkeypatch):
    """The errors, the coverage and the shift agree with `heimdall evaluate`, and no recording also calibrates."""
    read, names = steps.ExampleReader.read, []
    monkeypatch.setattr(steps.ExampleReader, "read", lambda self, path: names.append(path) or read(self, path))
    report = json.loads(heimdall("model quantize net.onnx drives -o fast.onnx --json").stdout)
    assert (len(set(names)), len(names), report["written"], report["objections"]) == (RECORDINGS, RECORDINGS, True, [])
    for calibrated_on in names[: report["calibrated_on"]]:
        calibrated_on.unlink()
    scenes = {}
    for kind, file in (("original", "net.onnx"), ("quantised", "fast.onnx")):
        evaluated = json.loads(heimdall(f"evaluate drives --model {file} --json").stdout)
        figures = {name: evaluated["figures"][name]["value"] for name in ("median_m", "p90_m", "coverage90")}
        assert report[kind] == pytest.approx(figures | {"n": evaluated["n"]})
        scenes[kind] = evaluated["scenes"]
    shifts = []
    for before, after in zip(*scenes.values(), strict=True):
        east, north = (after["position"][axis] - before["position"][axis] for axis in ("longitude", "latitude"))
        offset_m = np.array([78_847 * east, 111_132 * north])
        shifts.append(np.sqrt(offset_m @ np.linalg.solve(before["covariance_m2"], offset_m)))
    assert report["shift"]["median_sigmas"] == pytest.approx(np.median(shifts), rel=0.01)


@pytest.mark.parametrize(
    ("sigma_km", "speed_up", "words"),
    [
        (1.0, 0.6, "the quantised model gains too little speed"),
        (1e-3, 1.5, "quantising shifts the fixes by a median of"),
    ],
)
def test_nothing_is_written_without_force_if_it_is_slower_or_shifts(folder, monkeypatch, sigma_km, speed_up, words):
    """The report appears either way. With `--force`, the objection becomes a warning."""
    write_network("net.onnx", sigma_km=sigma_km)
    monkeypatch.setattr(steps, "speed_ups", lambda *_: {1: speed_up})
    refused = heimdall("model quantize net.onnx drives -o fast.onnx", code=1)
    assert (f"heimdall: {words}" in refused.stderr, "speed-up" in refused.stdout) == (True, True)
    assert not Path("fast.onnx").exists()
    assert f"warning: {words}" in heimdall("model quantize net.onnx drives -o fast.onnx --force").stderr
    assert Path("fast.onnx").exists()


@pytest.mark.slow
def test_models_that_cannot_gain_are_explained_even_with_force(folder, monkeypatch):
    """This holds for the built-in solver, and for a model that is quantised already. A real child does the work."""
    use_real_children(monkeypatch)
    report = json.loads(heimdall("model quantize net.onnx drives -o fast.onnx --force --json").stdout)
    assert list(report["speed_up"]) == ["1", "8", "32"]
    for model in ("builtin", "fast.onnx"):
        assert "like the built-in model" in heimdall(f"model quantize {model} drives -o x.onnx --force", code=1).stderr
    assert not Path("x.onnx").exists()


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ("net.onnx drives -o net.onnx --force", "overwrite the original"),
        ("net.onnx drives -o model.onnx", "contract.json would override the quantised model's contract"),
        ("net.onnx drives/0.sigmf-meta -o x.onnx", "none is left for comparing"),
        ("net.onnx drives --contract contract.json -o x.onnx", "the model needs at least 9999"),
        ("drifted.onnx drives -o x.onnx", "drifted.onnx: golden[0]"),
    ],
)
def test_wrong_input_is_refused_with_its_cause_and_changes_no_file(folder, arguments, words):
    """A model that fails its own golden vectors must not get new ones that hide this."""
    Path("contract.json").write_text(json.dumps(DOCUMENT | {"min_samples": 9999}))
    wrong = {"tensors": {"mel": np.zeros((1, 3, 8, 4)).tolist()}, "expected": {"position": [[5, 5]]}}
    write_network("drifted.onnx", document=DOCUMENT | {"golden": [wrong]})
    before = {path: path.read_bytes() for path in Path().glob("*.*")}
    assert words in heimdall(f"model quantize {arguments}", code=2).stderr
    assert {path: path.read_bytes() for path in Path().glob("*.*")} == before


@pytest.mark.parametrize(
    ("shift", "after", "word"),
    [
        ({"p99_sigmas": 1.5}, {}, "one fix in a hundred"),
        ({"tolerance_sigmas": 8.0}, {}, "check nothing"),
        ({"sigma_ratio": 0.7}, {}, "changes the sigmas"),
        ({}, {"p90_m": 596.0}, "90th percentile"),
        ({}, {"median_m": 70.0}, "median"),
        ({}, {"coverage90": 0.63}, "coverage"),
        ({}, {"n": 10, "coverage90": 0.7}, None),
        ({}, {"p90_m": 110.0, "coverage90": 0.9}, None),
    ],
)
def test_a_small_median_shift_does_not_excuse_a_worse_tail_error_or_coverage(shift, after, word):
    """Quantising can ruin a minority of the jobs, such as the weak ones."""
    before = {"n": 160, "median_m": 50.0, "p90_m": 104.0, "coverage90": 0.92}
    usual = {"median_sigmas": 0.05, "p99_sigmas": 0.2, "median_m": 2.0, "sigma_ratio": 1.0, "lost_fixes": 0}
    found = Comparison(
        calibrated_on=80,
        held_out=160,
        speed_up={32: 1.5},
        shift=usual | shift,
        original=before,
        quantised=before | after,
    )
    assert [word in objection for objection in found.objections()] == [True] * (word is not None)


@pytest.mark.slow
def test_network_with_a_constant_uncertainty_is_quantised(folder):
    """The shift is measured in that sigma, and the result keeps it."""
    write_network("net.onnx", document=DOCUMENT | {"uncertainty": {"kind": "constant", "sigma_m": 400}})
    graph = onnx.load("net.onnx")
    del graph.graph.output[1]
    onnx.save(graph, "net.onnx")
    shift = json.loads(heimdall("model quantize net.onnx drives -o fast.onnx --json").stdout)["shift"]
    assert (shift["median_sigmas"], shift["sigma_ratio"]) == pytest.approx((shift["median_m"] / 400, 1))
    assert "1 sigma is 400 m to 400 m" in heimdall("model check fast.onnx --max-batch 4").stdout

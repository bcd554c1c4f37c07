from unittest.mock import Mock

import numpy as np
import onnx
import pytest
from onnx import TensorProto
from typer.testing import CliRunner

from heimdall.errors import ModelRejected
from heimdall.inference.builtin.graph import Graph, Symbol
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model import session as session_module
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall_apps.cli.main import app
from tests.support.checked_models import changed
from tests.support.children import children_in_process  # noqa: F401
from tests.support.graphs import LINEAR, Shape, contract, graph, iq_golden, mel_input, write
from worker.config import Settings
from worker.factory import load_options
from worker.rollout.load.proof import load_proven


def session_of(path, shape=LINEAR):
    """Save a test graph and open an `OnnxSession` on it."""
    onnx.save(graph(shape), path / "model.onnx")
    return OnnxSession(path / "model.onnx", SessionOptions())


def check(path, shape, **changes):
    """Validate a test graph against the default test contract with the given overrides."""
    session_of(path, shape).check(ModelContract.model_validate(contract(**changes)))


def feed(batch=2, level=-20.0):
    """Build the input tensors for the test graph `LINEAR`."""
    return {"mel": np.full((batch, 3, 8, 4), level, np.float32), "mask": np.ones((batch, 3), bool)}


def test_run_returns_the_requested_outputs(tmp_path):
    """`run` computes the named outputs and returns them in the requested order."""
    outputs = session_of(tmp_path).run(("uncertainty", "position"), feed())
    assert list(outputs) == ["uncertainty", "position"]
    np.testing.assert_allclose(outputs["position"], [[44.98, 7.56]] * 2, rtol=1e-6)
    np.testing.assert_allclose(outputs["uncertainty"], [[0.01, 0.02]] * 2)


def test_failed_inference_raises_a_runtime_error_with_a_single_line_message(tmp_path, capfd):
    """An ONNX Runtime error is shortened to one line and not printed, and the session stays usable."""
    session = session_of(tmp_path, Shape(fails_above=0.0))
    with pytest.raises(RuntimeError, match="the model failed: ") as caught:
        session.run(("position",), feed(level=1.0))
    assert len(str(caught.value)) < 450
    assert "\n" not in str(caught.value)
    assert capfd.readouterr() == ("", "")
    assert session.run(("position",), feed(level=-1.0))["position"].shape == (2, 2)


@pytest.mark.parametrize("bytes_", [b"", b"not a model", b"\x08\x08" * 100])
def test_file_that_is_not_an_onnx_model_is_rejected(tmp_path, bytes_):
    """Invalid files are rejected, without a crash."""
    (tmp_path / "model.onnx").write_bytes(bytes_)
    with pytest.raises(ModelRejected, match="onnxruntime cannot load the model"):
        OnnxSession(tmp_path / "model.onnx", SessionOptions())


def test_unsupported_opset_error_gives_the_supported_opset(tmp_path):
    """Shortening the error keeps the supported opset, which ONNX Runtime puts after a long C++ signature."""
    newer = graph()
    newer.opset_import[0].version = 99
    onnx.save(newer, tmp_path / "model.onnx")
    with pytest.raises(ModelRejected, match=r"failed:ONNX Runtime only .* is till opset \d+"):
        OnnxSession(tmp_path / "model.onnx", SessionOptions())


def test_model_with_a_transposed_float64_product_runs(tmp_path):
    """Stored solvers contain this pattern, which the optimiser must not fuse into an operator for float32."""
    solver = Graph()
    matrix = Symbol(solver, "matrix").double()
    (matrix.op("Transpose", perm=[1, 0]) @ matrix).output("product")
    onnx.save(solver.model("stored", {"matrix": [3, 2]}, {"product": [2, 2]}), tmp_path / "model.onnx")
    session = OnnxSession(tmp_path / "model.onnx", SessionOptions())
    outputs = session.run(["product"], {"matrix": np.ones((3, 2), np.float32)})
    np.testing.assert_array_equal(outputs["product"], np.full((2, 2), 3))


def test_unavailable_execution_provider_is_rejected(tmp_path):
    """The error names the execution provider that is not available, those that are, and the setting to change."""
    onnx.save(graph(), tmp_path / "model.onnx")
    message = r"lacks the execution providers \['NoSuchProvider'\]; it offers .*CPU.* in HEIMDALL_PROVIDERS"
    with pytest.raises(ModelRejected, match=message):
        OnnxSession(tmp_path / "model.onnx", SessionOptions(providers=("NoSuchProvider", "CPUExecutionProvider")))


GPU = ("CUDAExecutionProvider", "CPUExecutionProvider")
REAL_SESSION = session_module.ort.InferenceSession


@pytest.fixture
def strict_gpu(monkeypatch):
    """Imitate a CUDA provider that knows only `device_id` and `use_tf32`. Return the providers of each new session."""
    create, requests = session_module.ort.InferenceSession, []

    def create_on_cpu(path, settings, providers, **more):
        requests.append(providers)
        if unknown := set(dict(providers).get(GPU[0], {})) - {"device_id", "use_tf32"}:
            source = "/core/options.cc:28 auto Parse(T&&) [with T = std::string]"
            raise RuntimeError(f"{source} Unknown provider option: {unknown.pop()}")
        return create(path, settings, providers=GPU[1:], **more)

    monkeypatch.setattr(session_module.ort, "get_available_providers", lambda: list(GPU))
    monkeypatch.setattr(session_module.ort, "preload_dlls", lambda: None)
    monkeypatch.setattr(session_module.ort, "InferenceSession", create_on_cpu)
    return requests


def test_validation_and_serving_give_each_provider_its_own_options(tmp_path, strict_gpu):
    """The options in the settings reach the session of the validating child, and then that of the worker."""
    settings = Settings(
        providers=GPU, provider_options={GPU[0]: {"device_id": 1}}, provider_fallback=True, require_golden=False
    )
    load_proven(tmp_path, write(tmp_path, beside=contract()), load_options(settings))
    assert strict_gpu == [[(GPU[0], {"use_tf32": "0", "device_id": "1"}), (GPU[1], {})]] * 2


@pytest.mark.usefixtures("strict_gpu")
@pytest.mark.parametrize(("options", "is_blamed"), [({}, False), ({"use_tf32": 0}, False), ({"use_tf32": 1}, True)])
def test_failed_validation_blames_tf32_only_if_it_is_on(tmp_path, options, is_blamed):
    """The golden vector is slightly off, as it is by TF32's rounding."""
    document = contract(golden=[iq_golden(contract(), Shape(position=(45.1, 7.6)))])
    settings = Settings(providers=GPU, provider_options={GPU[0]: options}, provider_fallback=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(REAL_SESSION, "get_providers", lambda _: list(GPU))
        with pytest.raises(ModelRejected, match=r"golden\[0\]") as caught:
            load_proven(tmp_path, write(tmp_path, beside=document), load_options(settings))
    assert ("use_tf32 in HEIMDALL_PROVIDER_OPTIONS" in caught.value.reason) == is_blamed


@pytest.mark.parametrize("variable", ["HEIMDALL_PROVIDERS", "ONNXRUNTIME_PROVIDERS"])
def test_model_check_runs_on_the_workers_providers(tmp_path, strict_gpu, variable):
    """It takes them and their options from the same variables."""
    model = changed(tmp_path)
    environment = {variable: ",".join(GPU), "HEIMDALL_PROVIDER_OPTIONS": '{"CUDAExecutionProvider": {"device_id": 1}}'}
    ran = CliRunner().invoke(app, ["model", "check", str(model), "--max-batch", "2"], env=environment)
    assert strict_gpu[0] == [(GPU[0], {"use_tf32": "0", "device_id": "1"}), (GPU[1], {})]
    # The imitation reports only the CPU's provider, which the second variable allows.
    assert ran.exit_code == (1 if variable == "HEIMDALL_PROVIDERS" else 0), ran.output


def test_provider_that_refuses_an_option_is_named_with_its_reason(tmp_path, strict_gpu):
    """The model is rejected with ONNX Runtime's reason. If the fallback is allowed, it runs on the CPU instead."""
    onnx.save(graph(), tmp_path / "model.onnx")
    misspelt = {GPU[0]: {"device": "1"}}
    with pytest.raises(
        ModelRejected, match=r"on CUDAExecutionProvider, CPUExecutionProvider: Unknown provider option: device"
    ):
        OnnxSession(tmp_path / "model.onnx", SessionOptions(GPU, provider_options=misspelt))
    session = OnnxSession(tmp_path / "model.onnx", SessionOptions(GPU, fallback=True, provider_options=misspelt))
    assert (session.missing_providers, strict_gpu[-1]) == (GPU[:1], [(GPU[1], {})])


def test_silent_fallback_to_the_cpu_is_rejected(tmp_path, monkeypatch):
    """The model is rejected if ONNX Runtime drops the requested provider and falls back to the CPU."""
    onnx.save(graph(), tmp_path / "model.onnx")
    # Imitate the GPU wheel without CUDA libraries: the provider is listed, but the session cannot start it.
    monkeypatch.setattr(session_module.ort, "get_available_providers", lambda: list(GPU))
    monkeypatch.setattr(session_module.ort, "preload_dlls", lambda: None)
    with pytest.raises(
        ModelRejected, match=r"\['CUDAExecutionProvider'\] could not be started.* run on \['CPUExecutionProvider'\]"
    ):
        OnnxSession(tmp_path / "model.onnx", SessionOptions(GPU))


@pytest.mark.parametrize("known", [list(GPU), ["CPUExecutionProvider"]])
def test_permitted_fallback_reports_the_missing_provider(tmp_path, monkeypatch, known):
    """With `fallback=True`, the session uses the available providers and lists the missing ones."""
    onnx.save(graph(), tmp_path / "model.onnx")
    monkeypatch.setattr(session_module.ort, "get_available_providers", lambda: known)
    monkeypatch.setattr(session_module.ort, "preload_dlls", lambda: None)
    session = OnnxSession(tmp_path / "model.onnx", SessionOptions(GPU, fallback=True))
    assert (session.providers, session.missing_providers) == (("CPUExecutionProvider",), ("CUDAExecutionProvider",))


@pytest.mark.parametrize(
    "shape",
    [
        LINEAR,
        Shape(mel_shape=("n", "r", "m", "f")),
        Shape(uncertainty=(1.0,)),
    ],
)
def test_graph_that_matches_the_contract_is_accepted(tmp_path, shape):
    """A dynamic axis in the graph matches any size in the contract."""
    check(tmp_path, shape)


@pytest.mark.parametrize(
    ("shape", "changes", "message"),
    [
        (Shape(mel="spectrogram"), {}, "no input 'mel'; its inputs are .*spectrogram"),
        (Shape(mask=""), {}, "no input 'mask'; its inputs are mel"),
        (
            Shape(mel_type=TensorProto.DOUBLE),
            {},
            "inputs/mel/dtype is float32, but the graph takes float64",
        ),
        (Shape(mel_type=TensorProto.FLOAT16), {}, "the graph takes float16"),
        (Shape(mel_shape=("batch", 3, 32)), {}, "axes has 4 entries .*the graph takes mel float32"),
        (Shape(mel_shape=(1, 3, 8, 4)), {}, "fixed batch of 1 in the graph.*dynamic batch axis"),
        (Shape(mel_shape=("batch", 5, 8, 4)), {}, "axis `receiver` has the size 5 in the graph, but 3 in the contract"),
        (Shape(mel_shape=("batch", 3, 16, 4)), {}, "axis `mel` has the size 16 in the graph, but 8 in the contract"),
        (Shape(mel_shape=("batch", 3, 8, 9)), {}, "axis `frame` has the size 9 in the graph, but 4 in the contract"),
        (
            LINEAR,
            {"uncertainty": {"output": "sigma", "kind": "sigma"}},
            r"reads the uncertainty \(sigma\) from 'sigma', but the graph has no such output",
        ),
        (LINEAR, {"position": contract()["position"] | {"output": "p"}}, "reads the position from 'p', but"),
        (LINEAR, {"confidence": {"output": "sure"}}, "reads the confidence from 'sure', but"),
        (
            LINEAR,
            {"uncertainty": {"output": "uncertainty", "kind": "cholesky"}},
            "2 numbers per item, but must have 3",
        ),
        (Shape(uncertainty=(1, 2, 3)), {}, "3 numbers per item, but must have 1 or 2"),
    ],
)
def test_graph_that_does_not_match_the_contract_is_rejected(tmp_path, shape, changes, message):
    """The error identifies the input or output, and gives the values from both the graph and the contract."""
    with pytest.raises(ModelRejected, match=message):
        check(tmp_path, shape, **changes)


def test_sample_and_column_axis_sizes_are_validated(tmp_path):
    """The length of an IQ input and the number of feature columns must match the graph."""
    shape = Shape(mel_shape=("batch", 3, 2, 100), mask="")
    iq = {"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": 100}
    check(tmp_path, shape, inputs={"mel": iq})
    with pytest.raises(ModelRejected, match="axis `sample` has the size 100 in the graph, but 64 in the contract"):
        check(tmp_path, shape, inputs={"mel": iq | {"length": 64}})
    columns = {"feature": "receiver_features", "axes": ["batch", "receiver", "column"], "columns": [{"name": "lat"}]}
    with pytest.raises(ModelRejected, match="axis `column` has the size 6 in the graph, but 1 in the contract"):
        check(tmp_path, Shape(mel_shape=("batch", 3, 6), mask=""), inputs={"mel": columns})


def test_contract_without_a_frame_count_matches_a_dynamic_frame_axis(tmp_path):
    """The size of the frame axis is not checked if the contract specifies no frame count."""
    check(
        tmp_path,
        Shape(mel_shape=("batch", 3, 8, "frames"), mask=""),
        inputs={"mel": mel_input(frames=None)},
    )


def test_onnx_session_exposes_the_metadata_of_the_model_file(tmp_path):
    """The session exposes the ONNX metadata properties, where the contract may be stored."""
    model = graph()
    onnx.helper.set_model_props(model, {"heimdall.contract": "{}", "other": "x"})
    onnx.save(model, tmp_path / "model.onnx")
    session = OnnxSession(tmp_path / "model.onnx", SessionOptions(intra_op_threads=2))
    assert session.metadata == {"heimdall.contract": "{}", "other": "x"}


@pytest.mark.parametrize("broken", [{"Tensorrt"}, {"CUDA"}, {"Tensorrt", "CUDA"}], ids=["first", "second", "both"])
def test_fallback_leaves_out_only_the_providers_that_cannot_start(tmp_path, monkeypatch, broken):
    """Without TensorRT's libraries, the model still runs on CUDA. The session says what was lost, and why."""
    names = tuple(f"{name}ExecutionProvider" for name in ("Tensorrt", "CUDA", "CPU"))
    failing = tuple(name for name in names if name.removesuffix("ExecutionProvider") in broken)

    def start(*_, providers, **__):
        if any(name in failing for name, _ in providers):
            raise RuntimeError("a library is missing")
        started = Mock(get_providers=lambda: [name for name, _ in providers])
        started.get_modelmeta().custom_metadata_map = {}
        return started

    monkeypatch.setattr("onnxruntime.get_available_providers", lambda: list(names))
    monkeypatch.setattr("onnxruntime.preload_dlls", lambda: None)
    monkeypatch.setattr("onnxruntime.InferenceSession", start)
    options = SessionOptions(names, fallback=True, provider_options={name: {"device_id": "1"} for name in names})
    session = OnnxSession(tmp_path / "model.onnx", options)
    assert session.missing_providers == session.unused_options == failing
    assert "a library is missing" in session.start_error

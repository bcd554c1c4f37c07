import numpy as np
import onnx
import pytest
from onnx import TensorProto

from heimdall.errors import ModelRejected
from heimdall.model import session as session_module
from heimdall.model.contract.document import ModelContract
from heimdall.model.session import OnnxSession, SessionOptions
from tests.support.graphs import LINEAR, Shape, contract, graph, mel_input


def session_of(path, shape=LINEAR):
    """Build a session of a graph."""
    onnx.save(graph(shape), path / "model.onnx")
    return OnnxSession(path / "model.onnx", SessionOptions())


def check(path, shape, **changes):
    """Compare a graph with the changed plain contract."""
    session_of(path, shape).check(ModelContract.model_validate(contract(**changes)))


def feed(batch=2, level=-20.0):
    """Build tensors for `LINEAR`."""
    return {"mel": np.full((batch, 3, 8, 4), level, np.float32), "mask": np.ones((batch, 3), bool)}


def test_a_run_answers_the_named_outputs(tmp_path):
    """Outputs are computed from the feed, in the requested order."""
    outputs = session_of(tmp_path).run(("uncertainty", "position"), feed())
    assert list(outputs) == ["uncertainty", "position"]
    np.testing.assert_allclose(outputs["position"], [[44.98, 7.56]] * 2, rtol=1e-6)
    np.testing.assert_allclose(outputs["uncertainty"], [[0.01, 0.02]] * 2)


def test_a_failing_run_is_a_runtime_error_in_one_line(tmp_path, capfd):
    """The error of the runtime is cut to one line and not logged by it, and the session stays usable."""
    session = session_of(tmp_path, Shape(fails_above=0.0))
    with pytest.raises(RuntimeError, match="the model failed: ") as caught:
        session.run(("position",), feed(level=1.0))
    assert len(str(caught.value)) < 450
    assert "\n" not in str(caught.value)
    assert capfd.readouterr() == ("", "")
    assert session.run(("position",), feed(level=-1.0))["position"].shape == (2, 2)


@pytest.mark.parametrize("bytes_", [b"", b"not a model", b"\x08\x08" * 100])
def test_a_file_that_is_no_model_is_rejected(tmp_path, bytes_):
    """Invalid files are rejected, without a crash."""
    (tmp_path / "model.onnx").write_bytes(bytes_)
    with pytest.raises(ModelRejected, match="onnxruntime cannot load the model"):
        OnnxSession(tmp_path / "model.onnx", SessionOptions())


def test_a_model_for_a_newer_runtime_is_told_what_this_one_supports(tmp_path):
    """The runtime puts it at the end, after a C++ signature of 300 characters."""
    newer = graph()
    newer.opset_import[0].version = 99
    onnx.save(newer, tmp_path / "model.onnx")
    with pytest.raises(ModelRejected, match=r"failed:ONNX Runtime only .* is till opset \d+"):
        OnnxSession(tmp_path / "model.onnx", SessionOptions())


def test_a_missing_provider_is_rejected_by_name(tmp_path):
    """The error names the configured device that the worker does not have."""
    onnx.save(graph(), tmp_path / "model.onnx")
    with pytest.raises(ModelRejected, match=r"has no \['NoSuchProvider'\]"):
        OnnxSession(tmp_path / "model.onnx", SessionOptions(providers=("NoSuchProvider", "CPUExecutionProvider")))


GPU = ("CUDAExecutionProvider", "CPUExecutionProvider")


def test_a_provider_that_does_not_start_is_no_silent_cpu(tmp_path, monkeypatch):
    """If the runtime drops the requested provider and falls back to the CPU, the model is refused."""
    onnx.save(graph(), tmp_path / "model.onnx")
    # As the GPU wheel says; the session's own look finds that it is not there, as without CUDA's libraries.
    monkeypatch.setattr(session_module.ort, "get_available_providers", lambda: list(GPU))
    monkeypatch.setattr(session_module.ort, "preload_dlls", lambda: None)
    with pytest.raises(ModelRejected, match=r"runs on \['CPUExecutionProvider'\] without \['CUDAExecutionProvider'\]"):
        OnnxSession(tmp_path / "model.onnx", SessionOptions(GPU))


@pytest.mark.parametrize("known", [list(GPU), ["CPUExecutionProvider"]])
def test_a_fallback_that_is_allowed_says_what_is_missing(tmp_path, monkeypatch, known):
    """It runs on the available providers, and reports the missing one."""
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
def test_a_fitting_graph_passes(tmp_path, shape):
    """Dynamic axes fit any size; sizes that are known only at run time are accepted."""
    check(tmp_path, shape)


@pytest.mark.parametrize(
    ("shape", "changes", "message"),
    [
        (Shape(mel="spectrogram"), {}, "no input 'mel'; it has .*spectrogram"),
        (Shape(mask=""), {}, "no input 'mask'; it has mel"),
        (
            Shape(mel_type=TensorProto.DOUBLE),
            {},
            "inputs/mel/dtype is float32, the graph takes float64",
        ),
        (Shape(mel_type=TensorProto.FLOAT16), {}, "the graph takes float16"),
        (Shape(mel_shape=("batch", 3, 32)), {}, "axes are 4 .*the graph takes mel float32"),
        (Shape(mel_shape=(1, 3, 8, 4)), {}, "fixed batch of 1 in the graph.*dynamic batch axis"),
        (Shape(mel_shape=("batch", 5, 8, 4)), {}, "axis receiver is 5 in the graph, 3 by the contract"),
        (Shape(mel_shape=("batch", 3, 16, 4)), {}, "axis mel is 16 in the graph, 8 by the contract"),
        (Shape(mel_shape=("batch", 3, 8, 9)), {}, "axis frame is 9 in the graph, 4 by the contract"),
        (
            LINEAR,
            {"uncertainty": {"output": "sigma", "kind": "sigma"}},
            "read from 'sigma', which the graph does not give",
        ),
        (LINEAR, {"position": contract()["position"] | {"output": "p"}}, "read from 'p', which"),
        (LINEAR, {"confidence": {"output": "sure"}}, "read from 'sure', which"),
        (LINEAR, {"uncertainty": {"output": "uncertainty", "kind": "cholesky"}}, "2 numbers per item where 3 belong"),
        (Shape(uncertainty=(1, 2, 3)), {}, "3 numbers per item where 1 or 2 belong"),
    ],
)
def test_a_graph_that_differs_is_rejected_with_both_sides(tmp_path, shape, changes, message):
    """The error names the input or output, and has the values of both graph and contract."""
    with pytest.raises(ModelRejected, match=message):
        check(tmp_path, shape, **changes)


def test_sizes_of_samples_and_columns_are_compared(tmp_path):
    """Axes of the other features are checked with their own sizes."""
    shape = Shape(mel_shape=("batch", 3, 2, 100), mask="")
    iq = {"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": 100}
    check(tmp_path, shape, inputs={"mel": iq})
    with pytest.raises(ModelRejected, match="axis sample is 100 in the graph, 64 by the contract"):
        check(tmp_path, shape, inputs={"mel": iq | {"length": 64}})
    columns = {"feature": "receiver_features", "axes": ["batch", "receiver", "column"], "columns": [{"name": "lat"}]}
    with pytest.raises(ModelRejected, match="axis column is 6 in the graph, 1 by the contract"):
        check(tmp_path, Shape(mel_shape=("batch", 3, 6), mask=""), inputs={"mel": columns})


def test_open_frames_fit_any_number(tmp_path):
    """If the contract has no number of frames, the graph decides."""
    check(
        tmp_path,
        Shape(mel_shape=("batch", 3, 8, "frames"), mask=""),
        inputs={"mel": mel_input(frames=None)},
    )


def test_metadata_is_read(tmp_path):
    """The contract may be in the metadata of the file."""
    model = graph()
    onnx.helper.set_model_props(model, {"heimdall.contract": "{}", "other": "x"})
    onnx.save(model, tmp_path / "model.onnx")
    session = OnnxSession(tmp_path / "model.onnx", SessionOptions(intra_op_threads=2))
    assert session.metadata == {"heimdall.contract": "{}", "other": "x"}

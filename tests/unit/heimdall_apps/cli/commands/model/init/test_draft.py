"""Tests of `heimdall model init`, which drafts a contract from an ONNX graph and lists open questions."""

import json
import re
from typing import get_args

import onnx
import pytest
from hypothesis import given
from hypothesis import strategies as st
from onnx import TensorProto, helper
from pydantic import ValidationError

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import ColumnName
from heimdall.inference.model.graph import Tensor
from heimdall_apps.cli.commands.model.init.draft import draft, draft_contract
from heimdall_apps.cli.commands.model.init.known_values import is_draft
from heimdall_apps.cli.commands.model.init.stated import Preset, Stated
from heimdall_apps.cli.commands.model.inputs import Candidate
from heimdall_apps.cli.console.finding import State
from tests.support.checked_models import examined
from tests.support.checkout import ROOT
from tests.support.families import SET_FAMILIES, family
from tests.support.upstream import UPSTREAM
from worker.rollout.onnx_file import OnnxFile, read_onnx

EXAMPLES = ROOT / "examples"
DEMO = EXAMPLES / "models/torino.onnx"
TYPES = {"float32": TensorProto.FLOAT, "int64": TensorProto.INT64, "bool": TensorProto.BOOL}


def drafted(directory, graph, known=None):
    """Draft the contract of a graph."""
    onnx.save(graph, directory / "model.onnx")
    return draft(read_onnx(directory / "model.onnx"), known)


def known_of(name):
    """Load the example contract of an upstream model."""
    return json.loads((EXAMPLES / f"contracts/{name}.json").read_text())


def fill_in(document, place, right):
    """Copy the value at the JSON path `place` from the reference contract `right` into a draft."""
    *parents, last = place.split("/")
    for part in parents:
        document, right = (node[int(part) if isinstance(node, list) else part] for node in (document, right))
    last = int(last) if isinstance(document, list) else last
    document[last] = right.get(last, document[last]) if isinstance(right, dict) else right[last]


@pytest.mark.parametrize("name", UPSTREAM)
def test_draft_contract_of_an_upstream_model_passes_the_check_once_completed(tmp_path, name):
    """Answering the draft's open questions is enough for it to pass `heimdall model check`."""
    right = UPSTREAM[name]()
    found = drafted(tmp_path, right.graph, known_of(name))
    stated = right.document()
    stated["uncertainty"] |= {"unit": None}
    for place in (*found.missing, *found.unsure, "golden"):
        fill_in(found.document, place, stated)
    del found.document["card"]
    (tmp_path / "contract.json").write_text(json.dumps(found.document))
    report = examined(Candidate(name, tmp_path / "model.onnx", tmp_path / "contract.json"), 4)
    assert [f for f in report.findings if f.state is State.WRONG] == []
    # These stand-in models give no fix when no receiver has a signal, which only merits a warning.
    warned = [f.found for f in report.findings if f.what == "answers" and f.state is State.NOTE]
    assert len(warned) == (name != "localization_net")
    assert all("no receiver detects a signal" in found for found in warned)


@pytest.mark.parametrize(
    ("name", "missing"),
    [
        ("localization_net", set()),
        ("heimdall_net", {"inputs/iq_data/length", "measurement/signal_above_db"}),
        (
            "triangulation_model",
            {"inputs/receiver_features/columns", "position/scale", "position/offset", "measurement/signal_above_db"},
        ),
    ],
)
def test_draft_from_an_example_asks_only_for_training_specific_values(tmp_path, name, missing):
    """A contract drafted from an example asks only for values that depend on how the model was trained.

    All other values are copied from the example contract or read from the ONNX graph.
    """
    found = drafted(tmp_path, UPSTREAM[name]().graph, known_of(name))
    assert set(found.missing) == missing
    assert {"sample_rate", "area"} <= set(found.unsure)
    assert found.document["receivers"]["set"]["max"] == (3 if name == "localization_net" else 10)


def test_preset_derives_the_columns_that_repeat_other_values(tmp_path):
    """This network scales the receivers' positions as it does its target."""
    onnx.save(UPSTREAM["triangulation_model"]().graph, tmp_path / "model.onnx")
    values = {"position/offset": [10, 20], "position/scale": [300, 400], "measurement/signal_above_db": 9}
    stated = Stated(Preset.TRIANGULATION_MODEL, values=values)
    _, found = draft_contract(Candidate("it", tmp_path / "model.onnx", None), None, stated)
    assert found.missing == {}
    assert found.document["inputs"]["receiver_features"]["columns"][3:] == [
        {"name": "north_m", "offset": 10, "scale": 300},
        {"name": "east_m", "offset": 20, "scale": 400},
        {"name": "signal_present", "threshold_db": 9},
    ]


def test_example_contract_is_matched_to_renamed_tensors(tmp_path):
    """Inputs and outputs are recognised by their properties, and questions use the graph's names."""
    graph = onnx.ModelProto()
    graph.CopyFrom(UPSTREAM["triangulation_model"]().graph)
    text = graph.SerializeToString()
    for old, new in [(b"receiver_features", b"x_receiver_inputs"), (b"signal_mask", b"hidden_mask")]:
        assert len(old) == len(new)
        text = text.replace(old, new)
    graph.ParseFromString(text)
    found = drafted(tmp_path, graph, known_of("triangulation_model"))
    assert [found.document["inputs"][name]["feature"] for name in ("x_receiver_inputs", "hidden_mask")] == [
        "receiver_features",
        "receiver_mask",
    ]
    assert found.document["inputs"]["hidden_mask"]["of"] == "signals"
    assert "inputs/x_receiver_inputs/columns" in found.missing


def test_values_that_cannot_be_read_from_the_graph_are_null_in_the_draft_contract(tmp_path):
    """Tensor names do not reveal how a model was trained, so those settings become open questions."""
    found = drafted(tmp_path, UPSTREAM["localization_net"]().graph)
    mel = found.document["inputs"]["mel_spectrogram"]
    reported = {key for key, value in mel.items() if value is not None}
    assert reported == {"feature", "dtype", "axes", "n_mels", "frames", "floor", "normalise", "receiver_padding"}
    assert (mel["floor"], mel["normalise"]) == ({"kind": None, "value": None}, {"kind": None})
    assert mel["frames"] == {"count": 32, "place": None, "pad": None}
    assert (found.document["level"], found.document["position"]["frame"]) == (None, None)
    assert found.document["receivers"]["min_present"] == 3, "without a mask, the graph needs every row"
    assert {"uncertainty/unit", "uncertainty/axes"} <= set(found.unsure)
    with pytest.raises(ValidationError):
        ModelContract.model_validate(found.document)


def test_each_open_question_is_reported_once(tmp_path):
    """Several unfilled columns of one input produce a single question."""
    found = drafted(tmp_path, family("heimdall_net").graph)
    (tmp_path / "contract.json").write_text(json.dumps(found.document))
    report = examined(Candidate("heimdall_net", tmp_path / "model.onnx", tmp_path / "contract.json"), 2)
    requested = [f.cure for f in report.findings if f.what == "contract" and f.state is State.WRONG]
    assert len(set(requested)) == len(requested) == len(found.missing)
    columns = next(f for f in report.findings if f.figures.get("place") == "inputs/features/columns")
    assert columns.found == "inputs/features/columns (6 fields) is not filled in"


def test_receiver_axis_is_identified_by_the_mask_size(tmp_path):
    """The axis whose length matches the mask is taken as the receiver axis, in any position."""
    found = drafted(tmp_path, family("slot_net").graph).document
    spectrogram = found["inputs"]["spectrogram"]
    assert spectrogram["axes"] == ["batch", "mel", "frame", "receiver"]
    assert (spectrogram["n_mels"], spectrogram["frames"]["count"]) == (32, 24)
    assert found["receivers"]["set"]["max"] == 7
    assert found["uncertainty"] == {"output": "factor", "kind": "cholesky", "of": "axis"}
    assert found["confidence"] == {"output": "confidence"}


def test_scikit_learn_output_named_variable_is_the_position(tmp_path):
    """The output name "variable" is not mistaken for a variance, and the draft asks for a constant sigma."""
    features = helper.make_tensor_value_info("X", TensorProto.FLOAT, [None, 4, 2])
    position = helper.make_tensor_value_info("variable", TensorProto.FLOAT, [None, 2])
    mean = helper.make_node("ReduceMean", ["X"], ["variable"], axes=[1], keepdims=0)
    found = drafted(tmp_path, helper.make_model(helper.make_graph([mean], "g", [features], [position])))
    assert found.document["position"]["output"] == "variable"
    assert "constant uncertainty" in found.missing["uncertainty/sigma_m"]


def test_the_demo_model_is_drafted_from_its_graph():
    """The demo model's graph gives a draft contract with 16 receivers, 31 bands and a float mask.

    The draft asks the user how to interpret the mask input and the position output.
    """
    found = draft(read_onnx(DEMO))
    mel, mask = found.document["inputs"]["log_mel"], found.document["inputs"]["receiver_mask"]
    assert (mel["feature"], mel["n_mels"], mel["frames"]["count"]) == ("log_mel", 31, 31)
    assert (mask["feature"], mask["dtype"], mask["true_means"]) == ("receiver_mask", "float32", None)
    assert found.document["receivers"]["set"]["max"] == 16
    assert {"inputs/receiver_mask/true_means", "position/frame", "position/axes"} <= set(found.missing)


@pytest.mark.parametrize("name", [*SET_FAMILIES, "slot_net"])
def test_check_command_reports_exactly_the_open_questions_of_a_draft_contract(tmp_path, name):
    """`model check` repeats the draft's questions for all nulls, and asks nothing else."""
    found = drafted(tmp_path, family(name).graph)
    (tmp_path / "contract.json").write_text(json.dumps(found.document))
    report = examined(Candidate(name, tmp_path / "model.onnx", tmp_path / "contract.json"), 2)
    open_ = [f for f in report.findings if f.what == "contract" and f.state is State.WRONG]
    assert all("is not filled in" in f.found for f in open_), open_
    places = {f.figures["place"] for f in open_}
    assert places == set(found.missing)
    assert all(f.cure in found.missing.values() for f in open_)
    assert bool(places) == bool(found.missing)


@pytest.mark.parametrize(
    ("name", "dtype", "shape", "feature", "axes"),
    [
        ("spectra", "float32", ("b", "r", 64, 20), "log_mel", ["batch", "receiver", "mel", "frame"]),
        ("x", "float32", ("b", "r", 64, 20), "log_mel", ["batch", "receiver", "mel", "frame"]),
        ("mel", "float32", ("b", 64, 20), "log_mel", ["batch", "mel", "frame"]),
        ("x", "float32", ("b", "r", 2, 1024), "iq", ["batch", "receiver", "iq", "sample"]),
        ("x", "float32", ("b", "r", 1024, 2), "iq", ["batch", "receiver", "sample", "iq"]),
        ("iq", "float32", ("b", 2, 1024), "iq", ["batch", "iq", "sample"]),
        ("x", "float32", ("b", 2, 1024), "iq", ["batch", "iq", "sample"]),
        ("x", "float32", ("b", 2, 5, 1024), "iq", ["batch", "iq", "receiver", "sample"]),
        ("x", "float32", ("b", 2, 2, 1024), "iq", ["batch", "receiver", "iq", "sample"]),
        ("x", "float32", ("b", 1024, 5, 2), "iq", ["batch", "sample", "receiver", "iq"]),
        ("x", "float32", ("b", 6, 2000), None, None),
        ("x", "float32", ("b", 2000, 6), None, None),
        ("iq", "float32", ("b", 6, 2000), None, None),
        ("x", "float32", ("b", 64, 30), "receiver_features", ["batch", "receiver", "column"]),
        ("features", "float32", ("b", "r", 6), "receiver_features", ["batch", "receiver", "column"]),
        ("positions", "float32", ("b", "r", 3), "receiver_positions", ["batch", "receiver", "column"]),
        ("padding", "bool", ("b", "r"), "receiver_mask", ["batch", "receiver"]),
        ("active", "float32", ("b", "r"), "receiver_mask", ["batch", "receiver"]),
        ("station", "int64", ("b", "r"), "receiver_ids", ["batch", "receiver"]),
        ("temperature", "float32", ("b",), None, None),
    ],
)
def test_features_are_guessed_by_name_rank_and_type(name, dtype, shape, feature, axes):
    """An input's feature is guessed from its name first and its shape second, or else left as a question."""
    file = OnnxFile(inputs=[Tensor(name, dtype, shape)], outputs=[Tensor("position", "float32", ("b", 2))])
    found = draft(file)
    assert found.document["inputs"][name]["feature"] == feature
    assert found.document["inputs"][name].get("axes") == axes
    assert ("choose the feature `iq`" in found.missing.get(f"inputs/{name}/feature", "")) == (feature is None)


@pytest.mark.parametrize(("name", "size"), [("xyz", 3), ("scores", 900), ("linear", 4)])
def test_only_output_is_never_taken_for_the_uncertainty_or_the_confidence(name, size):
    """Even if it cannot be the position yet, the draft asks for that, and for a constant sigma."""
    found = draft(OnnxFile([Tensor("x", "float32", ("b", 3, 2, 512))], [Tensor(name, "float32", ("b", size))]))
    assert found.document["uncertainty"] == {"kind": "constant", "sigma_m": None}
    assert found.document["confidence"] is None
    assert {"position/output", "uncertainty/sigma_m"} <= set(found.missing)


def test_templates_constant_sigma_does_not_replace_the_graphs_own_uncertainty(tmp_path):
    """Every ellipse would otherwise be that of another model."""
    known = known_of("localization_net") | {"uncertainty": {"kind": "constant", "sigma_m": 10_000}}
    graph = UPSTREAM["localization_net"]().graph
    assert drafted(tmp_path, graph, known).document["uncertainty"] == drafted(tmp_path, graph).document["uncertainty"]


def test_check_repeats_the_question_for_the_constant_sigma(tmp_path):
    """The template's uncertainty output is not taken over, because this graph has none."""
    graph = onnx.ModelProto()
    graph.CopyFrom(UPSTREAM["localization_net"]().graph)
    del graph.graph.output[1]
    found = drafted(tmp_path, graph, known_of("localization_net"))
    (tmp_path / "contract.json").write_text(json.dumps(found.document))
    report = examined(Candidate("m", tmp_path / "model.onnx", tmp_path / "contract.json"), 2)
    (finding,) = [f for f in report.findings if f.state is State.WRONG]
    assert (finding.found, finding.cure) == ("uncertainty/sigma_m is not filled in", *found.missing.values())


@pytest.mark.parametrize(
    ("outputs", "kind", "requested"),
    [
        ([("position", 2), ("log_variance", 1)], "log_variance", False),
        ([("xy", 2), ("chol", 3)], "cholesky", False),
        ([("location", 2), ("sigma", 2)], "sigma", False),
        ([("position", 2), ("uncertainty", 2)], None, True),
        ([("out", 2)], "constant", False),
        ([("correlation_head", 2)], "constant", False),
        ([("position", 2), ("heat_map", 900)], "constant", False),
    ],
)
def test_outputs_are_guessed_by_name_and_size(outputs, kind, requested):
    """The draft infers the kind of an uncertainty output from its name, or else asks the user."""
    file = OnnxFile(
        inputs=[Tensor("mel", "float32", ("b", 4, 8, 8))],
        outputs=[Tensor(name, "float32", ("b", size)) for name, size in outputs],
    )
    found = draft(file)
    assert found.document["position"]["output"] == outputs[0][0]
    assert found.document["uncertainty"]["kind"] == kind
    assert ("uncertainty/kind" in found.missing) == requested
    assert ("uncertainty/sigma_m" in found.missing) == (kind == "constant")


def test_draft_contains_only_valid_contract_keys(tmp_path):
    """Open questions are stored in the model card, so nothing has to be removed from a completed draft."""
    document = UPSTREAM["localization_net"]().document()
    found = drafted(tmp_path, UPSTREAM["localization_net"]().graph, known_of("localization_net")).document
    assert ModelContract.model_validate(found | {"golden": document["golden"]}).card["open_questions"]


@given(
    st.recursive(
        st.none() | st.integers() | st.sampled_from(["iq", "log_mel", "x", "max"]),
        lambda inner: (
            st.lists(inner, max_size=3)
            | st.dictionaries(
                st.sampled_from(
                    [
                        "inputs",
                        "receivers",
                        "set",
                        "max",
                        "position",
                        "uncertainty",
                        "output",
                        "card",
                        "open_questions",
                        "mel_spectrogram",
                        "feature",
                        "frames",
                        "count",
                        "inputs/mel_spectrogram/n_fft",
                        "inputs/other/0",
                        "level",
                    ]
                ),
                inner,
                max_size=5,
            )
        ),
        max_leaves=12,
    )
)
def test_drafting_works_with_an_arbitrary_template(known):
    """Any JSON that `is_draft` accepts yields a draft whose model card lists its open questions."""
    file = OnnxFile(
        inputs=[Tensor("mel_spectrogram", "float32", ("b", 3, 8, 8))], outputs=[Tensor("position", "float32", ("b", 2))]
    )
    if is_draft(known):
        found = draft(file, known)
        assert found.document["card"]["open_questions"] == found.missing | found.unsure


def test_editing_a_draft_does_not_modify_its_template(tmp_path):
    """A draft shares no mutable data with the example contract that it was built from."""
    known, again = known_of("triangulation_model"), known_of("triangulation_model")
    first = drafted(tmp_path, UPSTREAM["triangulation_model"]().graph, known)
    first.document["position"]["metres_per_degree"][0] = 0
    first.document["inputs"]["receiver_features"]["columns"].clear()
    assert known == again


def test_contract_can_be_drafted_for_a_graph_without_tensor_shapes(tmp_path):
    """An input of unknown rank is drafted with its feature left open."""
    values = [helper.make_tensor_value_info(name, TYPES["float32"], None) for name in ("x", "position")]
    node = helper.make_node("Identity", ["x"], ["position"])
    model = helper.make_model(helper.make_graph([node], "g", values[:1], values[1:]))
    assert drafted(tmp_path, model).document["inputs"]["x"]["feature"] is None


@pytest.mark.parametrize(
    "tensor",
    [
        Tensor("serving/iq:0", "float32", ("batch", "receiver", 2, 1024)),
        Tensor("lengths", "int64", ("batch",)),
        Tensor("training", "bool", ()),
    ],
    ids=str,
)
def test_contract_can_be_drafted_for_unusual_input_names_and_shapes(tensor):
    """Names with slashes, as in TensorFlow, and inputs without a receiver axis get a draft with questions."""
    drafted = draft(OnnxFile([tensor], [Tensor("position", "float32", ("batch", 2))]))
    assert tensor.name in drafted.document["inputs"]
    assert drafted.missing


def test_question_about_input_columns_lists_all_valid_column_names():
    """The question lists all valid column names, including the time-of-arrival columns."""
    file = OnnxFile([Tensor("features", "float32", ("batch", 8, 3))], [Tensor("position", "float32", ("batch", 2))])
    asked = set(re.findall(r"\w+", draft(file).missing["inputs/features/columns"]))
    assert asked >= set(get_args(ColumnName))


def test_separate_outputs_for_latitude_and_longitude_get_the_advice_to_join_them():
    """No contract can describe such a network."""
    outputs = [Tensor(name, "float32", ("batch", 1)) for name in ("lat", "lon")]
    drafted = draft(OnnxFile([Tensor("features", "float32", ("batch", 8, 3))], outputs))
    assert "join them into one output" in drafted.missing["position/output"]

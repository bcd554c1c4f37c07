"""Tests of each check in `heimdall model check`, with passing and failing models."""

import json

import onnx
import pytest

from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model.files import file_digest
from heimdall_apps.cli.commands.model.check.command import Conditions, examine_in_child
from heimdall_apps.cli.commands.model.inputs import Candidate
from heimdall_apps.cli.console.finding import State
from tests.support.ballast import with_ballast
from tests.support.checked_models import (
    changed,
    examined,
    failures,
    one_item_only,
    only,
    proven,
    report_on,
    second_input,
    statuses,
    unknown_operator,
)
from tests.support.checkout import ROOT
from tests.support.deadly_graphs import endless, greedy
from tests.support.graphs import LINEAR, Shape, contract, mask_input, mel_input, record, tensor_golden, write
from worker.runtime.child import ChildLimits

LIMITS = ChildLimits(120.0, 4 * 1024**3)
DEADLY = ROOT / "tests/support" / "deadly"
ALL = {"file", "contract", "graph", "runtime", "features", "golden", "answers"}
ALL |= {"position", "uncertainty", "resolution", "batch", "timing", "worker"}


def test_a_good_model_passes_every_check(tmp_path):
    """The report lists every check with the status "ok"."""
    report = report_on(tmp_path)
    assert statuses(report) == dict.fromkeys(ALL, "ok"), report.findings
    assert report.facts["digest"] == file_digest(tmp_path / "model.onnx")
    assert report.facts["opset"] == 17
    assert only(report, "batch").figures["items"] == 32
    assert set(only(report, "timing").figures["run_ms"]) == {"1", "2", "4"}


def test_expected_outputs_of_time_of_arrival_golden_vectors_must_not_have_a_batch_axis(tmp_path):
    """Only golden vectors given as raw tensors have a batch axis in their expected outputs."""
    graph = onnx.load(BUILTIN)
    document = json.loads(graph.metadata_props[0].value)
    golden = next(vector for vector in document["golden"] if "arrivals" in vector)
    document["golden"] = [golden | {"expected": {name: [values] for name, values in golden["expected"].items()}}]
    graph.metadata_props[0].value = json.dumps(document)
    onnx.save(graph, tmp_path / "m.onnx")
    report = examined(Candidate("m", tmp_path / "m.onnx", None), 1)
    assert any("without a batch axis" in finding.cure for finding in report.findings if finding.state is State.WRONG)


def test_positions_are_not_called_ok_if_nothing_checked_them():
    """A timing model has no area to check its fixes against, so swapped axes would go unnoticed."""
    finding = only(examined(Candidate("m", BUILTIN, None), 1), "position")
    assert finding.state is State.SKIPPED
    assert "heimdall evaluate" in finding.found


def in_child(directory, max_batch=2, limits=LIMITS):
    """Check a model in a child process."""
    found = Candidate("m", directory / "model.onnx", directory / "contract.json")
    return examine_in_child(found, Conditions(max_batch, limits))


def test_model_that_crashes_the_process_is_reported(tmp_path, monkeypatch):
    """The report keeps the earlier findings and names the check during which the process died."""
    write(tmp_path, inside="deadly", beside=proven())
    monkeypatch.setenv("PYTHONPATH", str(DEADLY))
    report = in_child(tmp_path)
    ((check, found),) = failures(report)
    assert check == "process"
    assert "SIGSEGV" in found
    assert "runtime" in found
    assert statuses(report)["contract"] == "ok"


@pytest.mark.slow
def test_features_that_exceed_the_memory_limit_are_reported(tmp_path):
    """The message gives the required memory and the limit, without a traceback."""
    frames = {"count": 200_000_000}
    document = contract(inputs={"mel": mel_input(frames=frames), "mask": mask_input()}, golden=[tensor_golden()])
    write(tmp_path, Shape(mel_shape=("batch", 3, 8, "frames")), beside=document)
    [(check, found)] = failures(in_child(tmp_path))
    assert check == "process"
    assert "needs more than 4096 MiB of memory: Unable to allocate" in found
    assert "File" not in found


@pytest.mark.parametrize(
    ("change", "limits", "verdict"),
    [
        pytest.param(endless, ChildLimits(1.0, LIMITS.data_bytes), "does not finish within", marks=pytest.mark.slow),
        (greedy, LIMITS, "alloc"),
    ],
)
@pytest.mark.slow
def test_model_that_exceeds_time_or_memory_limits_fails(tmp_path, change, limits, verdict):
    """An infinite loop and a 100 GB tensor are stopped by the child process's limits and reported."""
    changed(tmp_path, change=change)
    report = in_child(tmp_path, 2, limits)
    assert not report.passed
    assert any(verdict in found for _, found in failures(report)), failures(report)


@pytest.mark.parametrize("content", [b"", b"no model at all", b"\x08\x08"], ids=["empty", "text", "no graph"])
def test_file_that_is_not_onnx_fails(tmp_path, content):
    """The file check fails, and the checks that depend on it are skipped."""
    (tmp_path / "m.onnx").write_bytes(content)
    report = examined(Candidate("m", tmp_path / "m.onnx", None), 4)
    assert failures(report)[0][0] == "file"
    assert {statuses(report)[name] for name in ("graph", "runtime", "golden", "worker")} == {"skip"}


def test_a_truncated_model_fails(tmp_path):
    """A model file fails the check wherever it is truncated."""
    report_on(tmp_path)
    path = tmp_path / "model.onnx"
    whole = path.read_bytes()
    for length in range(1, len(whole), 7):
        path.write_bytes(whole[:length])
        report = examined(Candidate("m", path, tmp_path / "contract.json"), 2)
        assert not report.passed, length


def test_external_weights_count_towards_the_size_and_the_digest(tmp_path):
    """The model passes with its weights in a file of their own, and a change of that file changes its digest."""
    report_on(tmp_path, change=with_ballast(64))
    model = onnx.load(tmp_path / "model.onnx")
    onnx.save(model, tmp_path / "split.onnx", save_as_external_data=True, location="weights.bin")
    found = Candidate("split", tmp_path / "split.onnx", tmp_path / "contract.json", weights=("weights.bin",))
    report, weights = examined(found, 4), tmp_path / "weights.bin"
    assert failures(report) == []
    assert report.facts["bytes"] == found.model.stat().st_size + weights.stat().st_size
    weights.write_bytes(weights.read_bytes() + b"\0")
    assert found.digest != report.facts["digest"]


def test_unsupported_operator_fails(tmp_path):
    """The finding quotes ONNX Runtime's error."""
    report = report_on(tmp_path, change=unknown_operator)
    assert failures(report)[0][0] == "runtime"
    assert "nobody" in failures(report)[0][1]


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("", "contract.json is empty"),
        ('{"version": "1",\n "level" dbm}', "line 2, column 10"),
        ("[]", "is not a JSON object"),
    ],
)
def test_contract_that_is_not_a_json_object_fails(tmp_path, text, found):
    """The message gives line and column of the JSON error."""
    [(check_name, output)] = failures(report_on(tmp_path, document=text))
    assert check_name == "contract"
    assert found in output


def test_a_model_without_contract_fails(tmp_path):
    """If a model has no contract, the error message suggests running `heimdall model init`."""
    report_on(tmp_path)
    report = examined(Candidate("m", tmp_path / "model.onnx", None), 4)
    finding = only(report, "contract")
    assert finding.state is State.WRONG
    assert "heimdall model init" in finding.cure


def test_every_contract_error_is_reported_with_its_json_path(tmp_path):
    """All validation errors are listed, except those from union variants that the author did not use."""
    document = contract(
        receivers={"slots": [{"id": "a", "geolocation": {"type": "Point", "coordinates": [200, 45]}}]},
        area=[5.0, 43.0, "east", 47.0],
        inputs={"log_mel": mel_input(n_fft=8, colour=1), "mask": {"feature": "masque"}},
        position={"output": "position", "frame": "enu_m", "origin": "middle", "axes": ["north", "east"]},
    )
    places = {f.figures["place"] for f in report_on(tmp_path, document=document).findings if "place" in f.figures}
    assert places == {
        "receivers/slots/0/geolocation/coordinates/0",
        "area/2",
        "inputs/log_mel/n_fft",
        "inputs/log_mel/colour",
        "inputs/mask",
        "position/origin",
    }


def test_unfilled_draft_field_is_reported_with_its_question(tmp_path):
    """For a contract field that is still null, the report repeats the draft's question about that field."""
    card = {"open_questions": {"inputs/mel/hop": "distance between frames in samples"}}
    document = contract(inputs={"mel": mel_input(hop=None), "mask": mask_input()}, card=card)
    finding = only(report_on(tmp_path, document=document), "contract")
    assert (finding.found, finding.cure) == ("inputs/mel/hop is not filled in", "distance between frames in samples")


def test_leftover_draft_questions_in_a_complete_contract_give_a_warning(tmp_path):
    """Questions left over from a draft cause only a warning if all the contract's fields are filled in."""
    report = report_on(tmp_path, document=proven(card={"open_questions": {"area": "where?"}}))
    assert report.passed
    assert "about area" in report.findings[2].found
    assert report.findings[2].state is State.NOTE


@pytest.mark.parametrize(
    ("shape", "changes", "found"),
    [
        (Shape(mel="spectrum"), {}, "the graph has no input 'mel'"),
        (
            Shape(mel="spectrum"),
            {},
            "the contract does not describe the graph's input spectrum float32 [batch, 3, 8, 4]",
        ),
        (Shape(mel_type=onnx.TensorProto.DOUBLE), {}, "inputs/mel/dtype is float32, but the graph takes float64"),
        (
            Shape(mel_shape=("batch", 3, 8)),
            {},
            "inputs/mel/axes has 4 entries (batch, receiver, mel, frame), but the graph takes",
        ),
        (
            Shape(mel_shape=("batch", 3, 16, 4)),
            {},
            "the axis `mel` has the size 16 in the graph, but 8 in the contract",
        ),
        (
            Shape(mel_shape=("batch", 3, 8, 9)),
            {},
            "the axis `frame` has the size 9 in the graph, but 4 in the contract",
        ),
        (
            LINEAR,
            {"receivers": {"set": {"max": 2}}},
            "the axis `receiver` has the size 3 in the graph, but 2 in the contract",
        ),
        (LINEAR, {"uncertainty": {"output": "sigma", "kind": "sigma"}}, "'sigma', but the graph has no such output"),
        (
            LINEAR,
            {"uncertainty": {"output": "uncertainty", "kind": "cholesky"}},
            "2 numbers per item, but must have 3",
        ),
        (LINEAR, {"confidence": {"output": "uncertainty"}}, "2 numbers per item, but must have 1"),
        (Shape(position_columns=4), {}, "the output for the position has 4 numbers"),
    ],
)
def test_contract_that_does_not_match_its_graph_fails(tmp_path, shape, changes, found):
    """Names, types, ranks, fixed dimensions and components are compared; each difference has its own line."""
    report = report_on(tmp_path, shape, contract(**changes))
    graph = [output for name, output in failures(report) if name == "graph"]
    assert any(found in output for output in graph), graph
    assert statuses(report)["golden"] == "skip"


def test_several_differences_are_reported_at_once(tmp_path):
    """All mismatches are listed together, so that a single re-export can fix them."""
    report = report_on(tmp_path, Shape(mel_type=onnx.TensorProto.DOUBLE, position_columns=4), contract())
    assert len(failures(report)) == 2


@pytest.mark.parametrize(
    ("change", "found"), [(one_item_only, "fixed batch of 1"), (second_input, "does not describe the graph's input")]
)
def test_fixed_batch_size_or_undeclared_input_fails(tmp_path, change, found):
    """A fixed batch size and an input missing from the contract are detected without running the model."""
    [(name, output)] = failures(report_on(tmp_path, change=change))
    assert name == "graph"
    assert found in output


@pytest.mark.parametrize(
    ("changes", "found"),
    [
        ({"inputs": {"mel": mel_input(fmax=30_000), "mask": mask_input()}}, "must be in ascending order, and within"),
        ({"area": {"type": "Polygon", "coordinates": [[[0, 0], [1, 1]]]}}, "area is not a polygon"),
    ],
    ids=["band beyond the rate", "area of two points"],
)
def test_features_that_cannot_be_computed_fail(tmp_path, changes, found):
    """Impossible bands and invalid areas are found from the contract alone."""
    [(name, output)] = failures(report_on(tmp_path, document=contract(**changes)))
    assert name == "features"
    assert found in output


def test_empty_mel_filters_are_a_warning(tmp_path):
    """Mel filters that contain no frequency bin cause a warning, but a worker still accepts the model."""
    inputs = {"mel": mel_input(mel_scale="htk", fmin=-1000, fmax=1000), "mask": mask_input()}
    report = report_on(tmp_path, document=proven(inputs=inputs))
    assert statuses(report) == dict.fromkeys(ALL, "ok") | {"features": "warn"}
    assert "4 of 8 mel filters contain no frequency bin (the first is number 1)" in only(report, "features").found


def test_version_needs_no_digest_before_its_first_validation(tmp_path):
    """Workers record it themselves."""
    assert failures(report_on(tmp_path, version=record(None))) == []


def test_wrong_digest_fails(tmp_path):
    """A wrong model digest is reported as a failure, and the other checks still run."""
    report = report_on(tmp_path, version=record("sha256:" + "0" * 64))
    assert [name for name, _ in failures(report)] == ["digest", "worker"]
    assert statuses(report)["batch"] == "ok"


def test_report_is_json_serialisable(tmp_path):
    """The JSON report contains the verdict, the file size and an entry for every check."""
    document = json.loads(json.dumps(report_on(tmp_path).document()))
    assert document["passed"] is True
    assert {entry["check"] for entry in document["checks"]} == ALL
    assert document["bytes"] == (tmp_path / "model.onnx").stat().st_size

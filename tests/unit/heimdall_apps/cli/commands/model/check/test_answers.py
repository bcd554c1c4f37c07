"""Tests of the output checks of `heimdall model check`: golden vectors, synthetic recordings and batching."""

import numpy as np
import pytest
from onnx import TensorProto, helper

from heimdall_apps.cli.console.finding import State
from tests.support.checked_models import (
    ABSOLUTE,
    against_the_batch,
    failures,
    nan_in_silence,
    only,
    proven,
    report_on,
    statuses,
)
from tests.support.deadly_graphs import add_constants, before_column
from tests.support.graphs import Shape, contract, iq_golden, tensor_golden


def test_model_without_golden_vectors_fails(tmp_path):
    """The check fails because workers reject a model that has no golden vectors."""
    names = [name for name, _ in failures(report_on(tmp_path, document=contract()))]
    assert names == ["golden", "worker"]


@pytest.mark.parametrize(
    ("golden", "found"),
    [
        (
            {"expected": {"position": [[45.1, 7.6]], "uncertainty": [[0.01, 0.02]]}},
            "times the tolerance (output: position)",
        ),
        ({"expected": {"position": [45.0, 7.6]}}, "the output has the shape [1, 2], but the expected output has [2]"),
        ({"expected": {"position": [["north", 7.6]]}}, "not a rectangular array of numbers"),
        ({"expected": {"where": [[45.0, 7.6]]}}, "golden[0] cannot be run"),
        ({"expected": {}}, "golden[0]"),
        ({"tensors": {"mask": [[True]]}}, "golden[0] cannot be run"),
    ],
)
def test_golden_vector_mismatch_fails(tmp_path, golden, found):
    """The check fails if a model's output differs from its golden vector.

    The report gives the deviation as a multiple of the tolerance. It also lists values that cannot be compared.
    """
    document = contract(golden=[tensor_golden() | ABSOLUTE | golden])
    output = [output for name, output in failures(report_on(tmp_path, document=document)) if name == "golden"]
    assert any(found in message for message in output), output


def test_golden_recording_that_is_not_a_valid_job_fails(tmp_path):
    """A golden recording is validated like a job."""
    document = contract()
    vector = iq_golden(document)
    vector["sigmf"]["global"]["core:sample_rate"] = 1e6
    output = failures(report_on(tmp_path, document=document | {"golden": [vector]}))[0][1]
    assert "golden[0] cannot be run: the model needs a sample rate of 48000 Hz" in output


def test_deviation_from_a_golden_vector_is_reported_even_if_it_is_within_tolerance(tmp_path):
    """If a golden vector passes, the report gives its deviation as a fraction of the tolerance."""
    vector = tensor_golden() | ABSOLUTE
    vector["expected"]["position"][0][0] += 5e-5
    finding = report_on(tmp_path, document=contract(golden=[vector])).findings[5]
    assert finding.what == "golden"
    assert finding.state is State.WELL
    assert finding.figures["deviation_of_tolerance"]["position"] == pytest.approx(0.5, abs=0.05)


def test_golden_vector_tolerance_equivalent_to_kilometres_gives_a_warning(tmp_path):
    """The check warns if the tolerance of a golden vector amounts to kilometres.

    This happens when a relative tolerance is applied to absolute coordinates, and is too loose to validate a model.
    """
    report = report_on(tmp_path, document=contract(golden=[tensor_golden()]))
    warned = [f.found for f in report.findings if f.state is State.NOTE]
    assert report.passed
    assert any("golden[0] has a tolerance of 5" in found and "km" in found for found in warned), warned
    assert any("no golden vector has a recording" in found for found in warned), warned


def test_model_that_outputs_nan_fails(tmp_path):
    """The message names each recording and the output with NaN."""
    report = report_on(tmp_path, Shape(position=(float("nan"), 7.6)), contract())
    finding = next(f for f in report.findings if f.what == "answers")
    assert "the model's position is not finite" in finding.found
    assert "not finite: position" in finding.cure
    assert len(finding.figures["items"]) == 32
    assert {statuses(report)[name] for name in ("position", "uncertainty", "batch")} == {"skip"}


def test_model_that_outputs_nan_for_silence_fails(tmp_path):
    """A model that outputs NaN for silence fails, and the report names only the two silent test recordings."""
    report = report_on(tmp_path, change=nan_in_silence)
    [(name, output)] = failures(report)
    assert name == "answers"
    assert "not finite for 2 of 32 test recordings: silence, 1 receiver; silence, 3 receivers" in output


@pytest.mark.parametrize(
    ("uncertainty", "kind"),
    [((0.0, 0.01), "sigma"), ((-1.0, 1.0), "variance"), ((1.0, 1.0, 1.0), "sigma_rho"), ((1.0, 0.5, 0.0), "cholesky")],
)
def test_a_covariance_that_is_not_positive_definite_fails(tmp_path, uncertainty, kind):
    """The check fails if a model outputs a covariance that is not positive definite.

    Zero or negative uncertainties and fully correlated errors do not define an ellipse.
    """
    shape = Shape(uncertainty=uncertainty)
    document = proven(shape, uncertainty={"output": "uncertainty", "kind": kind})
    found = failures(report_on(tmp_path, shape, document))
    assert [name for name, _ in found] == ["golden", "answers"]
    assert all("not positive definite" in output for _, output in found)


def test_model_that_outputs_a_confidence_above_1_fails(tmp_path):
    """A confidence must be between 0 and 1."""
    shape = Shape(confidence=1.5)
    document = proven(shape, confidence={"output": "confidence"})
    assert "confidence is not within 0..1" in failures(report_on(tmp_path, shape, document))[0][1]


def test_model_that_raises_on_loud_signals_fails(tmp_path):
    """A model that raises on strong signals fails, and the report names only the affected test recordings."""
    shape = Shape(fails_above=-10.0)
    finding = next(f for f in report_on(tmp_path, shape).findings if f.what == "answers")
    assert finding.state is State.WRONG
    assert "these also fail alone: loud noise" in finding.cure


def test_model_that_supports_only_small_batches_fails(tmp_path):
    """If a model fails only on large batches, the error says that each batch item works on its own."""
    report = report_on(tmp_path, Shape(fails_from_batch=8), max_batch=32)
    finding = next(f for f in report.findings if f.what == "answers")
    assert finding.state is State.WRONG
    assert "each item works when it is run alone" in finding.cure


def test_model_must_run_at_the_maximum_batch_size(tmp_path):
    """The check runs the largest batch that a worker would use."""
    report = report_on(tmp_path, Shape(fails_from_batch=64), max_batch=64)
    assert [name for name, _ in failures(report)] == ["timing", "worker"]
    assert "a batch of 64 fails" in failures(report)[0][1]


def test_model_whose_output_depends_on_its_batch_fails(tmp_path):
    """The finding gives the distance between a fix computed alone and the same fix computed in a batch."""
    document = proven()
    document["golden"] = [tensor_golden(level=0.0) | ABSOLUTE]
    report = report_on(tmp_path, document=document, change=against_the_batch)
    [(name, output)] = failures(report)
    assert name == "batch"
    assert "changes the positions by at most" in output
    assert only(report, "batch").figures["shift_m"] > 100
    assert "eval mode" in only(report, "batch").cure


def test_contract_that_rejects_every_job_fails(tmp_path):
    """If the contract's receivers lie far from its area, no job can ever be accepted."""
    slots = [{"id": f"rx{i}", "geolocation": {"type": "Point", "coordinates": [100 + 0.1 * i, 45]}} for i in range(3)]
    document = contract(receivers={"slots": slots, "min_present": 1}, golden=[tensor_golden() | ABSOLUTE])
    name, output = failures(report_on(tmp_path, document=document))[0]
    assert name == "answers"
    assert "would be refused (receiver_mismatch)" in output
    assert "km from the model's area" in output


def test_positions_outside_the_area_are_a_warning(tmp_path):
    """A position outside the contract's area may still be correct, so the check passes with a warning."""
    report = report_on(tmp_path, document=proven(area=[8.0, 45.5, 9.0, 46.0]))
    assert report.passed
    assert only(report, "position").state is State.NOTE
    assert "44." in only(report, "position").found
    golden = [f.found for f in report.findings if f.what == "golden" and f.state is State.NOTE]
    assert len(golden) == 1
    assert "golden[0] is located at 44." in golden[0]


def test_contract_without_a_geographic_area_gives_a_warning(tmp_path):
    """A contract without a geographic area gives a warning, because the output positions cannot be checked."""
    assert only(report_on(tmp_path, document=proven(area=None)), "position").state is State.NOTE


@pytest.mark.parametrize("sigma", [1e-7, 10.0])
def test_an_uncertainty_in_the_wrong_unit_is_a_warning(tmp_path, sigma):
    """A sigma of one centimetre or a thousand kilometres suggests that the unit is wrong."""
    report = report_on(tmp_path, Shape(uncertainty=(sigma, sigma)))
    finding = only(report, "uncertainty")
    assert finding.state is State.NOTE
    assert "implausible: check the unit" in finding.found


@pytest.mark.parametrize(
    ("changes", "sigma", "cause"),
    [
        ({}, 80.0, 'read as degrees, but may be in metres: if so, set uncertainty/unit to "m"'),
        ({}, 222.0, 'read as degrees, but may be in metres: if so, set uncertainty/unit to "m"'),
        ({"kind": "log_variance"}, 80.0, "read as the logarithm of a variance"),
        (
            {"unit": "m", "axes": ["east", "north"], "scale": 1e5},
            80.0,
            "read as metres: check uncertainty/kind, uncertainty/of and",
        ),
    ],
)
def test_an_ellipse_larger_than_the_earth_fails_with_its_likely_cause(tmp_path, changes, sigma, cause):
    """The check suggests the likely unit error, whether or not a worker would reject such a fix."""
    shape = Shape(uncertainty=(sigma, sigma))
    document = proven(shape, uncertainty={"output": "uncertainty", "kind": "sigma"} | changes)
    finding = only(report_on(tmp_path, shape, document), "uncertainty")
    assert finding.state is State.WRONG
    assert "larger than the Earth" in finding.found
    assert cause in finding.cure


@pytest.mark.parametrize(("sigma", "state", "cure"), [(80.0, State.WELL, ""), (0.001, State.NOTE, 'unit to "deg"')])
def test_millimetre_sigma_suggests_that_the_unit_is_degrees(tmp_path, sigma, state, cure):
    """With the unit "m", a sigma of 80 passes, while a sigma of 0.001 causes a warning."""
    shape = Shape(uncertainty=(sigma, sigma))
    stated = {"output": "uncertainty", "kind": "sigma", "unit": "m", "axes": ["east", "north"]}
    finding = only(report_on(tmp_path, shape, proven(shape, uncertainty=stated)), "uncertainty")
    assert (finding.state, finding.figures["greatest_m"]) == (state, pytest.approx(sigma))
    assert cure in (finding.cure or "")


def test_an_output_may_have_a_tolerance_of_its_own(tmp_path):
    """A per-output tolerance applies only to that output, both in the check and in a worker."""
    document = proven()
    for vector in document["golden"]:
        vector["expected"]["uncertainty"] = (1.05 * np.array(vector["expected"]["uncertainty"])).tolist()
    for loosened, failed in (("uncertainty", set()), ("position", {"golden", "worker"})):
        for vector in document["golden"]:
            vector["tolerances"] = {loosened: {"rtol": 0.1, "atol": 0}}
        assert {name for name, _ in failures(report_on(tmp_path, document=document))} == failed


def in_half_precision(output_type):
    """Return a graph edit that rounds positions to float16 and outputs them as `output_type`.

    Half-precision converters leave the outputs as float32 by default.
    """

    def change(model):
        next(node for node in model.graph.node if node.output[0] == "position").output[0] = "exact"
        model.graph.node.append(helper.make_node("Cast", ["exact"], ["half"], to=TensorProto.FLOAT16))
        model.graph.node.append(helper.make_node("Cast", ["half"], ["position"], to=output_type))
        model.graph.output[0].type.tensor_type.elem_type = output_type

    return change


@pytest.mark.parametrize("output_type", [TensorProto.FLOAT16, TensorProto.FLOAT])
@pytest.mark.parametrize(("sigma_deg", "status"), [(0.0027, "fail"), (0.03, "warn"), (0.3, "ok")])
def test_positions_rounded_too_coarsely_for_their_uncertainty_are_reported(tmp_path, output_type, sigma_deg, status):
    """The check detects output positions that are too coarsely rounded for their uncertainty.

    Near latitude 45°, consecutive float16 values are 3.5 km apart, which is too coarse for a 300 m error ellipse.
    """
    shape = Shape(uncertainty=(sigma_deg, sigma_deg))
    document = proven(shape)
    document["golden"] = [vector | {"atol": 0.05} for vector in document["golden"]]
    report = report_on(tmp_path, shape, document, change=in_half_precision(output_type))
    assert report.passed is (status != "fail")
    assert statuses(report)["resolution"] == status
    assert only(report, "resolution").figures["step_m"] == pytest.approx(3473, rel=0.01)


def quantised_dynamically(model):
    """Quantise with a scale that is computed from the whole batch."""
    before_column(
        model,
        helper.make_node("DynamicQuantizeLinear", ["safe"], ["bytes", "scale", "zero_point"]),
        helper.make_node("DequantizeLinear", ["bytes", "scale", "zero_point"], ["about"]),
        answer="about",
    )


def test_dynamically_quantised_model_gets_advice_specific_to_quantisation(tmp_path):
    """For a dynamically quantised model, the check suggests static quantisation or setting `max_batch`.

    Exporting the model in eval mode would not help in this case.
    """
    report = report_on(tmp_path, change=quantised_dynamically)
    assert [name for name, _ in failures(report)] == ["batch", "worker"]
    for text in (only(report, "batch").cure, only(report, "worker").found):
        assert ("static" in text, "max_batch" in text) == (True, True), text
    assert "eval mode" not in only(report, "batch").cure
    assert report_on(tmp_path, document=proven(max_batch=1), change=quantised_dynamically).passed


def test_position_shift_caused_by_batching_is_judged_relative_to_the_error_ellipse(tmp_path):
    """If batching moves a fix, the shift is judged relative to the error ellipse.

    A shift of a few metres is accepted along the major axis, but not along the minor axis.
    """
    reports = {}
    for name, sigmas in {"long": (0.001, 0.5), "across": (0.5, 0.001)}.items():

        def east_in_a_batch(model):
            next(node for node in model.graph.node if node.output[0] == "position").output[0] = "exact"
            add_constants(model, east=np.float32([[0, 1e-6]]))
            model.graph.node.extend(
                [
                    helper.make_node("Size", ["exact"], ["size"]),
                    helper.make_node("Cast", ["size"], ["count"], to=TensorProto.FLOAT),
                    helper.make_node("Mul", ["count", "east"], ["shift"]),
                    helper.make_node("Add", ["exact", "shift"], ["position"]),
                ]
            )

        reports[name] = report_on(tmp_path, Shape(uncertainty=sigmas), change=east_in_a_batch, max_batch=32)
    assert [statuses(report)["batch"] for report in reports.values()] == ["ok", "fail"]


def test_fixed_batch_size_is_said_to_disable_batching(tmp_path):
    """`register` runs the same check."""
    assert "jobs are not batched" in only(report_on(tmp_path, document=proven(max_batch=1)), "batching").found
    assert "batching" not in statuses(report_on(tmp_path))

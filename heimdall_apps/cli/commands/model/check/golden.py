"""Check that a model reproduces its golden vectors, and that their tolerances are tight enough."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors.jobs import JobError
from heimdall.inference.contract.document import Golden
from heimdall.inference.features.receiver_rows import AssignedCapture
from heimdall.inference.model.golden import fix_deviation, in_tolerances
from heimdall.inference.model.model import Model, Outputs
from heimdall.inference.model.outputs import Estimates
from heimdall.numerics.geo.wgs84 import metres_per_degree
from heimdall_apps.cli.commands.model.check.report import Report
from heimdall_apps.cli.commands.model.check.synthetic import Batch, metres, run_batch

CHECK: Final = "golden"
_LOOSE_M: Final = 1000.0
_MIDDLE_LATITUDE_DEG: Final = 45.0


def check_golden(model: Model, report: Report) -> None:
    """Run every golden vector, and report its deviation from the expected outputs."""
    vectors = model.contract.golden
    if not vectors:
        report.fail(
            CHECK,
            "there are no golden vectors, so the model's outputs cannot be compared with those from training",
            "add golden vectors with `heimdall model golden`, using the outputs of your training code (see "
            "docs/model-contract.md). Workers reject a model without them, unless HEIMDALL_REQUIRE_GOLDEN is false",
        )
    for index, golden in enumerate(vectors):
        _check(model, golden, f"golden[{index}]", report)
    if vectors and all(golden.body is None for golden in vectors):
        report.warn(
            CHECK,
            "no golden vector has a recording, so preprocessing is not tested",
            "add one from a recording with `heimdall model golden --add`",
        )


def golden_answers(model: Model) -> Iterator[tuple[Outputs, Estimates]]:
    """Yield the model's outputs and fix for each golden recording, skipping recordings that fail to run."""
    for golden in model.contract.golden:
        with suppress(JobError, RuntimeError, ValueError, TypeError, KeyError):
            if (item := model.reproduce(golden)[2]) is not None:
                yield run_batch(model, _alone(model, item))


def _alone(model: Model, item: AssignedCapture) -> Batch:
    return Batch(("golden",), model.features(item), (item.rows.origin,))


def _check(model: Model, golden: Golden, where: str, report: Report) -> None:
    try:
        outputs, _, item = model.reproduce(golden)
    except (JobError, RuntimeError, ValueError, TypeError, KeyError) as error:
        report.fail(
            CHECK,
            f"{where} cannot be run: {error}",
            "give the vector all the graph's inputs, or a recording like those in real jobs",
        )
        return
    deviations = {}
    for name in golden.expected:
        deviation = _deviation(outputs[name], name, golden, f"{where}, {name}", report)
        if deviation is None:
            return
        deviations[name] = deviation
    by_fix = fix_deviation(model, golden, item) if max(deviations.values(), default=0.0) > 1.0 else None
    if by_fix is not None and by_fix.is_acceptable:
        report.ok(CHECK, f"{where}: {by_fix}", deviation_of_tolerance=deviations)
    else:
        _judge(deviations, golden, where, report)
    _check_tolerance(model, golden, where, report)
    if item is not None:
        _check_place(model, _alone(model, item), where, report)


def _judge(deviations: dict[str, float], golden: Golden, where: str, report: Report) -> None:
    if not deviations:
        report.fail(CHECK, f"{where} has no expected outputs", "list them by output name in `expected`")
        return
    worst = max(deviations, key=lambda name: deviations[name])
    share = deviations[worst]
    amount = f"{100 * share:.2g} % of" if share <= 1.0 else f"{share:.3g} times"
    found = f"{where}: the largest deviation is {amount} the tolerance (output: {worst})"
    figures = {"deviation_of_tolerance": deviations}
    if share <= 1.0:
        report.ok(CHECK, found, **figures)
        return
    source = "a set of input tensors" if golden.tensors is not None else "a recording" if golden.body else "arrivals"
    tolerance = golden.tolerance(worst)
    report.fail(
        CHECK,
        f"{found}; the tolerance is rtol {tolerance.rtol:g}, atol {tolerance.atol:g}",
        f"the vector's input is {source}: check that the expected outputs come from this model and, unless the input "
        "is tensors, that the contract's preprocessing matches training",
        **figures,
    )


def _deviation(got: NDArray[np.generic], name: str, golden: Golden, where: str, report: Report) -> float | None:
    """Return the largest deviation from the expected output, as a multiple of the tolerance.

    If the arrays cannot be compared, report why and return None.
    """
    try:
        wanted = np.asarray(golden.expected[name], dtype=np.float64)
    except ValueError, TypeError:
        report.fail(CHECK, f"{where}: the expected output is not a rectangular array of numbers", "correct it")
        return None
    values = np.asarray(got, dtype=np.float64)
    if values.shape != wanted.shape:
        hint = "with their batch axis" if golden.tensors is not None else "for a single item, without a batch axis"
        report.fail(
            CHECK,
            f"{where}: the output has the shape {list(values.shape)}, but the expected output has {list(wanted.shape)}",
            f"write expected outputs {hint}",
        )
        return None
    return in_tolerances(values, wanted, golden.tolerance(name))


def _check_place(model: Model, recording: Batch, where: str, report: Report) -> None:
    """Check that a golden recording gives a fix inside the model's area."""
    try:
        _, fixes = run_batch(model, recording)
    except (RuntimeError, ValueError) as error:
        report.fail(
            CHECK, f"{where} gives no fix: {error}", "check the contract's position, uncertainty and confidence"
        )
        return
    if fixes.faults[0] is not None:
        report.fail(
            CHECK,
            f"{where} gives no fix: {fixes.faults[0]}",
            "check the contract's position, uncertainty and confidence",
        )
    elif model.admission.outside_area(fixes.latitude_deg, fixes.longitude_deg)[0]:
        report.warn(
            CHECK,
            f"{where} is located at {fixes.latitude_deg[0]:.4f}, {fixes.longitude_deg[0]:.4f}, outside the area",
            "compare the contract's position/frame, axes (order), scale and offset with training; in `area`, "
            "longitude comes before latitude",
        )


def _check_tolerance(model: Model, golden: Golden, where: str, report: Report) -> None:
    """Warn if a golden vector's position tolerance is too loose to catch errors.

    A relative tolerance on latitude and longitude easily amounts to kilometres.
    """
    position = model.contract.position
    if position.output not in golden.expected:
        report.warn(
            CHECK,
            f"{where} has no expected value for the output {position.output}, so the position is not tested",
            "add that output to `expected`",
        )
        return
    expected = np.abs(np.asarray(golden.expected[position.output], dtype=np.float64))
    tolerance = golden.tolerance(position.output)
    allowed = (tolerance.atol + tolerance.rtol * expected.reshape(-1, 2)) * np.abs(position.scale) * _unit_m(model)
    if allowed.max() > _LOOSE_M:
        report.warn(
            CHECK,
            f"{where} has a tolerance of {metres(float(allowed.max()))}, so it would pass even with a very different "
            "position",
            "lower rtol (0 where the outputs are absolute degrees), and give atol in the output's own unit",
        )


def _unit_m(model: Model) -> float:
    """Return the approximate number of metres per coordinate unit of the model's position output."""
    in_metres = model.contract.position.frame == "enu_m"
    return 1.0 if in_metres else float(metres_per_degree(_MIDDLE_LATITUDE_DEG)[0])

"""Check that a model's outputs for synthetic recordings are valid, plausible and independent of batching."""

from dataclasses import dataclass
from itertools import compress
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors.jobs import NoCommonSignal
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.model import Model, Outputs
from heimdall.inference.model.outputs import LARGER_THAN_EARTH, NOT_FINITE, Estimate, Estimates
from heimdall.numerics.geo.ellipse import principal_axes
from heimdall.numerics.geo.wgs84 import metres_per_degree, wgs84_to_enu
from heimdall_apps.cli.commands.model.check.golden import golden_answers
from heimdall_apps.cli.commands.model.check.report import Report
from heimdall_apps.cli.commands.model.check.synthetic import Batch, batch_of, metres, run_batch, synthetic_recordings
from worker.rollout.load.mixing import rounding_tolerance
from worker.rollout.onnx_file import OnnxFile

ANSWERS: Final = "answers"
BATCH: Final = "batch"
PLAUSIBLE: Final = "position"
RESOLUTION: Final = "resolution"
UNCERTAINTY: Final = "uncertainty"

CLAMP_REMEDY: Final = (
    "look for a division by 0 or a log of 0, as on silence, padding or an absent receiver. PyTorch's exporter deletes "
    "`+ 1e-8` and anything smaller, so clamp instead, as in `x / level.clamp_min(1e-8)`"
)
RECORDINGS: Final = 32
_SHOWN: Final = 3
# A fix that moves less than this between batch sizes is the same for every purpose.
_SHIFT_M: Final = 1.0
_SHIFT_OF_SIGMA: Final = 0.01
_WIDENING: Final = 0.01
_NARROWEST_M: Final = 1.0
_WIDEST_M: Final = 500_000.0
_EARTH_M: Final = 2.6e6
"""Largest plausible standard deviation of a position, in metres.

A 95 % ellipse extends 2.45 standard deviations to each side, so a larger value would make it longer than the Earth's
diameter of 12,742 km.
"""
_FINE_M: Final = 2.0
"""Position resolution in metres that is always good enough for a model's output.

Latitudes and longitudes in float32 have a finer resolution than this, so they always pass the check.
"""
# Rounding to steps adds an error of step/√12: at these steps, in sigmas, the true sigma is 1 % and 15 % larger.
_NOTICEABLE_STEP: Final = 0.5
_HARMFUL_STEP: Final = 2.0


def check_answers(model: Model, file: OnnxFile, max_batch: int, report: Report) -> None:
    """Check that the model returns valid fixes for silence, noise and tones, over its range of receiver counts.

    A model that needs the same signal at several receivers is allowed to reject recordings without such a signal.
    """
    batch, refused = batch_of(model, synthetic_recordings(model.contract, RECORDINGS))
    if len(batch):
        refused = [(label, error) for label, error in refused if not isinstance(error, NoCommonSignal)]
    for label, error in refused[:_SHOWN]:
        report.fail(
            ANSWERS,
            f"a job with {label} would be refused ({error.code}): {error}",
            "the contract is inconsistent: check that receivers, area, min_present and inputs fit together",
        )
    if not len(batch):
        return
    try:
        outputs, fixes = run_batch(model, batch, max_batch)
    except RuntimeError as error:
        report.fail(
            ANSWERS,
            f"a batch of {min(len(batch), max_batch)} varied recordings fails: {error}",
            _one_by_one(model, batch),
        )
        return
    except ValueError as error:
        report.fail(
            ANSWERS,
            str(error),
            "make the batch the first axis of each output, and check the contract's position and uncertainty",
        )
        return
    finite = {name: bool(np.isfinite(np.asarray(values, np.float64)).all()) for name, values in outputs.items()}
    _check_faults(batch, fixes, [name for name, all_finite in finite.items() if not all_finite], report)
    recorded = list(golden_answers(model))
    _check_uncertainty(model.contract, [fixes, *(golden for _, golden in recorded)], report)
    if not _valid(fixes).any():
        for check in (PLAUSIBLE, RESOLUTION, BATCH):
            report.skip(check, "not run: there are no fixes")
        return
    _check_plausible(model, batch, fixes, report)
    _check_resolution(model, file, [(outputs, fixes), *recorded], report)
    if max_batch > 1:
        dynamic = any(operator.startswith("DynamicQuantize") for operator in file.operators)
        _check_batch(model, batch, (outputs, fixes), _QUANTISATION_REMEDY if dynamic else _BATCH_REMEDY, report)
    else:
        report.skip(BATCH, "not run: the largest batch is 1")


def _one_by_one(model: Model, batch: Batch) -> str:
    """Run the items of a failed batch one by one, and return a hint about why the batch failed."""
    failing = []
    for row, label in enumerate(batch.labels):
        try:
            run_batch(model, batch.part([row]))
        except RuntimeError, ValueError:
            failing.append(label)
    if not failing:
        return (
            "each item works when it is run alone, so the graph seems to take only one at a time: export the model "
            "with a dynamic batch axis"
        )
    return f"these also fail alone: {some_labels(failing)}"


def _check_faults(batch: Batch, fixes: Estimates, infinite: list[str], report: Report) -> None:
    faults: dict[str, list[str]] = {}
    for label, fault in zip(batch.labels, fixes.faults, strict=True):
        if fault is not None:
            faults.setdefault(fault, []).append(label)
    for fault, labels in faults.items():
        is_nan_in_silence = bool(infinite) and any(label.startswith("silence") for label in labels)
        if batch.unheard.issuperset(labels):
            report.warn(
                ANSWERS,
                f"{fault} for the test recordings {some_labels(labels)}, in which no receiver detects a signal "
                "(measurement/signal_above_db)",
                "such jobs fail with inference_failed; to answer them, make the graph accept an empty mask"
                + (f", and {CLAMP_REMEDY}" if is_nan_in_silence else ""),
                items=labels,
            )
            continue
        hint = f"not finite: {', '.join(infinite)}; " if infinite else ""
        report.fail(
            ANSWERS,
            f"{fault} for {len(labels)} of {len(batch)} test recordings: {some_labels(labels)}",
            f"{hint}{CLAMP_REMEDY if is_nan_in_silence else _REMEDIES.get(fault, _ELSE)}",
            items=labels,
        )
    if not faults:
        kinds = ", ".join(dict.fromkeys(label.partition(",")[0] for label in batch.labels))
        report.ok(
            ANSWERS,
            f"all {len(batch)} test recordings give valid outputs ({kinds}, with varying numbers of receivers)",
        )


_ELSE: Final = "jobs like these would fail with inference_failed"
_REMEDIES: Final = {
    "the model's covariance is not positive definite": (
        "check uncertainty/kind and the order of its components, or bound the output in the graph (softplus on a "
        "scale, tanh on a correlation)"
    ),
    LARGER_THAN_EARTH: "see the check `uncertainty`",
    NOT_FINITE: (
        "look for a division by the number of receivers, a log of 0, an overflow, or empty rows that are filled "
        "differently than in training"
    ),
}


def _check_plausible(model: Model, batch: Batch, fixes: Estimates, report: Report) -> None:
    valid = _valid(fixes)
    if model.contract.area is None and model.contract.timing is not None:
        report.skip(PLAUSIBLE, "not run: the model works in any area; `heimdall evaluate` measures its accuracy")
        return
    if model.contract.area is None:
        report.warn(
            PLAUSIBLE,
            "the contract has no area, so fixes cannot be checked against it",
            "add an `area` to the contract",
        )
        return
    outside = model.admission.outside_area(fixes.latitude_deg, fixes.longitude_deg) & valid
    tones = np.array(["tone" in label for label in batch.labels])
    if not tones.any():
        report.skip(PLAUSIBLE, "not run: the model does not locate synthetic tones")
    elif (outside & tones).any():
        row = int(np.flatnonzero(outside & tones)[0])
        report.warn(
            PLAUSIBLE,
            f"{(outside & tones).sum()} of {tones.sum()} synthetic tones are located outside the area, for example at "
            f"{fixes.latitude_deg[row]:.4f}, {fixes.longitude_deg[row]:.4f}",
            "this may be harmless if the golden vectors of real recordings are located inside the area; otherwise, "
            "compare the contract's position/frame, axes (order), scale and offset with training",
            outside=int((outside & tones).sum()),
        )
    else:
        report.ok(PLAUSIBLE, f"all {tones.sum()} synthetic tones are located inside the area")


def _check_uncertainty(contract: ModelContract, runs: list[Estimates], report: Report) -> None:
    sigmas = [
        principal_axes(fix.covariance_m2)
        for fixes in runs
        for fix, fault in zip(fixes.items, fixes.faults, strict=True)
        if fault in {None, LARGER_THAN_EARTH}
    ]
    if not sigmas:
        report.skip(UNCERTAINTY, "not run: there are no fixes")
        return
    low, high = min(axes.sigma_minor_m for axes in sigmas), max(axes.sigma_major_m for axes in sigmas)
    found, figures = f"1 sigma is {metres(low)} to {metres(high)}", {"least_m": low, "greatest_m": high}
    cause = _likely_cause(contract, too_large=high > _WIDEST_M)
    if high > _EARTH_M:
        report.fail(UNCERTAINTY, f"{found}: the 95 % ellipse is larger than the Earth", cause, **figures)
    elif (low < _NARROWEST_M and contract.uncertainty.sigma_m is None) or high > _WIDEST_M:
        report.warn(UNCERTAINTY, f"{found}, which is implausible: check the unit", cause, **figures)
    else:
        report.ok(UNCERTAINTY, found, **figures)


def _likely_cause(contract: ModelContract, *, too_large: bool) -> str:
    """Return a hint about which contract field may be making the sigmas too large or too small."""
    position, uncertainty = contract.position, contract.uncertainty
    if uncertainty.sigma_m is not None:
        return "correct uncertainty/sigma_m, which is in metres; `heimdall evaluate` measures it"
    scaled = uncertainty.unit is None and position.scale != (1, 1)
    in_metres = not scaled and (uncertainty.unit or position.unit) == "m"
    if too_large and uncertainty.kind == "log_variance":
        return "the output is read as the logarithm of a variance: check uncertainty/kind and uncertainty/unit"
    read = "scaled like the position" if scaled else "read as metres" if in_metres else "read as degrees"
    if too_large == in_metres:  # Another unit would only make it worse.
        return f"the output is {read}: check uncertainty/kind, uncertainty/of and uncertainty/scale"
    other, unit = ("metres", "m") if too_large else ("degrees", "deg")
    return (
        f'the output is {read}, but may be in {other}: if so, set uncertainty/unit to "{unit}", and set '
        "uncertainty/axes"
    )


def _check_resolution(model: Model, file: OnnxFile, runs: list[tuple[Outputs, Estimates]], report: Report) -> None:
    """Check that the quantisation step of the position output is small compared with the reported sigma."""
    position = model.contract.position
    raw = np.concatenate([outputs[position.output].reshape(-1, 2)[_valid(fixes)] for outputs, fixes in runs])
    located = [fix for _, fixes in runs for fix in compress(fixes.items, _valid(fixes))]
    with np.errstate(over="ignore"):  # Converters cast the outputs back to float32, which hides their steps.
        if file.has_float16 and np.array_equal(raw, raw.astype(np.float16)):
            raw = raw.astype(np.float16)
    steps = np.spacing(np.abs(raw)).astype(np.float64) if raw.dtype.kind == "f" else np.ones(raw.shape)
    steps = steps * np.abs(position.scale)
    if position.axes[0] in {"latitude", "north"}:
        steps = steps[:, ::-1]  # East first, as in the covariance.
    if position.frame != "enu_m":
        steps = steps * [metres_per_degree(fix.latitude_deg)[::-1] for fix in located]
    sigmas = np.sqrt([np.diagonal(fix.covariance_m2) for fix in located])
    worst = np.argmax(steps / sigmas)
    step_m, sigma_m = float(steps.flat[worst]), float(sigmas.flat[worst])
    found = (
        f"positions are stored as {raw.dtype}, with a resolution of {metres(step_m)}, while 1 sigma is "
        f"{metres(sigma_m)}"
    )
    if step_m <= max(_FINE_M, _NOTICEABLE_STEP * sigma_m):
        report.ok(RESOLUTION, found, step_m=step_m, sigma_m=sigma_m)
        return
    add_finding = report.fail if step_m > _HARMFUL_STEP * sigma_m else report.warn
    add_finding(
        RESOLUTION,
        f"{found}: the ellipses do not include this rounding error",
        "keep the last layers and the output in float32, or give positions relative to an origin (delta_deg, enu_m)",
        step_m=step_m,
        sigma_m=sigma_m,
    )


def _check_batch(model: Model, batch: Batch, batched: tuple[Outputs, Estimates], remedy: str, report: Report) -> None:
    """Check that the model gives the same fix for a recording whether it is run alone or in a batch."""
    outputs, together = batched
    differences = _Differences(np.zeros(len(batch)), np.zeros(len(batch)), np.zeros(len(batch)), [], [])
    for row, label in enumerate(batch.labels):
        try:
            own_outputs, alone = run_batch(model, batch.part([row]))
        except (RuntimeError, ValueError) as error:
            report.fail(BATCH, f"{label} runs in a batch of {len(batch)}, but not alone: {error}", remedy)
            return
        if (alone.faults[0] is None) != (together.faults[row] is None):
            differences.fix_or_none.append(label)
        elif alone.faults[0] is None:
            differences.shift_m[row], differences.shift_sigmas[row], differences.widening[row] = _difference(
                together.items[row], alone.items[0]
            )
            if all(_is_rounding(model, name, outputs[name][row], own[0]) for name, own in own_outputs.items()):
                differences.rounded.append(row)
    _judge_batch(batch, differences, remedy, report)


def _is_rounding(model: Model, name: str, batched: NDArray[np.generic], alone: NDArray[np.generic]) -> bool:
    got, expected = np.asarray(batched, np.float64), np.asarray(alone, np.float64)
    tolerance = rounding_tolerance(model.contract, name, expected)
    return bool(np.isclose(got, expected, rtol=0, atol=tolerance, equal_nan=True).all())


_BATCH_REMEDY: Final = (
    "an item's output depends on the other items of its batch. Look for batch statistics (export in eval mode), a "
    "reduction or softmax over axis 0, or a reshape with a fixed size"
)
_QUANTISATION_REMEDY: Final = (
    "dynamic quantisation takes its scale from the whole batch: quantise statically (quantize_static of ONNX "
    "Runtime), or set max_batch to 1 in the contract"
)


@dataclass(frozen=True, slots=True)
class _Differences:
    """Differences between the fixes that a model gives for recordings run singly and run as a batch.

    Attributes:
        shift_m: distance between the two positions in metres, (B,).
        shift_sigmas: that distance in units of the sigma along its direction, (B,).
        widening: relative change of the larger sigma, (B,).
        fix_or_none: labels of items that get a fix only alone, or only in a batch.
        rounded: rows whose raw outputs differ only by rounding.
    """

    shift_m: NDArray[np.float64]
    shift_sigmas: NDArray[np.float64]
    widening: NDArray[np.float64]
    fix_or_none: list[str]
    rounded: list[int]


def _judge_batch(batch: Batch, differences: _Differences, remedy: str, report: Report) -> None:
    shift, widening = differences.shift_m, differences.widening
    excess = np.maximum(np.minimum(shift / _SHIFT_M, differences.shift_sigmas / _SHIFT_OF_SIGMA), widening / _WIDENING)
    excess[differences.rounded] = 0.0
    worst = int(np.argmax(excess))
    found = (
        f"batching {len(batch)} items changes the positions by at most {metres(float(shift.max()))}, and the sigmas "
        f"by at most {100 * widening.max():.2g} %"
    )
    figures = {"shift_m": float(shift.max()), "sigma_change": float(widening.max()), "items": len(batch)}
    if differences.fix_or_none:
        report.fail(
            BATCH,
            "whether these recordings give a fix depends on whether they run alone or in a batch: "
            f"{some_labels(differences.fix_or_none)}",
            remedy,
            **figures,
        )
    elif excess[worst] > 1.0:
        report.fail(
            BATCH, f"{found}; the tolerance is 1 m or 1 % of sigma (worst: {batch.labels[worst]})", remedy, **figures
        )
    else:
        report.ok(BATCH, found, **figures)


def _difference(together: Estimate, alone: Estimate) -> tuple[float, float, float]:
    """Compare two fixes.

    Returns their distance in metres, their distance in standard deviations, and the largest relative difference between
    their standard deviations.
    """
    shift = np.array(
        wgs84_to_enu(together.latitude_deg, together.longitude_deg, alone.latitude_deg, alone.longitude_deg)
    )
    sigmas = float(np.sqrt(shift @ np.linalg.solve(together.covariance_m2, shift)))
    before, after = (np.array(principal_axes(fix.covariance_m2)[:2]) for fix in (together, alone))
    return float(np.hypot(*shift)), sigmas, float(np.max(np.abs(after - before) / before))


def _valid(fixes: Estimates) -> NDArray[np.bool_]:
    return np.array([fault is None for fault in fixes.faults])


def some_labels(labels: list[str]) -> str:
    """Format the first few distinct labels of test recordings."""
    names = list(dict.fromkeys(labels))
    return "; ".join(names[:_SHOWN]) + (f"; … ({len(names)} kinds)" if len(names) > _SHOWN else "")

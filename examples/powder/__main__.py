"""`make powder`: evaluate a model on measured powers, through the real queue.

By default, this cross-validates on the POWDER data set. Each fold is located by the model that was trained and
calibrated without it, and the results are pooled. With DATA=FILE, it evaluates `powder.onnx` on FILE instead. That
model was trained on the whole data set, so FILE must contain new samples.

Powers, geometry and true positions are measured; the waveforms are synthetic.
"""

import argparse
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final

import numpy as np

from examples.powder.campus import FINAL, PARTS, Part, data_directory, load_campus, outer_folds
from examples.powder.cells import CELL_M, COARSE_CELL_M
from examples.powder.evaluation import REPORT, EvaluationFailed, Run, evaluate, heimdall_evaluate
from examples.powder.model_file import SOURCE, Campus, campus_of
from examples.powder.survey import SAMPLES, Survey, SurveyError, read_survey
from examples.training.model_file import read_contract
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.stack import Stack

OUT: Final = Path("out/powder")
HONEST: Final = f"Powers, geometry and truth are real ({SOURCE}); waveforms are synthesised at the measured powers."


def cross_validate(
    stack: Stack, shared: tuple[Campus, Survey], out: Path, cells_m: Sequence[float], limit: int | None
) -> dict[float, str]:
    """Locate each fold of the POWDER data set with the model that was trained without that fold.

    Args:
        stack: the broker, Redis and model registry.
        shared: the receivers and samples of the data set.
        out: directory for reports and plots.
        cells_m: sizes of the grid cells that make up the folds. One cross-validation runs for each size.
        limit: maximum number of samples per fold, or None to use all.

    Returns:
        One summary line of the pooled results for each cell size.
    """
    (campus, survey), lines = shared, {}
    for cell_m in cells_m:
        fold = outer_folds(campus, survey, cell_m)
        parts = [part for part in PARTS if part.cell_m == cell_m]
        for part in parts:
            _check_blind(read_contract(part.model)["card"], part, survey)
            rows = np.flatnonzero(fold == part.fold)[:limit].tolist()
            line = evaluate(stack, Run(part.name, part.model, survey, rows), out / part.name)
            print(f"{part.name}: {line}", flush=True)
        reports = [out / part.name / REPORT for part in parts]
        print(f"\n{cell_m:.0f} m cells, all {len(parts)} folds out of fold:")
        lines[cell_m] = heimdall_evaluate(reports, out / f"cells{cell_m:.0f}", show=True)
    return lines


def _check_blind(card: dict[str, Any], part: Part, survey: Survey) -> None:
    if (card["held_out"], card["training_sha256"]) != (part.name, survey.sha256):
        raise EvaluationFailed(
            f"{part.model}: it holds out {card['held_out']} of another {SAMPLES}: run `make powder-train`, or give "
            "DATA=FILE if the samples are unseen"
        )


def _warn_of_seen(survey: Survey) -> None:
    shared = data_directory() / SAMPLES
    if not shared.is_file():
        print(f"not checked for samples that the model was trained on: {shared} is not here")
        return
    trained = read_survey(shared, campus_of(read_contract(FINAL)).ids)
    seen = len(_keys(survey) & _keys(trained))
    if seen:
        print(f"WARNING: {seen} of {len(survey)} samples are in {shared}: the model was trained on them")


def _keys(survey: Survey) -> set[tuple[str, float, float]]:
    return set(zip(survey.times, survey.latitude_deg.tolist(), survey.longitude_deg.tolist(), strict=True))


def run_shared(out: Path, limit: int | None) -> str:
    """Cross-validate on the POWDER data set, and return the summary line."""
    shared = load_campus(data_directory())
    with _stack() as stack:
        lines = cross_validate(stack, shared, out, (COARSE_CELL_M, CELL_M), limit)
    print(f"\nextrapolation, {COARSE_CELL_M:.0f} m cells out of fold: {lines[COARSE_CELL_M]}")
    print(f"{CELL_M:.0f} m cells out of fold (reports and plots in {out}):")
    return lines[CELL_M]


def run_file(path: Path, out: Path, limit: int | None) -> str:
    """Locate the transmitter of each measurement in a file with `powder.onnx`, and return a summary line."""
    survey = read_survey(path, campus_of(read_contract(FINAL)).ids)
    _warn_of_seen(survey)
    with _stack() as stack:
        print(f"{FINAL.name} on {path} (report and plots in {out}) …", flush=True)
        return evaluate(stack, Run(path.stem, FINAL, survey, list(range(len(survey)))[:limit]), out, show=True)


def _stack() -> AbstractContextManager[Stack]:
    print("starting RabbitMQ and Redis …", flush=True)
    return Stack.running()


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, help=f"unseen samples in the format of {SAMPLES}")
    parser.add_argument("--out", type=Path, default=OUT)
    parser.add_argument("--limit", type=int, help="samples per part, for a quick run")
    arguments = parser.parse_args(argv)
    shared = data_directory() / SAMPLES
    if arguments.data is None and not shared.is_file():
        print(f"powder: skipped: {shared} is not here; set HEIMDALL_DATA (see CONTRIBUTING.md), or give DATA=FILE")
        return 0
    print(HONEST)
    try:
        if arguments.data is None or _is_shared(arguments.data, shared):
            print(run_shared(arguments.out, arguments.limit))
        else:
            print(run_file(arguments.data, arguments.out, arguments.limit))
    except (SurveyError, EvaluationFailed, LocalStackError) as error:
        print(f"powder: {error}", file=sys.stderr)
        return 1
    return 0


def _is_shared(data: Path, shared: Path) -> bool:
    if not (data.is_file() and shared.is_file() and data.read_bytes() == shared.read_bytes()):
        return False
    print(f"{data} is the file that {FINAL.name} was trained on: cross-validation instead")
    return True


if __name__ == "__main__":
    sys.exit(main())

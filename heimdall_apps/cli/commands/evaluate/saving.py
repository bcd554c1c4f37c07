"""Write the results of `heimdall evaluate` into the folder of `--out`, and replace nothing but earlier results."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import orjson
from rich.console import Console

from heimdall.errors import CaptureError
from heimdall.evaluation.comparison import FORMAT, Comparison, comparison_document
from heimdall.evaluation.plots import (
    COMPARISON_PLOT,
    PlotsUnavailable,
    draw_all,
    draw_comparison,
    foreign_plots,
    is_foreign_plot,
    remove_plots,
)
from heimdall.evaluation.report import Evaluation, read_report, write_report
from heimdall.evaluation.scenes import LocatedScene, Scene
from heimdall.infra.whole_files import holds_something_else, write_whole

REPORT: Final = "report.json"
COMPARISON: Final = "comparison.json"
ROLES: Final = ("baseline", "candidate")
"""The subfolders for the reports of two compared models."""
_OWN_COMPARISON: Final = rf'\A\s*\{{\s*"format":\s*"{FORMAT}"'.encode()


def prepare_folder(out: Path) -> None:
    """Check that the report and plots can be written, and replace no other file, before sending the first job."""
    refusal = f"--out {out}: choose another folder, because this would overwrite"
    try:
        out.mkdir(parents=True, exist_ok=True)
        has_report = _scenes_in(out) is not None
    except OSError as error:
        raise CaptureError(f"--out {out}: {error.strerror}") from None
    except CaptureError as error:
        raise CaptureError(f"{refusal} {error}") from None
    if foreign := foreign_plots(out, has_report=has_report):
        raise CaptureError(f"{refusal} {', '.join(foreign)}, which an evaluation has not marked as its own")


def _scenes_in(out: Path) -> list[Scene] | None:
    """Return the scenes of the report in a folder, or None if it has no report."""
    report = out / REPORT
    return read_report(report) if report.is_file() and report.stat().st_size else None


def save_evaluation(evaluation: Evaluation, datasets: Sequence[str], out: Path, messages: Console) -> None:
    """Write the report and its plots. If nothing was located, an earlier report with fixes is kept instead."""
    earlier = _scenes_in(out)
    if not evaluation.located and any(isinstance(scene, LocatedScene) for scene in earlier or ()):
        messages.print(f"nothing was located, so {out} keeps its earlier report and plots", style="yellow")
        return
    write_report(evaluation, datasets, out / REPORT)
    remove_plots(out, has_report=earlier is not None)
    written = [out / REPORT]
    try:
        written += draw_all(evaluation, out)
    except PlotsUnavailable as error:
        messages.print(f"heimdall: {error}")
    messages.print(f"written: {', '.join(map(str, written))}")


def prepare_comparison_folder(out: Path) -> None:
    """Do what `prepare_folder` does, for a comparison and the reports of its two models."""
    is_foreign = {
        COMPARISON: holds_something_else(out / COMPARISON, _OWN_COMPARISON),
        COMPARISON_PLOT: is_foreign_plot(out / COMPARISON_PLOT),
    }
    if foreign := [name for name in is_foreign if is_foreign[name]]:
        raise CaptureError(f"--out {out}: choose another folder, because this would overwrite {', '.join(foreign)}")
    for role in ROLES:
        prepare_folder(out / role)


def save_comparison(
    comparison: Comparison, models: Sequence[str], datasets: Sequence[str], out: Path, messages: Console
) -> None:
    """Write the comparison, its plot, and each model's report. Without a pair, earlier results are kept instead."""
    if not comparison.pairs and (out / COMPARISON).exists():
        messages.print(f"no scene has both fixes, so {out} keeps its earlier comparison", style="yellow")
        return
    for role, evaluation in zip(ROLES, (comparison.baseline, comparison.candidate), strict=True):
        save_evaluation(evaluation, datasets, out / role, messages)
    try:
        write_whole(out / COMPARISON, orjson.dumps(comparison_document(comparison, models, datasets)))
        (out / COMPARISON_PLOT).unlink(missing_ok=True)
    except OSError as error:
        raise CaptureError(f"--out {out}: {error.strerror}") from None
    written = [out / COMPARISON]
    with suppress(PlotsUnavailable):  # The reports have said so.
        written += draw_comparison(comparison, models, out)
    messages.print(f"written: {', '.join(map(str, written))}")

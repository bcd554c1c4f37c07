"""Print the results of `heimdall evaluate`."""

import math
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Final

from rich.console import Console
from rich.table import Table

from heimdall.errors.message import for_command
from heimdall.evaluation.comparison import Comparison
from heimdall.evaluation.gate import Gate
from heimdall.evaluation.intervals import Estimate
from heimdall.evaluation.report import Evaluation
from heimdall.evaluation.scenes import FailedScene

_SHOWN: Final = 5
_FEWEST_BLOCKS: Final = 20
"""With fewer independent scenes, a percentile bootstrap gives intervals that are clearly too narrow."""
_ROOMY_COLUMNS: Final = 3
"""A table with more numbers than this gets narrower gaps, to fit into 80 characters."""
_DIGEST_SHOWN: Final = len("sha256:") + 12


def print_some(lines: Sequence[str], head: str, messages: Console, style: str) -> None:
    """Print the first lines, and count the others."""
    for line in lines[:_SHOWN]:
        messages.print(f"{head}{for_command(line)}", style=style)
    if len(lines) > _SHOWN:
        messages.print(f"{head}… and {len(lines) - _SHOWN} more", style=style)


def print_versions(evaluation: Evaluation, messages: Console) -> None:
    """Say so if the figures mix the fixes of several model versions, as they do while a canary serves."""
    errors_m: dict[str, list[float]] = {}
    for scene, error_m in zip(evaluation.located, evaluation.scores.error_m, strict=True):
        model = scene.model
        name = f"{model.name} version {model.version} ({model.digest[:_DIGEST_SHOWN]}…)"
        errors_m.setdefault(name, []).append(error_m)
    if len(errors_m) > 1:
        messages.print(f"warning: the figures mix the fixes of {len(errors_m)} model versions:", style="yellow")
        lines = [f"{name}: n={len(own)} median_m={median(own):.1f}" for name, own in errors_m.items()]
        print_some(lines, "  ", messages, "yellow")


def print_failures(scenes: Sequence[FailedScene], head: str, messages: Console) -> None:
    """Print why the first of these scenes have no fix."""
    lines = [f"{scene.name}[{scene.sample}]: {scene.code}: {scene.detail}" for scene in scenes]
    print_some(lines, head, messages, "red")


def print_failed_gates(gates: Sequence[Gate], figures: Mapping[str, float], messages: Console) -> bool:
    """Print the conditions of `--fail-if` that hold, and return whether there is one."""
    held = [gate for gate in gates if gate.fails(figures)]
    for gate in held:
        messages.print(f"failed: {gate}: {gate.metric} is {figures[gate.metric]:.4g}", style="red")
    return bool(held)


def evaluation_table(evaluation: Evaluation) -> Table:
    """Return the figures with their intervals."""
    table = _table("figure", "value", "from", "to", caption=evaluation.intervals)
    for name, estimate in evaluation.estimates.items():
        table.add_row(name, *_cells(name, estimate))
    return table


def print_comparison(comparison: Comparison, models: Sequence[str], results: Console) -> None:
    """Print each model's figures, the differences of their errors with a verdict, and the worst regressions."""
    baseline, candidate = comparison.baseline, comparison.candidate
    results.print(f"baseline:  {models[0]}\ncandidate: {models[1]}\n", soft_wrap=True)
    own = _table("figure", "baseline", "from", "to", "candidate", "from", "to", caption=candidate.intervals)
    for name in ("n", "failed"):
        own.add_row(name, f"{baseline.figures[name]:.0f}", "", "", f"{candidate.figures[name]:.0f}")
    for name, estimate in baseline.estimates.items():
        own.add_row(name, *_cells(name, estimate), *_cells(name, candidate.estimates[name]))
    paired = _table("candidate minus baseline", "value", "from", "to")
    for name, estimate in comparison.estimates.items():
        paired.add_row(name, *_cells(name, estimate))
    results.print(own, "", paired)
    results.print(f"{_verdict(comparison)}\n", soft_wrap=True)
    if comparison.regressions:
        worst = _table("worst regressions", "baseline_m", "candidate_m", "difference_m")
        for pair in comparison.regressions:
            errors_m = (pair.baseline_m, pair.candidate_m, pair.difference_m)
            worst.add_row(f"{pair.name}[{pair.sample}]", *(f"{error_m:.1f}" for error_m in errors_m))
        results.print(worst, "")


def _verdict(comparison: Comparison) -> str:
    mean = comparison.estimates["mean_difference_m"]
    if comparison.blocks < _FEWEST_BLOCKS:
        return (
            f"To tell which model is more accurate, {_FEWEST_BLOCKS} independent scenes or blocks need both fixes. "
            f"Here, {comparison.blocks} have them."
        )
    if mean.low <= 0 <= mean.high:
        verdict = "These scenes do not show that either model is more accurate."
    else:
        verdict = f"On average, the candidate is {'less' if mean.low > 0 else 'more'} accurate."
    if comparison.lost:
        verdict += f" That leaves out the scenes in which only the baseline has a fix: {len(comparison.lost):,}."
    return verdict


def _table(first: str, *numeric: str, caption: str | None = None) -> Table:
    table = Table(box=None, padding=(0, 2), header_style="dim", caption=caption, caption_justify="left")
    table.collapse_padding = len(numeric) > _ROOMY_COLUMNS
    table.add_column(first, overflow="fold")
    for column in numeric:
        table.add_column(column, justify="right", overflow="fold")
    return table


def _cells(name: str, estimate: Estimate) -> list[str]:
    digits = 1 if name.endswith("_m") else 3
    values = (estimate.value, estimate.low, estimate.high)
    return ["-" if math.isnan(value) else f"{value:.{digits}f}" for value in values]

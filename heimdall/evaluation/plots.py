"""Plots of an evaluation: errors, calibration, a map of fixes with their ellipses, and a comparison of two models."""

import re
import struct
import warnings
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final

import numpy as np

from heimdall.errors import CaptureError, HeimdallError
from heimdall.evaluation.comparison import Comparison, Pair
from heimdall.evaluation.report import Evaluation
from heimdall.evaluation.scoring import Array
from heimdall.infra.whole_files import holds_something_else
from heimdall.numerics.geo.ellipse import chi_square_scale
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.wire.text import printable

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

EXTRA: Final = ".[plots]"
_HELD, _MISSED, _TRUTH, _FIX = "#2a7f62", "#c1442d", "#222222", "#3a6ea5"
_PIT_BINS: Final = 20
_RING: Final = np.linspace(0.0, 2.0 * np.pi, 73)
_ELLIPSE: Final = 0.9
_MAX_DRAWN: Final = 200
"""Maximum number of ellipses to draw, since more would hide each other. They are sampled evenly from all scenes."""
_DPI: Final = 100
_CHART_INCHES: Final = (7, 4.2)
_MAP_INCHES: Final = (8, 7.5)
_FILES: Final = {
    "errors.png": _CHART_INCHES,
    "pit.png": _CHART_INCHES,
    "error-map.png": _MAP_INCHES,
    "ellipse-map.png": _MAP_INCHES,
}
COMPARISON_PLOT: Final = "comparison.png"
_COMPARISON_INCHES: Final = (11, 5.2)
_SMALLEST_ERROR_M: Final = 0.01
"""Errors are drawn as at least this, because a logarithmic axis has no zero."""
_SOFTWARE: Final = "Heimdall"
"""Marks the files, in PNG's text field of that name."""
_MARK: Final = f"Software\0{_SOFTWARE}".encode()


class PlotsUnavailable(HeimdallError):
    """The plotting library is not installed."""


def foreign_plots(directory: Path, *, has_report: bool) -> list[str]:
    """Return the names of the files that `draw_all` would replace, although they are not its own.

    Args:
        has_report: whether the directory holds an evaluation's report.
    """
    if find_spec("matplotlib") is None:
        return []
    return [name for name in _FILES if _is_foreign(directory / name, has_report=has_report)]


def remove_plots(directory: Path, *, has_report: bool) -> None:
    """Delete the plots of an earlier evaluation, and no other file.

    Raises:
        CaptureError: a file cannot be deleted.
    """
    for path in (directory / name for name in _FILES):
        try:
            if path.is_file() and not _is_foreign(path, has_report=has_report):
                path.unlink()
        except OSError as error:
            raise CaptureError(f"--out {path}: {error.strerror}") from None


def _is_foreign(path: Path, *, has_report: bool) -> bool:
    """Plots of 0.10.0 and earlier have no mark. Beside a report, their library and their exact size tell them."""
    size = struct.pack(">II", *(round(_DPI * inches) for inches in _FILES[path.name]))
    unmarked = b"IHDR" + re.escape(size) + b"(?s:.*)Software\0Matplotlib"
    return holds_something_else(path, _MARK + b"|" + unmarked if has_report else _MARK)


def draw_all(evaluation: Evaluation, directory: Path) -> list[Path]:
    """Draw all plots.

    Args:
        directory: existing directory for `errors.png`, `pit.png`, `error-map.png` and `ellipse-map.png`.

    Returns:
        The files; none if nothing was located.

    Raises:
        PlotsUnavailable: matplotlib is not installed.
        CaptureError: a file cannot be written.
    """
    _require_matplotlib()
    if not evaluation.located:
        return []
    plots = (_errors, _pit, _error_map, _ellipse_map)
    return [_save(plot(evaluation), directory / name) for name, plot in zip(_FILES, plots, strict=True)]


def is_foreign_plot(path: Path) -> bool:
    """Return whether a file exists, and lacks the mark of Heimdall's plots."""
    return holds_something_else(path, _MARK)


def draw_comparison(comparison: Comparison, models: Sequence[str], directory: Path) -> list[Path]:
    """Draw `COMPARISON_PLOT`, unless there is no pair. `models` names the two. Returns and raises as `draw_all`."""
    _require_matplotlib()
    if not comparison.pairs:
        return []
    from matplotlib.figure import Figure  # noqa: PLC0415 - an extra

    figure = Figure(figsize=_COMPARISON_INCHES, layout="constrained")
    _paired_errors(figure.add_subplot(1, 2, 1), comparison)
    _differences(figure.add_subplot(1, 2, 2), comparison)
    baseline, candidate = map(printable, models)
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # The font may lack a name's characters.
        figure.suptitle(f"Baseline: {baseline}\nCandidate: {candidate}", parse_math=False)
        return [_save(figure, directory / COMPARISON_PLOT)]


def _paired_errors(axes: Axes, comparison: Comparison) -> None:
    def errors_m(pairs: Sequence[Pair]) -> Array:
        return np.maximum(
            [[pair.baseline_m for pair in pairs], [pair.candidate_m for pair in pairs]], _SMALLEST_ERROR_M
        )

    all_m = errors_m(comparison.pairs)
    axes.loglog(*all_m, ".", color=_FIX, alpha=0.6, label="a scene")
    if comparison.regressions:
        axes.loglog(*errors_m(comparison.regressions), "o", color=_MISSED, mfc="none", label="worst regressions")
    ends_m = (10 ** np.floor(np.log10(all_m.min())), 10 ** np.floor(np.log10(all_m.max()) + 1))  # Whole decades.
    axes.tick_params(which="minor", labelbottom=False, labelleft=False)
    axes.plot(ends_m, ends_m, color=_TRUTH, linewidth=1)
    axes.set(xlabel="baseline's error, m", ylabel="candidate's error, m", xlim=ends_m, ylim=ends_m)
    axes.set_title("Above the line, the candidate is worse")
    axes.legend(loc="lower right")
    axes.grid(alpha=0.3)


def _differences(axes: Axes, comparison: Comparison) -> None:
    mean = comparison.estimates["mean_difference_m"]
    axes.ecdf([pair.difference_m for pair in comparison.pairs], color=_FIX, linewidth=2)
    axes.axvline(0.0, color=_TRUTH, linewidth=1)
    axes.axvline(mean.value, color=_MISSED, label=f"mean: {mean.value:+,.1f} m")
    if np.isfinite(mean.low):
        axes.axvspan(mean.low, mean.high, color=_MISSED, alpha=0.2, label="its 95 % interval")
    axes.set(xlabel="candidate's error minus baseline's, m", ylabel="share of scenes")
    axes.set_title(f"Differences in {len(comparison.pairs):,} scenes")
    axes.legend(loc="lower right")
    axes.grid(alpha=0.3)


def _require_matplotlib() -> None:
    if find_spec("matplotlib") is None:
        raise PlotsUnavailable(
            "the report was written without plots, because matplotlib is not installed: for plots, run pip install "
            f"'{EXTRA}'"
        )


def _figure(width: float, height: float) -> tuple[Figure, Axes]:
    from matplotlib.figure import Figure  # noqa: PLC0415 - an extra

    figure = Figure(figsize=(width, height), layout="constrained")
    return figure, figure.add_subplot()


def _save(figure: Figure, path: Path) -> Path:
    try:
        figure.savefig(path, dpi=_DPI, metadata={"Software": _SOFTWARE})
    except OSError as error:
        raise CaptureError(f"--out {path}: {error.strerror}") from None
    return path


def _errors(evaluation: Evaluation) -> Figure:
    figure, axes = _figure(*_CHART_INCHES)
    error_m = np.sort(evaluation.scores.error_m)
    axes.plot(error_m, np.arange(1, error_m.size + 1) / error_m.size, color=_FIX, linewidth=2)
    for name, share in (("median_m", 0.5), ("p90_m", 0.9)):
        estimate = evaluation.estimates[name]
        axes.plot([estimate.low, estimate.high], [share, share], color=_TRUTH, linewidth=1.5)
        axes.plot([estimate.value], [share], "o", color=_TRUTH)
        axes.annotate(f"  {estimate.value:.3g} m", (np.fmax(estimate.value, estimate.high), share), va="center")
    axes.set(xlabel="error, m", ylabel="share of scenes", ylim=(0, 1), xlim=(0, float(np.quantile(error_m, 0.99))))
    axes.set_title(f"Error of {error_m.size} fixes; bars: 95 % intervals")
    axes.grid(alpha=0.3)
    return figure


def _pit(evaluation: Evaluation) -> Figure:
    figure, axes = _figure(*_CHART_INCHES)
    pit = evaluation.scores.pit
    counts, edges = np.histogram(pit, _PIT_BINS, (0.0, 1.0))
    axes.bar(edges[:-1], counts * _PIT_BINS / pit.size, np.diff(edges), align="edge", color=_FIX, alpha=0.75)
    axes.axhline(1.0, color=_TRUTH, linewidth=1)
    axes.set(xlabel="PIT: confidence of the ellipse through the truth", ylabel="density", xlim=(0, 1))
    axes.set_title(f"Flat at 1 = calibrated; right-heavy = ellipses too small (KS {evaluation.figures['pit_ks']:.3f})")
    return figure


def _error_map(evaluation: Evaluation) -> Figure:
    figure, axes = _figure(*_MAP_INCHES)
    truth, fix = _places(evaluation)
    error_m = evaluation.scores.error_m
    _draw_lines(axes, np.stack([truth, fix], axis=1), _FIX, 0.4)
    limit = float(np.quantile(error_m, 0.95)) or 1.0
    dots = axes.scatter(truth[:, 0], truth[:, 1], c=error_m, s=9, cmap="viridis", vmin=0, vmax=limit, zorder=2)
    figure.colorbar(dots, ax=axes, label="error, m", shrink=0.8)
    _finish(axes, "Truth, coloured by error; lines lead to the fix", truth)
    return figure


def _ellipse_map(evaluation: Evaluation) -> Figure:
    figure, axes = _figure(*_MAP_INCHES)
    truth, fix = _places(evaluation)
    held = evaluation.scores.covered(_ELLIPSE)
    chosen = np.unique(np.linspace(0, len(fix) - 1, min(len(fix), _MAX_DRAWN)).round().astype(int))
    rings = _rings(fix, evaluation.scores.covariance_m2)
    for inside, colour, label in ((True, _HELD, "truth inside"), (False, _MISSED, "truth outside")):
        rows = chosen[held[chosen] == inside]
        _draw_lines(axes, rings[rows], colour, 0.6)
        axes.plot(truth[rows, 0], truth[rows, 1], ".", color=colour, markersize=4, label=label)
    axes.legend(loc="upper right")
    _finish(axes, f"{_ELLIPSE:.0%} ellipses of {chosen.size} of {len(fix)} fixes, and the truth", truth)
    return figure


def _draw_lines(axes: Axes, lines: Array, colour: str, width: float) -> None:
    """Draw lines of shape (lines, points, 2) as one matplotlib artist. An artist per line would take half a minute."""
    from matplotlib.collections import LineCollection  # noqa: PLC0415 - an extra

    axes.add_collection(LineCollection(list(lines), colors=colour, linewidths=width, alpha=0.45, zorder=1))


def _rings(fix: Array, covariance_m2: Array) -> Array:
    """Return the outline of each fix's ellipse in metres, as k·L·[cos t, sin t] with L the Cholesky factor."""
    k = chi_square_scale(_ELLIPSE)
    circle = np.stack([np.cos(_RING), np.sin(_RING)])
    return np.asarray(fix[:, np.newaxis] + k * np.swapaxes(np.linalg.cholesky(covariance_m2) @ circle, 1, 2))


def _places(evaluation: Evaluation) -> tuple[Array, Array]:
    """Return the true and estimated positions, in metres east and north of the median true position."""
    truth_deg = np.array([(scene.truth.latitude, scene.truth.longitude) for scene in evaluation.located])
    middle = np.median(truth_deg, axis=0)
    truth_m = np.column_stack(wgs84_to_enu(middle[0], middle[1], truth_deg[:, 0], truth_deg[:, 1]))
    return truth_m, truth_m - evaluation.scores.offset_m


def _finish(axes: Axes, title: str, truth_m: Array) -> None:
    low, high = truth_m.min(axis=0), truth_m.max(axis=0)
    margin = 0.15 * float((high - low).max()) + 1.0
    axes.set(xlim=(low[0] - margin, high[0] + margin), ylim=(low[1] - margin, high[1] + margin))
    axes.set(xlabel="east, m", ylabel="north, m", title=title)
    axes.set_aspect("equal", adjustable="box")
    axes.grid(alpha=0.3)

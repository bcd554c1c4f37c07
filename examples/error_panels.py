"""Draw panels beside a map that show errors too small for it, and compare them with the ellipses."""

from typing import Final, NamedTuple

import numpy as np
import shapely
from matplotlib.axes import Axes
from matplotlib.collections import PolyCollection
from matplotlib.colors import to_rgba
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, NullFormatter

from examples.map_furniture import GRATICULE, INK, MUTED, PAPER
from heimdall.simulation.network import Array

ELLIPSE: Final = "#2a6f97"
FIX: Final = "#c8452f"
PANELS_INCHES: Final = 5.2
METRES: Final = 1e3
SHOWN: Final = 0.9
"""Share of the fixes that must fit into the first panel."""
_RAY_KM: Final = 1e3
_GAP_INCHES: Final = 0.75
_TITLE_INCHES: Final = 0.25


class Run(NamedTuple):
    """Results in kilometres: fixes (n, 2), truths (n, 2), and rings of ellipses by confidence, n of each."""

    fixes: Array
    truths: Array
    ellipses: dict[float, list[Array]]

    @property
    def error_km(self) -> Array:
        """Distance of each fix from its true position (n,)."""
        return np.asarray(np.hypot(*(self.fixes - self.truths).T))

    @property
    def levels(self) -> list[float]:
        """Confidences, the largest first."""
        return sorted(self.ellipses, reverse=True)


def draw_error_panels(figure: Figure, beside: Axes, run: Run) -> None:
    """Draw two panels: each fix relative to its true position, and errors against ellipses."""
    width, height = figure.get_size_inches()
    frame = beside.get_position()
    left = frame.x1 + (_GAP_INCHES + 0.2) / width
    panel_width = 1.0 - left - 0.25 / width
    top = frame.y1 - _TITLE_INCHES / height
    panel_height = (top - frame.y0 - _GAP_INCHES / height) / 2
    above = figure.add_axes((left, top - panel_height, panel_width, panel_height), facecolor=PAPER)
    below = figure.add_axes((left, frame.y0, panel_width, panel_height), facecolor=PAPER)
    for axes in (above, below):
        axes.tick_params(length=0, labelsize=8, labelcolor=MUTED)
        axes.grid(color=GRATICULE, linewidth=0.6)
        for spine in axes.spines.values():
            spine.set(color=GRATICULE, linewidth=0.8)
    _draw_offsets(above, run)
    _draw_against_ellipse(below, run)


def _draw_offsets(axes: Axes, run: Run) -> None:
    """Draw fixes and their largest ellipses relative to the true positions, in metres."""
    offset_m = (run.fixes - run.truths) * METRES
    limit_m = 1.15 * float(np.quantile(np.hypot(*offset_m.T), SHOWN))
    rings = [(ring - truth) * METRES for ring, truth in zip(run.ellipses[run.levels[0]], run.truths, strict=True)]
    axes.add_collection(PolyCollection(rings, facecolors=[to_rgba(ELLIPSE, 0.03)], edgecolors=[to_rgba(ELLIPSE, 0.35)]))
    axes.scatter(*offset_m.T, s=22, color=FIX, edgecolors="white", linewidths=0.6, zorder=4)
    axes.scatter([0], [0], s=60, marker="x", color=INK, linewidths=1.6, zorder=5)
    axes.set(xlim=(-limit_m, limit_m), ylim=(-limit_m, limit_m), aspect="equal", anchor="W")
    axes.set_xlabel("east of the truth, m", fontsize=8.5, color=INK)
    axes.set_ylabel("north, m", fontsize=8.5, color=INK)
    outside = int((np.abs(offset_m).max(axis=1) > limit_m).sum())
    title = "Every fix about its own truth" + (f" ({outside} beyond the frame)" if outside else "")
    axes.set_title(title, fontsize=9.5, color=INK, loc="left")


def _draw_against_ellipse(axes: Axes, run: Run) -> None:
    """Draw each error against the radius of its largest ellipse in that direction, in metres."""
    level = run.levels[0]
    error_m, reach_m = run.error_km * METRES, reaches_km(run, level) * METRES
    covered = error_m <= reach_m
    low, high = 0.7 * min(error_m.min(), reach_m.min()), 1.4 * max(error_m.max(), reach_m.max())
    axes.fill_between([low, high], [low, low], [low, high], color=to_rgba(ELLIPSE, 0.10), linewidth=0, zorder=1)
    axes.plot([low, high], [low, high], color=ELLIPSE, linewidth=1.0, zorder=2)
    for inside, colour in ((True, ELLIPSE), (False, FIX)):
        chosen = covered == inside
        axes.scatter(reach_m[chosen], error_m[chosen], s=22, color=colour, edgecolors="white", linewidths=0.6, zorder=4)
    axes.set(xscale="log", yscale="log", xlim=(low, high), ylim=(low, high))
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
        axis.set_minor_formatter(NullFormatter())
    axes.set_xlabel(f"reach of the {level:.0%} ellipse towards the truth, m", fontsize=8.5, color=INK)
    axes.set_ylabel("error, m", fontsize=8.5, color=INK)
    axes.set_title(
        f"{covered.sum()} of {len(covered)} errors within their {level:.0%} ellipse", fontsize=9.5, loc="left"
    )


def reaches_km(run: Run, level: float) -> Array:
    """Radius of each ellipse in the direction of the true position (n,)."""
    ways = (run.truths - run.fixes) / np.maximum(run.error_km, 1e-9)[:, np.newaxis]
    rays = shapely.linestrings(np.stack([run.fixes, run.fixes + _RAY_KM * ways], axis=1))
    polygons = shapely.polygons([shapely.linearrings(ring) for ring in run.ellipses[level]])
    return np.asarray(shapely.length(shapely.intersection(rays, polygons)))

"""The map of `make kiwi`: three receivers, the transmitter, and the fixes with their ellipses."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.patches import Ellipse

from examples.error_panels import ELLIPSE, FIX
from examples.kiwi.fixes import CONFIDENCE, TRANSMITTER, Fix, median_m, share_covered
from examples.map_furniture import GRATICULE, INK, MUTED, PAPER
from heimdall.geo.wgs84 import wgs84_to_enu

KM: Final = 1e-3
COLOURS: Final = {"phat": FIX, "plain": ELLIPSE}
WINDOW: Final = "#757a82"
_MARGIN: Final = 1.15


def draw(whole: Mapping[str, Fix], windows: Sequence[Fix], path: Path) -> None:
    """Draw the network on the left, and the fixes around the transmitter on the right."""
    with mpl.rc_context({"font.family": "DejaVu Sans", "font.size": 9}):
        figure = Figure(figsize=(12, 6.4), facecolor=PAPER)
        left, right = figure.subplots(1, 2, gridspec_kw={"wspace": 0.22, "top": 0.84, "bottom": 0.1})
        for axes in (left, right):
            axes.set(facecolor=PAPER, aspect="equal")
            axes.grid(color=GRATICULE, linewidth=0.6)
            axes.tick_params(length=0, labelsize=8, labelcolor=MUTED)
            axes.set_xlabel("east of DCF77, km", color=INK)
            axes.set_ylabel("north, km", color=INK)
        _draw_network(left, next(iter(whole.values())))
        _draw_fixes(right, whole, windows)
        figure.text(0.06, 0.93, "DCF77, really received by three KiwiSDRs", fontsize=15, color=INK, weight="bold")
        line = (
            f"13 August 2020, 29 s: {', '.join(f'{name} {fix.error_m:.0f} m off' for name, fix in whole.items())}; "
            f"{len(windows)} windows of 10 s: median {median_m(windows):.0f} m, "
            f"{share_covered(windows):.0%} within their {CONFIDENCE:.0%} ellipse"
        )
        figure.text(0.06, 0.885, line, fontsize=10, color=MUTED)
        figure.savefig(path, dpi=150)


def _draw_network(axes: Axes, fix: Fix) -> None:
    places = {one.id: one.geolocation for one in fix.result.receivers_used if one.geolocation is not None}
    for name, place in places.items():
        east, north = _km(place.latitude, place.longitude)
        axes.plot([0, east], [0, north], color=GRATICULE, linewidth=1.0, zorder=1)
        axes.scatter(east, north, marker="^", s=70, color="#2f6b3f", edgecolors="white", zorder=3)
        axes.annotate(name, (east, north), xytext=(0, 8), textcoords="offset points", ha="center", color=INK)
    axes.scatter(0, 0, marker="x", s=60, color=INK, zorder=4)
    axes.margins(0.15)
    axes.set_title("Receivers and transmitter", loc="left", fontsize=10, color=INK)


def _draw_fixes(axes: Axes, whole: Mapping[str, Fix], windows: Sequence[Fix]) -> None:
    for fix in windows:
        axes.scatter(*_of(fix), s=14, color=WINDOW, alpha=0.7, zorder=2)
    axes.scatter([], [], s=14, color=WINDOW, label="windows of 10 s, plain")
    reach = 0.0
    for name, fix in whole.items():
        ellipse = next(one for one in fix.result.ellipses if one.confidence == CONFIDENCE)
        major, minor = 2 * KM * ellipse.semi_major_m, 2 * KM * ellipse.semi_minor_m
        outline = Ellipse(_of(fix), minor, major, angle=-ellipse.azimuth_deg, fill=False, color=COLOURS[name], lw=1.4)
        axes.add_patch(outline)
        axes.scatter(*_of(fix), s=44, color=COLOURS[name], edgecolors="white", zorder=4, label=f"29 s, {name}")
        reach = max(reach, major / 2)
    axes.scatter(0, 0, marker="x", s=60, color=INK, zorder=5, label="DCF77")
    limit = _MARGIN * max(reach, *(float(np.hypot(*_of(fix))) for fix in windows))
    axes.set(xlim=(-limit, limit), ylim=(-limit, limit))
    axes.legend(frameon=False, fontsize=8.5, loc="upper right", labelcolor=INK)
    axes.set_title(f"Fixes, {CONFIDENCE:.0%} ellipses", loc="left", fontsize=10, color=INK)


def _of(fix: Fix) -> tuple[float, float]:
    return _km(fix.result.position.latitude, fix.result.position.longitude)


def _km(latitude: float, longitude: float) -> tuple[float, float]:
    east, north = wgs84_to_enu(*TRANSMITTER, latitude, longitude)
    return float(east) * KM, float(north) * KM

"""Find the receivers whose residuals are steady over many transmissions, and describe those residuals.

A residual is steady if the same receiver's residuals in other transmissions predict it: in all of them, in those at
about the same time, or in those from about the same position. Scatter cannot be predicted. The cause is not inferred,
because a wall, a clock and a wrong position can all leave the same residuals.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Final, Literal, NamedTuple

import numpy as np

from heimdall.geo.joint_fit import Floats
from heimdall.geo.sites import east_north_up_m
from heimdall.stamps.residuals import Residuals, sigma_ns

Variable = Literal["time", "position"]

_FEWEST_NEIGHBOURS: Final = 4
_NEIGHBOUR_SHARE: Final = 1 / 8
"""Share of the transmissions that predict a residual.

With many more than eight transmitters, these include several, so the fixed multipath of each counts as scatter.
"""
_UNPREDICTED: Final = 0.7
"""Largest share of steady residuals that the prediction leaves. There, half of their variance is steady."""
_BY_CHANCE: Final = 2.0
"""Of n residuals that only scatter, a prediction rarely removes more than this share, divided by √n.

It has a margin for transmitters that send several times, with the same multipath.
"""
_CLEARLY_BETTER: Final = 0.7
"""Factor by which time or position must improve on a constant. Chance gives about 1."""
_TYPICAL_QUANTILE: Final = 0.9
"""Residuals are capped at this quantile of their sizes, so that a few garbled packets do not decide."""


class SteadyResidual(NamedTuple):
    """One receiver's steady residual. It is positive if the timestamps are late.

    Attributes:
        values_ns: its median if it does not change. Otherwise its two extremes, in the order of their occurrence.
        changes_with: what it changes with, or None if it is constant.
    """

    receiver: str
    values_ns: tuple[float, ...]
    changes_with: Variable | None


def steady_residuals(sample: Sequence[Residuals]) -> list[SteadyResidual]:
    """Return the steady residuals of transmissions that are in order of time, the largest first."""
    # The paths of a sky wave differ by far more than any fault of the network.
    sample = [each for each in sample if each.prior.propagation != "sky" and each.of_all.degrees > 0]
    # A fix's own residuals show an error in full. But they jump about if its receiver is left out only now and then.
    return _of_receivers(sample, attrgetter("residuals_ns")) or _of_receivers(sample, Residuals.least_squares_ns)


def _of_receivers(sample: Sequence[Residuals], in_ns: Callable[[Residuals], Iterable[float]]) -> list[SteadyResidual]:
    by_receiver: defaultdict[str, list[tuple[float, ...]]] = defaultdict(list)
    for residuals in sample:
        for arrival, residual_ns in zip(residuals.arrivals, in_ns(residuals), strict=True):
            by_receiver[arrival.id].append((residual_ns, sigma_ns(arrival), *residuals.fix))
    found = (_steady(name, np.array(rows)) for name, rows in by_receiver.items() if len(rows) > _FEWEST_NEIGHBOURS)
    return sorted(filter(None, found), key=lambda steady: -max(map(abs, steady.values_ns)))


def _steady(receiver: str, rows: Floats) -> SteadyResidual | None:
    """Judge one receiver. Each row holds a residual, its sigma, and the fix's longitude, latitude and height."""
    cap_ns = np.quantile(np.abs(rows[:, 0]), _TYPICAL_QUANTILE)
    residuals_ns, count = rows[:, 0].clip(-cap_ns, cap_ns), len(rows)
    size_ns = np.abs(residuals_ns).mean()
    if size_ns < np.median(rows[:, 1]):
        return None
    fixes = list(map(tuple, rows[:, 2:].tolist()))
    predictions_ns: dict[Variable | None, Floats] = {
        None: np.median(residuals_ns, keepdims=True),
        "time": _from_neighbours(residuals_ns, np.arange(count, dtype=np.float64)[:, np.newaxis]),
        "position": _from_neighbours(residuals_ns, east_north_up_m(fixes, fixes[0])),
    }
    left = {key: np.abs(residuals_ns - each_ns).mean() / size_ns for key, each_ns in predictions_ns.items()}
    if min(left.values()) > min(_UNPREDICTED, 1 - _BY_CHANCE / math.sqrt(count)):
        return None
    # A transmitter that moves on makes both predict well. The change with time is then the plainer observation.
    is_by_time = left["time"] < _UNPREDICTED and left["position"] >= _CLEARLY_BETTER * left["time"]
    variable: Variable = "time" if is_by_time else "position"
    if left[None] < _UNPREDICTED and left[variable] >= _CLEARLY_BETTER * left[None]:
        return SteadyResidual(receiver, (predictions_ns[None].item(),), None)
    predicted_ns = predictions_ns[variable]
    extremes = sorted([predicted_ns.argmin(), predicted_ns.argmax()])
    return SteadyResidual(receiver, tuple(predicted_ns[extremes].tolist()), variable)


def _from_neighbours(values: Floats, points: Floats) -> Floats:
    """Return, for each point, the mean of the values at the nearest other points."""
    distances = np.linalg.norm(points[:, np.newaxis] - points, axis=2)
    np.fill_diagonal(distances, np.inf)
    count = max(_FEWEST_NEIGHBOURS, round(_NEIGHBOUR_SHARE * len(values)))
    return np.asarray(values[distances.argpartition(count - 1)[:, :count]].mean(axis=1))

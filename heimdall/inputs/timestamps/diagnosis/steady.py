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

from heimdall.inputs.timestamps.diagnosis.residuals import (
    FEWEST_DEGREES,
    Residuals,
    refit_matrix,
    sigma_ns,
    sigma_ratio,
)
from heimdall.numerics.geo.receiver_geometry import Floats
from heimdall.numerics.geo.sites import east_north_up_m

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
_NEARLY_NOTHING: Final = 0.35
"""Share of the residuals that a description may leave, and still count as complete. A steady drift leaves 0.5."""
_CERTAIN: Final = 5.0
"""Standard errors by which a constant must differ from 0. It has a margin for repeated multipath."""
_MINOR: Final = 0.2
"""Share of the largest constant below which another is not reported. Linearising at wrong fixes can cause as much."""
_RIDGE: Final = 1e-10
"""Relative diagonal loading. Constants that the transmitters' positions do not determine get a huge standard error."""
_LEAST_VISIBLE: Final = 0.15
"""Share of any combination of constants that must show in the residuals, for the constants to count as determined.

The fit magnifies errors that are not constant by up to the reciprocal. Transmitters all over the network give 0.12 to
0.3. One at rest gives less than 0.1, because only its errors move its fixes.
"""
_LEAST_VISIBLE_ALONE: Final = 0.1
"""The same if the fit finds only one constant. Magnified errors show as several, which nearly cancel."""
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
    sample = [each for each in sample if each.prior.propagation != "sky" and each.of_all.degrees >= FEWEST_DEGREES]
    # A fix's own residuals show an error in full. But they jump about if its receiver is left out only now and then.
    observed = _of_receivers(sample, attrgetter("residuals_ns")) or _of_receivers(sample, Residuals.least_squares_ns)
    alone = observed
    constants, left, are_determined = _constant_offsets(sample)
    if len(alone) == 1 and (rest := _left_without(sample, alone[0].receiver)) is not None:
        if rest > _UNPREDICTED:  # One receiver among several may look steady by chance.
            alone = []
        elif rest < _NEARLY_NOTHING and [each.receiver for each in constants] != [alone[0].receiver]:
            return alone  # In a small area, several constants can mimic one receiver's changing error.
    are_better = left < (_UNPREDICTED if len(constants) > len(alone) else _NEARLY_NOTHING)
    # Constants that fit show that the error is steady, even if the positions do not determine their sizes.
    found = (constants if are_determined else observed) if constants and are_better else alone
    return sorted(found, key=lambda each: -max(map(abs, each.values_ns)))


def _left_without(sample: Sequence[Residuals], receiver: str) -> float | None:
    """Return the share of the residuals that is left without a receiver, or None if the others have hardly any."""
    rest = [misfit for each in sample if (misfit := each.without({receiver})).degrees >= FEWEST_DEGREES]
    if len(rest) <= _FEWEST_NEIGHBOURS:
        return None
    return sigma_ratio(*np.array(rest).T) / sigma_ratio(*np.array([each.of_all for each in sample]).T)


def _constant_offsets(sample: Sequence[Residuals]) -> tuple[list[SteadyResidual], float, bool]:
    """Fit one constant per receiver.

    Each fix absorbs a part of such constants, and which part depends on its position. Only a joint fit shows them.

    Returns:
        The significant constants, the share of the residuals that is left, and whether the positions determine the fit.
    """
    names = np.unique([arrival.id for each in sample for arrival in each.arrivals])
    freedom = sum(each.of_all.degrees for each in sample) - len(names)
    if freedom <= len(names):
        return [], 1.0, False
    cap = np.quantile([each.of_all.squares for each in sample], _TYPICAL_QUANTILE) + 1
    blocks = [
        refit_matrix(each.arrivals, each.fix)
        @ np.column_stack([np.equal.outer([arrival.id for arrival in each.arrivals], names), each.residuals_ns])
        * math.sqrt(cap / max(each.of_all.squares, cap))
        for each in sample
    ]
    rows = np.concatenate(blocks)
    effects, residuals = rows[:, :-1], rows[:, -1]
    normal = effects.T @ effects
    inverse = np.linalg.inv(normal + _RIDGE * normal.trace() * np.eye(len(names)))
    offsets_ns = inverse @ (residuals @ effects)
    left = float(np.linalg.norm(residuals - effects @ offsets_ns))
    # Only differences between receivers are determined, so the median receiver is the reference.
    middle = np.argsort(offsets_ns)[(len(names) - 1) // 2]
    offsets_ns -= offsets_ns[middle]
    errors_ns = left * np.sqrt((inverse.diagonal() - 2 * inverse[middle] + inverse[middle, middle]) / freedom)
    is_certain = np.abs(offsets_ns) > np.maximum(_CERTAIN * errors_ns, _MINOR * np.abs(offsets_ns).max())
    found = zip(names[is_certain].tolist(), offsets_ns[is_certain].tolist(), strict=True)
    constants = [SteadyResidual(name, (ns,), None) for name, ns in found]
    # Relative to what the constants would leave if the fixes absorbed nothing, the eigenvalues are squared shares.
    # The first is 0, because a delay that all receivers have leaves no residual.
    whole = sum((arrival.id == names) / sigma_ns(arrival) ** 2 for each in sample for arrival in each.arrivals)
    least = np.linalg.eigvalsh(normal / np.sqrt(np.outer(whole, whole)))[1]
    needed = _LEAST_VISIBLE_ALONE if len(constants) == 1 else _LEAST_VISIBLE
    return constants, left / float(np.linalg.norm(residuals)), bool(least >= needed**2)


def _of_receivers(sample: Sequence[Residuals], in_ns: Callable[[Residuals], Iterable[float]]) -> list[SteadyResidual]:
    by_receiver: defaultdict[str, list[tuple[float, ...]]] = defaultdict(list)
    for residuals in sample:
        for arrival, residual_ns in zip(residuals.arrivals, in_ns(residuals), strict=True):
            by_receiver[arrival.id].append((residual_ns, sigma_ns(arrival), *residuals.fix))
    found = (_steady(name, np.array(rows)) for name, rows in by_receiver.items() if len(rows) > _FEWEST_NEIGHBOURS)
    return list(filter(None, found))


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

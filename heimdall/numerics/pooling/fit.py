"""Estimate one time of arrival per receiver from several packets of a transmitter that stands still.

The model is: arrival = the packet's time of sending + a constant per receiver + noise. It is fitted by iteratively
reweighted least squares, with the weights of Student's t distribution, so that outliers hardly count.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]

_DEGREES: Final = 4.0
"""Degrees of freedom of the Student's t weights. Four is common in robust fits."""
_MOST_CHANGING: Final = 0.5
"""Largest share of an arrival's variance that pooling may average out. Multipath is the same in every packet.

With a share of 0.75, the 95 % ellipses of real 5G data contained the transmitter in only 86 % of cases.
"""
_MOST_STEPS: Final = 30
_SETTLED_SIGMAS: Final = 0.05
"""Change of the constants, in sigmas, below which the iteration ends."""
_DAMPING: Final = 1e-9
"""Relative diagonal loading. It fixes the offset that all constants share, which the arrivals do not determine."""
_UPPER_QUARTILE_SIGMAS: Final = 1.15
"""The size that a quarter of Gaussian errors exceed, in sigmas."""
_OUTLIER_SIGMAS: Final = 3.5
"""Residual, in units of the jitter's sigma, from which a timestamp counts as an outlier."""
_PRIOR_DEGREES: Final = 2.0
"""Weight of the stated sigma in the estimate of the jitter, as a number of residuals."""


class Packet(NamedTuple):
    """One transmission's corrected times of arrival, from any nearby origin, and their sigmas."""

    ids: tuple[str, ...]
    times_ns: Floats
    sigmas_ns: Floats


class PooledTimes(NamedTuple):
    """One time of arrival for each receiver, on the time scale of the latest packet.

    Attributes:
        sigmas_ns: the sigma of each time. It includes the error that all packets share.
        single_ns: each receiver's stated sigma for one packet.
        counts: the number of packets that each receiver has heard.
        jitter: the variance that changes from packet to packet, as a share of the stated variance. It ignores outliers.
        packets: the number of packets that were pooled.
        outliers: the number of timestamps per packet that lie far from the fit.
        checked: the number of timestamps per packet that could have shown as outliers.
    """

    ids: tuple[str, ...]
    times_ns: Floats
    sigmas_ns: Floats
    single_ns: Floats
    counts: Floats
    jitter: float
    packets: int
    outliers: float = 0.0
    checked: float = 0.0


def pooled_times(packets: Sequence[Packet]) -> PooledTimes:
    """Pool the last packet with the earlier ones that a chain of shared receivers links to it."""
    packets = _linked(packets)
    latest = packets[-1]
    if len(packets) == 1:
        return PooledTimes(*latest, latest.sigmas_ns, np.ones(len(latest.ids)), 1.0, 1)
    ids = tuple(dict.fromkeys(name for packet in reversed(packets) for name in packet.ids))
    column = {name: index for index, name in enumerate(ids)}
    times_ns, precision = np.zeros((2, len(packets), len(ids)))
    for row, packet in enumerate(packets):
        columns = [column[name] for name in packet.ids]
        times_ns[row, columns], precision[row, columns] = packet.times_ns, packet.sigmas_ns**-2
    constants_ns, sent_ns, squares = _robust_fit(times_ns, precision)

    heard = precision > 0
    counts = heard.sum(axis=0, dtype=np.float64)
    single_ns = np.sqrt(counts / precision.sum(axis=0))
    # Each packet's time and each receiver's constant take one degree of freedom, except for their common offset.
    freedom = float(counts.sum()) - len(packets) - len(ids) + 1
    changing = min(float(squares.sum()) / freedom, _MOST_CHANGING) if freedom else 0.0
    sigmas_ns = single_ns * np.sqrt(1 - changing + changing / counts)
    repeated = squares[heard & (counts > 1)]
    jitter = _jitter(repeated, freedom)
    outliers = int(np.count_nonzero(repeated > _OUTLIER_SIGMAS**2 * jitter))
    count, checked, times_ns = len(packets), len(repeated), constants_ns + sent_ns[-1]
    return PooledTimes(ids, times_ns, sigmas_ns, single_ns, counts, jitter, count, outliers / count, checked / count)


def _linked(packets: Sequence[Packet]) -> list[Packet]:
    """Return the packets that share receivers with the last one, directly or through others."""
    reached, size = set(packets[-1].ids), 0
    while len(reached) > size:
        size = len(reached)
        reached.update(*(packet.ids for packet in packets if not reached.isdisjoint(packet.ids)))
    return [packet for packet in packets if packet.ids[0] in reached]


def _robust_fit(times_ns: Floats, precision: Floats) -> tuple[Floats, Floats, Floats]:
    """Return the receivers' constants, the packets' times of sending, and the squared residuals in sigmas.

    Both arguments have the shape (packets, receivers). `precision` is 1/sigma², or 0 where nothing was heard.
    """
    weight, constants_ns = precision, np.zeros(times_ns.shape[1])
    best = precision.max(axis=0)
    for _ in range(_MOST_STEPS):
        # Subtracting each packet's weighted mean eliminates its time of sending.
        share = weight / weight.sum(axis=1, keepdims=True)
        errors_ns = times_ns - constants_ns
        errors_ns -= np.vecdot(share, errors_ns)[:, None]
        normal = np.diag((1 + _DAMPING) * weight.sum(axis=0)) - weight.T @ share
        step_ns = np.linalg.solve(normal, (weight * errors_ns).sum(axis=0))
        constants_ns = constants_ns + step_ns
        sent_ns = np.vecdot(share, times_ns - constants_ns)
        squares = np.square(times_ns - constants_ns - sent_ns[:, None]) * precision
        weight = precision * (_DEGREES + 1) / (_DEGREES + squares)
        if (np.square(step_ns) * best).max() < _SETTLED_SIGMAS**2:
            break
    return constants_ns, sent_ns, squares


def _jitter(squares: Floats, freedom: float) -> float:
    """Estimate the variance of residuals from their upper quartile, and shrink it towards the stated variance."""
    if not freedom:
        return 1.0
    quartile = float(np.sort(squares)[3 * len(squares) // 4])
    return (len(squares) * quartile / _UPPER_QUARTILE_SIGMAS**2 + _PRIOR_DEGREES) / (freedom + _PRIOR_DEGREES)

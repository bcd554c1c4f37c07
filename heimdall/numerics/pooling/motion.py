"""Weigh the evidence that a packet comes from another position than the pooled ones before it.

Only times of arrival are compared, so no fix is needed, and the multipath that the packets share cancels.
"""

import math
from typing import Final

import numpy as np

from heimdall.numerics.pooling.fit import Floats, Packet, PooledTimes

_USUAL_OUTLIERS, _USUAL_WEIGHT = 0.05, 40.0
"""The share of wrong timestamps to expect, and the number of timestamps that this expectation is worth."""
_OUTLIER_RANGE: Final = (0.05, 0.15)
"""Limits of that share. With the lower one, a single receiver can give odds of at most 20 to 1 for a move."""
_OUTVOTING: Final = 3
"""Number of packets from which the others outvote a wrong timestamp."""
_UNCONFIRMED: Final = 3.0
"""Factor on the share of outliers at a receiver with fewer packets. Its pooled time may be wrong, again and again."""
_MOVED_SIGMAS: Final = 4.0
"""Scale of the Cauchy distribution of a timestamp's change, if it is an outlier or if the transmitter has moved."""
_NEW_IF_MOVED: Final = 0.7
"""Probability that a reception is at a new receiver, if the transmitter has been carried far away."""
_FEWEST_SHARED: Final = 3
"""Number of known receivers from which their timestamps alone decide."""
_ANCHOR_EVERY, _ANCHORS = 4, 4
"""Packets between the pools that are kept, and their number. The oldest shares no packet with the present pool."""
_FULL_SQUARE: Final = 8.0
"""Mean square of departures, in sigmas, that counts in full. Correlated noise at rest gives about 1."""
_ALLOWANCE: Final = 0.15
"""Correlation that is no evidence of motion. Timestamps that drift by a tenth of a sigma per packet give as much."""
_MAY_BE_MOVING, _KEEPS_MOVING = 1.0, 5.0
"""Evidence above which a packet is located alone, which costs little, and above which the user is told."""
_MOST_EVIDENCE: Final = 9.0
"""Limit on the evidence. From there, pooling resumes about 40 packets after a source has come to rest."""
_ONE_TO_SPARE: Final = 5
_STANDS_ALONE: Final = 3.0
"""With so many receivers, a departure of this multiple of all others is ignored. Motion changes several timestamps."""
_LARGEST_SIGMAS: Final = 4.0
"""Limit on a timestamp's departure, so that an outlier does not decide the direction."""


class OutlierShare:
    """Learns how many of a network's timestamps are wrong. The more there are, the less one says about a move."""

    def __init__(self) -> None:
        self._outliers, self._checked = _USUAL_OUTLIERS * _USUAL_WEIGHT, _USUAL_WEIGHT

    @property
    def value(self) -> float:
        """The share so far."""
        return min(max(self._outliers / self._checked, _OUTLIER_RANGE[0]), _OUTLIER_RANGE[1])

    def add(self, times: PooledTimes) -> None:
        """Count the outliers of a fit."""
        self._outliers += times.outliers
        self._checked += times.checked


def log_odds_of_move(before: PooledTimes, packet: Packet, outlier_share: float) -> float:
    """Return the logarithm of the likelihood ratio of "has moved" to "stands still" for one packet."""
    column = {name: index for index, name in enumerate(before.ids)}
    shared = [index for index, name in enumerate(packet.ids) if name in column]
    log_odds = 0.0
    if len(shared) > 1:
        known = [column[packet.ids[index]] for index in shared]
        changes_ns = packet.times_ns[shared] - before.times_ns[known]
        stated_ns2 = packet.sigmas_ns[shared] ** 2 + before.single_ns[known] ** 2 / before.counts[known]
        # The time of sending is unknown. Try the mean of every pair, which costs one receiver's evidence.
        sent_ns = (changes_ns[:, None] + changes_ns).reshape(-1, 1) / 2
        squares = np.square(changes_ns - sent_ns) / (before.jitter * stated_ns2)
        outliers = outlier_share * np.where(before.counts[known] < _OUTVOTING, _UNCONFIRMED, 1.0)
        each = _log_odds(squares, outliers)
        log_odds = float(each.sum(axis=1).min() - each.min())
    if len(shared) < _FEWEST_SHARED:
        log_odds += _of_new_receivers(before, len(packet.ids) - len(shared), len(shared))
    return log_odds


def _log_odds(squares: Floats, outliers: Floats) -> Floats:
    """Return the log odds of a move for single timestamps, given the squares of their changes in sigmas."""
    if_still = np.exp(-squares / 2) / math.sqrt(math.tau)
    if_moved = _MOVED_SIGMAS / math.pi / (_MOVED_SIGMAS**2 + squares)
    return np.asarray(-np.log((1 - outliers) * if_still / if_moved + outliers))


def _of_new_receivers(before: PooledTimes, new: int, known: int) -> float:
    """Return the log odds of a move, given how many of a packet's receivers have not heard the source before."""
    # Good and Turing: a new receiver is as likely as the share of those that were heard once.
    if_still = (np.count_nonzero(before.counts == 1) + 1) / (before.counts.sum() + 2)
    if if_still >= _NEW_IF_MOVED:
        return 0.0
    return max(0.0, new * math.log(_NEW_IF_MOVED / if_still) + known * math.log((1 - _NEW_IF_MOVED) / (1 - if_still)))


class Wandering:
    """Notices a source that keeps moving, also one that is too slow for any single packet to show it.

    Successive packets of such a source depart from an earlier pool, the anchor, far and in the same direction. Noise
    does at most one of the two. The evidence is the cumulative sum (Page's CUSUM) of the departures' correlation.

    Args:
        window: the number of packets that are pooled.
    """

    __slots__ = ("_anchors", "_departures", "_evidence", "_has_ever_moved", "_noise", "_since_move", "_window")

    def __init__(self, window: int) -> None:
        self._window = window
        self._anchors: list[PooledTimes] = []
        self._departures: dict[str, float] = {}
        self._since_move, self._has_ever_moved, self._evidence, self._noise = 0, False, 0.0, 1.0

    @property
    def may_be_moving(self) -> bool:
        """Whether there is enough evidence of motion to locate the latest packet alone."""
        return self._evidence > _MAY_BE_MOVING

    @property
    def keeps_moving(self) -> bool:
        """Whether the evidence is strong enough to report."""
        return self._evidence > _KEEPS_MOVING

    def note(self, before: PooledTimes, packet: Packet, *, has_moved: bool) -> None:
        """Take a packet and the pool before it. Two moves within one window are full evidence."""
        self._since_move += 1
        if self._since_move <= _ANCHOR_EVERY or not self._anchors:
            self._anchors = [before]
        elif self._since_move % _ANCHOR_EVERY == 0:
            self._anchors = [*self._anchors, before][-_ANCHORS:]
        if not has_moved:
            evidence = self._evidence + self._evidence_of(_departures(self._anchors[0], packet))
            self._evidence = min(max(evidence, 0.0), _MOST_EVIDENCE)
            return
        if self._has_ever_moved and self._since_move <= self._window:
            self._evidence = _MOST_EVIDENCE
        self._since_move, self._has_ever_moved, self._departures = 0, True, {}

    def forget_anchors(self) -> None:
        """Drop the earlier pools, because a receiver has moved."""
        self._anchors = []

    def _evidence_of(self, departures: dict[str, float]) -> float:
        """Return by how many standard errors departures correlate with the previous ones beyond the allowance."""
        earlier = {name: self._departures[name] for name in self._anchors[0].ids if name in self._departures}
        self._departures = earlier | departures
        pairs = np.array([(earlier[name], later) for name, later in departures.items() if name in earlier])
        pairs = _without_lone_departure(pairs)
        if (freedom := len(pairs) - 1) < 1:
            return -_ALLOWANCE
        scale = math.sqrt(max(self._noise, 1.0))
        pairs = (pairs / scale).clip(-_LARGEST_SIGMAS, _LARGEST_SIGMAS)
        first, second = (pairs - pairs.mean(axis=0)).T
        # Slow motion cancels in the difference, which therefore shows whether the variance is understated.
        self._noise += (np.square(scale * (second - first)).sum() / (2 * freedom) - self._noise) / self._window
        size = max(math.sqrt((first @ first) * (second @ second)), _FULL_SQUARE * freedom)
        return (float(first @ second) / size - _ALLOWANCE) * math.sqrt(freedom)


def _without_lone_departure(pairs: Floats) -> Floats:
    """Leave out a receiver whose two departures dwarf the others', as they do while its path is blocked."""
    if len(pairs) < _ONE_TO_SPARE:
        return pairs
    sizes = np.abs(pairs.sum(axis=1))
    second, largest = np.sort(sizes)[-2:]
    return pairs[sizes < largest] if largest > _STANDS_ALONE * second else pairs


def _departures(anchor: PooledTimes, packet: Packet) -> dict[str, float]:
    """Return by how many sigmas each timestamp departs from the anchor, apart from the time of sending.

    A receiver with few packets in the anchor is skipped: an outlier there would look like a lasting departure.
    """
    column = {name: index for index, name in enumerate(anchor.ids) if anchor.counts[index] >= _OUTVOTING}
    own = [index for index, name in enumerate(packet.ids) if name in column]
    if len(own) <= 1:
        return {}
    names = [packet.ids[index] for index in own]
    changes_ns = packet.times_ns[own] - anchor.times_ns[[column[name] for name in names]]
    return dict(zip(names, ((changes_ns - np.median(changes_ns)) / packet.sigmas_ns[own]).tolist(), strict=True))

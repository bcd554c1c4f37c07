"""Weigh the evidence that a packet comes from another position than the pooled ones before it.

Only times of arrival are compared, so no fix is needed, and the multipath that the packets share cancels.
"""

import math
from typing import Final

import numpy as np

from heimdall.pooling.fit import Floats, Packet, PooledTimes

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
_RESTING_WINDOWS: Final = 3
"""Number of windows within which a second move shows that a source keeps moving, and after which it has come to rest.

The slowest harmful drift takes two windows to show.
"""
_JUMP_SIGMAS: Final = 5.0
"""Typical change of the timestamps that shows a jump. A source that drifts is noticed before that."""
_ANCHOR_WINDOWS: Final = 2
"""Age at which an anchor is replaced. A drift that takes longer to show hardly biases the fix of one window."""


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


def has_jumped(before: PooledTimes, packet: Packet) -> bool:
    """Return whether a packet comes from farther away than the source can have drifted unnoticed."""
    own = [index for index, name in enumerate(packet.ids) if name in before.ids]
    if len(own) < _FEWEST_SHARED:
        return True
    changes_ns = packet.times_ns[own] - before.times_ns[[before.ids.index(packet.ids[index]) for index in own]]
    return bool(changes_ns.std(ddof=1) > _JUMP_SIGMAS * np.median(packet.sigmas_ns[own]))


class Wandering:
    """Notices a source that keeps moving, also one that is too slow for any single packet to show it.

    Args:
        window: the number of packets that are pooled.
    """

    __slots__ = ("_anchor", "_log_odds", "_since_anchor", "_since_move", "_window", "keeps_moving")

    def __init__(self, window: int) -> None:
        self._window = window
        self._anchor: PooledTimes | None = None
        self._since_anchor, self._since_move, self._log_odds = 0, math.inf, 0.0
        self.keeps_moving = False

    def log_odds_of_drift(self, times: PooledTimes, outlier_share: float) -> float:
        """Take the pooled times after a packet, and return the log odds that they have left an earlier position.

        The first full window is the anchor. Each later one that shares no packet with the one before adds its evidence.
        """
        self._since_anchor += 1
        if self._anchor is None:
            if times.packets == self._window:
                self._anchor, self._since_anchor, self._log_odds = times, 0, 0.0
            return 0.0
        if self._since_anchor % self._window == 0:
            known = {name for name, count in zip(self._anchor.ids, self._anchor.counts, strict=True) if count > 1}
            sure = [index for index, name in enumerate(times.ids) if times.counts[index] > 1 and name in known]
            if len(sure) >= _FEWEST_SHARED:
                sigmas_ns = (times.single_ns / np.sqrt(times.counts))[sure]
                window = Packet(tuple(times.ids[index] for index in sure), times.times_ns[sure], sigmas_ns)
                log_odds = log_odds_of_move(self._anchor, window, outlier_share)
                self._log_odds = max(0.0, self._log_odds + log_odds)
            if not self._log_odds and self._since_anchor >= _ANCHOR_WINDOWS * self._window:
                self._anchor, self._since_anchor = times, 0
        return self._log_odds

    def note(self, *, has_moved: bool, is_jump: bool) -> None:
        """Count a packet, and decide whether the source keeps moving. One that rests between its jumps does not."""
        self._since_move += 1
        is_recent = self._since_move <= (1 if is_jump else _RESTING_WINDOWS) * self._window
        if has_moved:
            self.keeps_moving, self._since_move, self._anchor = is_recent, 0, None
        elif not is_recent:
            self.keeps_moving = False

    def forget_anchor(self) -> None:
        """Drop the earlier position, because a receiver has moved."""
        self._anchor = None

"""Stamps from the differences of pairs of receivers: against one of them, around a ring, or of all pairs. Pure."""

from collections.abc import Sequence
from decimal import Decimal
from typing import Final

import numpy as np

from heimdall.stamps.counters import Exact

Pair = tuple[str, str, Exact]
"""A receiver, another, and by how much later the first heard the transmission."""

_FINER_DIGITS: Final = 3
"""Of a stamp that is a compromise, beyond those of the differences."""


def stamps_of(pairs: Sequence[Pair]) -> dict[str, Exact]:
    """The stamps of the largest set of receivers that pairs link. Where pairs form loops, they fit by least squares."""
    stamps: dict[str, Exact] = {}
    rest = pairs
    while len(rest) >= max(len(stamps), 1):
        linked = _linked(rest)
        stamps, rest = max(stamps, linked, key=len), [one for one in rest if one[0] not in linked]
    used = [one for one in pairs if one[0] in stamps]
    misses = [difference - stamps[name] + stamps[other] for name, other, difference in used]
    if not any(misses):
        return stamps
    design = np.array([[(one == name) - (one == other) for one in stamps] for name, other, _ in used], np.float64)
    shifts = np.linalg.lstsq(design, np.array(misses, np.float64))[0].tolist()
    decimals = _FINER_DIGITS - min(0, *(int(Decimal(one).as_tuple().exponent) for one in misses))
    return {name: stamps[name] + Decimal(f"{by:.{decimals}f}") for name, by in zip(stamps, shifts, strict=True)}


def _linked(pairs: Sequence[Pair]) -> dict[str, Exact]:
    """The stamps of all receivers that a chain links to the first pair, exactly."""
    stamps: dict[str, Exact] = {pairs[0][1]: 0}
    count = 0
    while count < len(stamps):
        count = len(stamps)
        for name, other, difference in pairs:
            if other in stamps:
                stamps.setdefault(name, stamps[other] + difference)
            elif name in stamps:
                stamps[other] = stamps[name] - difference
    return stamps

"""Estimate the clock error caused by multipath on the reference signals. See docs/methods.md, "Clocks".

A stationary reference transmitter has the same multipath in every transmission. The fit absorbs that bias into the
clock offsets, so no residual reveals it. The error decreases with more reference positions, but not with more
transmissions from one position.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final

import numpy as np

from heimdall.inputs.calibration.references import Reference
from heimdall.inputs.calibration.variances import Floats
from heimdall.numerics.arrival.searching.measurement.multipath import echo_variances
from heimdall.numerics.geo.paths import METRES_PER_NS, earth_centred_m
from heimdall.numerics.geo.sites import coordinates_of

_CENTRING_ROUNDS: Final = 10
"""Number of iterations used to subtract the spectral slope that all receivers see in a transmission.

The slope that remains at each receiver indicates multipath. One iteration is enough if every receiver detected every
transmission. The number is generous, since iterations are cheap.
"""
_LEAST_NOISE_NS2: Final = 1e-6
"""A floor on the noise variance (1 ps squared), which keeps the weight of a noiseless measurement finite."""


def lasting_variances_ns2(
    references: Sequence[Reference], ids: Sequence[str], unseen_ns2: Floats, sigma_ns: float
) -> Floats:
    """Return the variance that multipath adds to each of the R clocks, shape (R,).

    Args:
        references: the transmissions that the clocks were fitted to. Those without a position add no variance.
        ids: the ids of the R receivers.
        unseen_ns2: the part of each receiver's specified variance that does not show up as scatter. This is the minimum
            variance assumed for each reference position.
        sigma_ns: the expected multipath error. Positions are merged if the signal travels between them in about this
            time.
    """
    cell_m = sigma_ns * METRES_PER_NS
    placed = [(reference, place) for reference in references if (place := reference.place)]
    places_m = earth_centred_m(*coordinates_of(place for _, place in placed))
    by_cell: dict[Hashable, list[Reference]] = {}
    for (reference, _), cell in zip(placed, (places_m / cell_m).round().tolist(), strict=True):
        by_cell.setdefault(tuple(cell), []).append(reference)
    variances_ns2 = np.zeros(len(ids))
    for repeats in by_cell.values():
        variances_ns2 += _counts(repeats, ids) ** 2 * np.maximum(unseen_ns2, _measured_ns2(repeats, ids))
    return np.asarray(variances_ns2 / _counts(references, ids) ** 2)


def _counts(references: Sequence[Reference], ids: Sequence[str]) -> Floats:
    counts = Counter(name for reference in references for name in reference.sent_ns)
    return np.array([counts.get(name, 0) for name in ids], np.float64)


def _measured_ns2(repeats: Sequence[Reference], ids: Sequence[str]) -> Floats:
    """Estimate the timing variance that multipath causes at each receiver, for one transmitter position.

    Multipath tilts the received spectrum, so the estimate uses that tilt, averaged over the transmissions.

    Averaging reveals multipath that noise hides in a single recording.
    """
    variances_ns2 = np.zeros(len(ids))
    tilted = [reference.tilt_ns for reference in repeats if reference.tilt_ns]
    if not tilted:
        return variances_ns2
    tilts_ns = np.ma.masked_invalid([[tilts.get(name, np.nan) for name in ids] for tilts in tilted])
    repeated = tilts_ns.count(axis=0) > 1
    if np.count_nonzero(repeated) <= 1:
        return variances_ns2
    tilts_ns = tilts_ns[:, repeated]
    for _ in range(_CENTRING_ROUNDS):  # Each reference's tilts count from the mean of those that heard it.
        tilts_ns -= (tilts_ns - tilts_ns.mean(axis=0)).mean(axis=1, keepdims=True)
    # A few repeats may agree by chance, so no receiver counts as steadier than the median one.
    scatter_ns2 = np.asarray(tilts_ns.var(axis=0, ddof=1))
    noise_ns2 = np.maximum(scatter_ns2, np.median(scatter_ns2) + _LEAST_NOISE_NS2) / tilts_ns.count(axis=0)
    _, variances_ns2[repeated] = echo_variances(np.asarray(tilts_ns.mean(axis=0)), noise_ns2)
    return variances_ns2

"""Choose how many parts of a long signal to measure.

More samples lower only the noise of a lag, and not the error of the receiver's clock. Once the noise is far below that
error, they cannot shrink the ellipse. A few parts are therefore measured first, spread from the signal's start to its
end. If they show anything unusual, such as lost samples or another transmitter, all parts are measured.
"""

import math
from collections.abc import Sequence
from typing import Final

import numpy as np

from heimdall.numerics.arrival.recordings import Span
from heimdall.numerics.arrival.searching.measurement.segments import Segment, combined, differ

_NEGLIGIBLE: Final = 0.02
"""Variance of a lag, as a share of its clock's, that may be left. It widens the ellipse by 1 %."""
_MARGIN: Final = 2.0
"""Factor on the number of parts that the strongest one predicts, because the others may be weaker."""
_FEWEST_PARTS: Final = 4
"""Number of parts that are measured beside the strongest in any case: both ends, and two that show a change between."""


def spread_parts(parts: Sequence[Span], strongest: Segment, clock_sigmas_s: Sequence[float]) -> list[Span]:
    """Return as many parts as should make the noise negligible, including the first, the last and the strongest."""
    if len(parts) <= _FEWEST_PARTS or not all(clock_sigmas_s):
        return list(parts)
    noise_shares = strongest.delays.noise_s2 / np.square(clock_sigmas_s)
    count = math.ceil(min(max(_MARGIN * noise_shares.max() / _NEGLIGIBLE, _FEWEST_PARTS), len(parts)))
    return sorted({strongest.span, *(parts[round(index)] for index in np.linspace(0, len(parts) - 1, count))})


def are_enough(
    segments: Sequence[Segment], parts: Sequence[Span], clock_sigmas_s: Sequence[float], width_hz: float, rate_hz: float
) -> bool:
    """Return whether the segments that were measured in `parts` show one steady signal, with negligible noise."""
    delays = [segment.delays for segment in segments]
    if [segment.span for segment in segments] != parts or differ(segments, width_hz, rate_hz):
        return False
    if any(part.second_transmitter or part.ambiguity_s2.any() for part in delays):
        return False
    # Fading averages out too, but shows only in the scatter between the parts.
    of_mean_s2 = np.var([part.lag_s - part.lag_s.mean() for part in delays], axis=0, ddof=1) / len(delays)
    return bool((np.maximum(combined(delays).noise_s2, of_mean_s2) <= _NEGLIGIBLE * np.square(clock_sigmas_s)).all())

"""Emissions (time-frequency boxes that contain a signal), and tests of whether they overlap or adjoin."""

from collections.abc import Sequence
from statistics import fmean, median
from typing import Final

from pydantic import BaseModel, ConfigDict, Field

SAME: Final = 0.5
"""Fraction of overlap above which two frequency bands or time spans count as the same."""
_LONGEST_HOP_S: Final = 0.45
"""Longest dwell time of a frequency hop. Regulations allow 0.4 s on a channel (47 CFR 15.247)."""
_TOGETHER: Final = 0.25
"""Timing tolerance for deciding that two emissions start and end together, as a fraction of their duration."""
_HOP_RATIO: Final = 1.5
"""Factor by which a frequency hop's duration may differ from the transmitter's median dwell time."""


class Emission(BaseModel):
    """A frequency band and time span in which a transmitter was active."""

    model_config = ConfigDict(frozen=True)

    job_id: str = Field(description="The id of the job that located this emission.")
    band_hz: tuple[float, float] = Field(
        description="Edges of the emission's band as [low, high], in hertz from the recording's centre frequency."
    )
    start_s: float = Field(description="Start of the emission, in seconds from the recording's first sample.")
    duration_s: float = Field(description="Duration of the emission, in seconds.")
    snr_db: float = Field(description="Signal-to-noise ratio within the band at the third best receiver, in decibels.")

    @property
    def span_s(self) -> tuple[float, float]:
        """The start and end times, in seconds from the start of the recording."""
        return self.start_s, self.start_s + self.duration_s

    @property
    def width_hz(self) -> float:
        """The bandwidth of the emission."""
        return self.band_hz[1] - self.band_hz[0]

    def gap_hz(self, other: Emission) -> float:
        """Return the frequency gap between the two emissions, which is negative if their bands overlap."""
        return max(self.band_hz[0], other.band_hz[0]) - min(self.band_hz[1], other.band_hz[1])

    def is_beside(self, other: Emission) -> bool:
        """Return whether the frequency gap between the two emissions is less than the larger bandwidth."""
        return self.gap_hz(other) < max(self.width_hz, other.width_hz)

    def is_during(self, other: Emission) -> bool:
        """Return whether the two emissions overlap in time for most of the shorter one's duration."""
        return shared(self.span_s, other.span_s) > SAME

    def is_next_to(self, other: Emission) -> bool:
        """Return whether the two emissions are both close in frequency and overlapping in time."""
        return self.is_beside(other) and self.is_during(other)

    def may_be_part_of(self, other: Emission) -> bool:
        """Return whether the two emissions could be parts of one signal.

        They could if one band lies mostly within the other, or if they are close in frequency and overlap for most of
        the longer one's duration.
        """
        common_s = shared(self.span_s, other.span_s) * min(self.duration_s, other.duration_s)
        side_by_side = self.is_beside(other) and common_s > SAME * max(self.duration_s, other.duration_s)
        return side_by_side or shared(self.band_hz, other.band_hz) > SAME

    def is_keyed_with(self, other: Emission) -> bool:
        """Return whether the two emissions look like the two tones of an FSK packet.

        Such emissions are short, close in frequency, and start and end together.
        """
        apart_s = max(abs(own - its) for own, its in zip(self.span_s, other.span_s, strict=True))
        return self.is_beside(other) and apart_s < self.duration_s * _TOGETHER and self.duration_s < _LONGEST_HOP_S


def shared(one: tuple[float, float], other: tuple[float, float]) -> float:
    """Return the overlap of two intervals as a fraction of the shorter one. It is negative if they are disjoint."""
    return (min(one[1], other[1]) - max(one[0], other[0])) / min(one[1] - one[0], other[1] - other[0])


def share_of_hops(own: Sequence[Emission], others: Sequence[Emission]) -> float:
    """Return how well two groups of emissions fit a single frequency-hopping transmitter, from 0 to 1.

    An emission counts as a hop if it is short, lasts about the median duration, and does not coincide with an emission
    of the other group. The result is the fraction of hops in whichever group has the lower fraction.
    """
    dwell_s = median(emission.duration_s for emission in (*own, *others))
    if dwell_s > _LONGEST_HOP_S:
        return 0.0

    def is_hop(emission: Emission, rest: Sequence[Emission]) -> bool:
        alone = not any(map(emission.is_during, rest))
        return alone and 1 / _HOP_RATIO < emission.duration_s / dwell_s < _HOP_RATIO

    return min(fmean(is_hop(emission, rest) for emission in group) for group, rest in ((own, others), (others, own)))

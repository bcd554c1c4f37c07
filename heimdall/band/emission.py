"""Emissions, which are boxes in time and frequency, and how they lie to each other. Pure."""

from collections.abc import Sequence
from statistics import fmean, median
from typing import Final

from pydantic import BaseModel, ConfigDict, Field

SAME: Final = 0.5
"""Bands or spans are the same if they share this much."""
_LONGEST_HOP_S: Final = 0.45
"""Rules for hopping allow 0.4 s on a channel (47 CFR 15.247)."""
_TOGETHER: Final = 0.25
"""Share of a packet's length by which the ends of its parts may be detected differently."""
_HOP_RATIO: Final = 1.5
"""Hops of one transmitter are equally long, within this factor."""


class Emission(BaseModel):
    """A band and span in which a transmitter was on."""

    model_config = ConfigDict(frozen=True)

    job_id: str = Field(description="The id of the job that located this emission.")
    band_hz: tuple[float, float] = Field(description="[low, high], hertz from the recording's centre frequency.")
    start_s: float = Field(description="Its start, seconds from the recording's first sample.")
    duration_s: float = Field(description="Its length, seconds.")
    snr_db: float = Field(description="Signal-to-noise ratio within the band at the third best receiver, decibels.")

    @property
    def span_s(self) -> tuple[float, float]:
        """Start and end."""
        return self.start_s, self.start_s + self.duration_s

    @property
    def width_hz(self) -> float:
        """Its bandwidth."""
        return self.band_hz[1] - self.band_hz[0]

    def gap_hz(self, other: "Emission") -> float:
        """The distance between two bands; minus their overlap if they have one."""
        return max(self.band_hz[0], other.band_hz[0]) - min(self.band_hz[1], other.band_hz[1])

    def is_beside(self, other: "Emission") -> bool:
        """Whether the gap between two bands is narrower than the wider of them."""
        return self.gap_hz(other) < max(self.width_hz, other.width_hz)

    def is_during(self, other: "Emission") -> bool:
        """Whether most of the shorter one lies in the time of the other."""
        return shared(self.span_s, other.span_s) > SAME

    def is_next_to(self, other: "Emission") -> bool:
        """Whether it is both beside and during the other."""
        return self.is_beside(other) and self.is_during(other)

    def may_be_part_of(self, other: "Emission") -> bool:
        """Whether one band lies within the other, or they are side by side for most of the longer one."""
        common_s = shared(self.span_s, other.span_s) * min(self.duration_s, other.duration_s)
        side_by_side = self.is_beside(other) and common_s > SAME * max(self.duration_s, other.duration_s)
        return side_by_side or shared(self.band_hz, other.band_hz) > SAME

    def is_keyed_with(self, other: "Emission") -> bool:
        """Whether both are short, side by side, and on and off together, as the two tones of a packet in FSK."""
        apart_s = max(abs(own - its) for own, its in zip(self.span_s, other.span_s, strict=True))
        return self.is_beside(other) and apart_s < self.duration_s * _TOGETHER and self.duration_s < _LONGEST_HOP_S


def shared(one: tuple[float, float], other: tuple[float, float]) -> float:
    """The overlap of two bands or spans as a share of the smaller; negative if they are apart."""
    return (min(one[1], other[1]) - max(one[0], other[0])) / min(one[1] - one[0], other[1] - other[0])


def share_of_hops(own: Sequence[Emission], others: Sequence[Emission]) -> float:
    """The lesser share of two groups' emissions that are short, equally long, and not at the time of the other's."""
    dwell_s = median(one.duration_s for one in (*own, *others))
    if dwell_s > _LONGEST_HOP_S:
        return 0.0

    def is_hop(one: Emission, rest: Sequence[Emission]) -> bool:
        alone = not any(map(one.is_during, rest))
        return alone and 1 / _HOP_RATIO < one.duration_s / dwell_s < _HOP_RATIO

    return min(fmean(is_hop(one, rest) for one in group) for group, rest in ((own, others), (others, own)))

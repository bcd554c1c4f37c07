"""Settings for measuring times of arrival, as given in a model's contract."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

Band = tuple[float, float]
ArrivalWindow = Literal["hann", "tukey", "boxcar"]
Weighting = Literal["none", "phat"]

FALSE_ALARM: Final = 1e-4
"""Default probability of mistaking noise for the signal.

Making this probability ten times smaller would reduce the sensitivity by only 0.5 dB.
"""
MIN_SEGMENT: Final = 32
"""Minimum number of samples per time segment in the frequency-offset search. Fewer cannot resolve a band."""
_CYCLES: Final = 0.45
"""Largest phase change that a frequency offset may cause from one time segment to the next, in cycles.

This sets the segment length of the frequency-offset search. Aliasing would start at 0.5.
"""
_MIN_SPREADS: Final = 4
"""Minimum duration of a recording, as a multiple of (maximum lag + 1/bandwidth).

At least 3/4 of the recording then contains the same part of the signal at any two receivers.
"""
MIN_BANDWIDTH_TIMES: Final = 40
"""Minimum product of bandwidth and duration. Below this, noise alone may be as coherent as a signal."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArrivalSpec:
    """How to measure times of arrival.

    Attributes:
        bands: [low, high] in hertz relative to the centre frequency, ascending. Frequencies outside are ignored.
        max_lag_s: greatest difference of arrival times to search.
        max_offset_hz: greatest difference of the receivers' frequencies to search. 0 disables the search.
        window: taper over the whole recording.
        weighting: `phat` sets the magnitude of every bin to 1.
        false_alarm: probability, per receiver, that noise is taken for the transmission.
    """

    bands: tuple[Band, ...]
    max_lag_s: float
    max_offset_hz: float = 0.0
    window: ArrivalWindow = "hann"
    weighting: Weighting = "none"
    false_alarm: float = FALSE_ALARM

    @property
    def bandwidth_hz(self) -> float:
        """Total width of the bands."""
        return sum(high - low for low, high in self.bands)

    @property
    def edges_hz(self) -> Band:
        """The lowest and the highest frequency of the bands."""
        return self.bands[0][0], self.bands[-1][1]

    @property
    def span_hz(self) -> float:
        """Distance from the lowest to the highest frequency of the bands."""
        return self.bands[-1][1] - self.bands[0][0]

    @property
    def required_s(self) -> float:
        """Minimum duration of a recording, seconds."""
        width = self.bandwidth_hz
        return max(_MIN_SPREADS * (self.max_lag_s + 1 / width), MIN_BANDWIDTH_TIMES / width)

    def refuse_rate(self, sample_rate_hz: float) -> str | None:
        """Return the reason why this sample rate is unusable, or None if it is usable."""
        if refused := refuse_bands(self.bands, sample_rate_hz):
            return refused
        if self.max_offset_hz > 0:
            segment = segment_length(sample_rate_hz, self.max_offset_hz)
            minimum = max(MIN_SEGMENT, int(2 * self.max_lag_s * sample_rate_hz))
            if segment < minimum:
                return (
                    f"max_offset_hz {self.max_offset_hz:g} is too large: with this max_lag_s and a sample rate of "
                    f"{sample_rate_hz:g} Hz, it may be at most {_CYCLES * sample_rate_hz / minimum:.4g}. Lower "
                    "max_offset_hz"
                )
        return None


def refuse_bands(bands: Sequence[Band], sample_rate_hz: float) -> str | None:
    """Return an error message if a band extends beyond half the sample rate, otherwise None."""
    for low, high in bands:
        if low < -sample_rate_hz / 2 or high > sample_rate_hz / 2:
            return (
                f"the band [{low:g}, {high:g}] Hz is outside the recorded range of ±{sample_rate_hz / 2:g} Hz around "
                "the centre frequency"
            )
    return None


def segment_length(sample_rate_hz: float, max_offset_hz: float) -> int:
    """Return the number of samples over which the maximum frequency offset advances the phase by 0.45 cycles.

    Longer segments would make the sign of the offset ambiguous.
    """
    return int(_CYCLES * sample_rate_hz / max_offset_hz)

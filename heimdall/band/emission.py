"""An emission: a box in time and frequency that becomes one job."""

from pydantic import BaseModel, ConfigDict, Field


class Emission(BaseModel):
    """A band and span in which a transmitter was on."""

    model_config = ConfigDict(frozen=True)

    job_id: str
    band_hz: tuple[float, float] = Field(description="[low, high], hertz from the recording's centre frequency.")
    start_s: float = Field(description="From the recording's first sample.")
    duration_s: float
    snr_db: float = Field(description="Within the band, at the third best receiver.")

    @property
    def span_s(self) -> tuple[float, float]:
        """Start and end."""
        return self.start_s, self.start_s + self.duration_s


def shared(one: tuple[float, float], other: tuple[float, float]) -> float:
    """The overlap of two bands or spans as a share of the smaller; negative if they are apart."""
    return (min(one[1], other[1]) - max(one[0], other[0])) / min(one[1] - one[0], other[1] - other[0])
